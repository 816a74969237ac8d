//! Self-fencing: which processes khavip kills on quorum loss, and which it leaves alone.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::process::{Child, Command};
use std::time::Duration;

use khactl_proto::v1;
use khactl_sys::process_stat::ProcessStat;
use rustix::process::Signal;

use crate::network::{API_PORT, Host, Network, config_for, until};

const ALL: [u64; 3] = [1, 2, 3];

/// A stand-in for a component, killed on drop.
struct Component {
    name: &'static str,
    child: Child,
}

impl Component {
    fn start(name: &'static str) -> Self {
        let child = Command::new("sleep").arg("600").spawn().expect("starts");
        Self { name, child }
    }

    fn named(&self) -> v1::VipFenced {
        let pid = self.child.id();
        v1::VipFenced {
            component: self.name.to_owned(),
            pid,
            start_ticks: ProcessStat::of(pid).expect("runs").start_ticks,
            ..v1::VipFenced::default()
        }
    }

    fn is_alive(&mut self) -> bool {
        self.child.try_wait().expect("asked").is_none()
    }
}

impl Drop for Component {
    fn drop(&mut self) {
        // khavip may already have killed it.
        let _ended = self.child.kill();
        let _reaped = self.child.wait();
    }
}

fn push_config(host: &Host, fenced: &[v1::VipFenced]) {
    host.push_config(v1::VipFeedRequest {
        fenced: fenced.to_vec(),
        ..config_for(host.id, &ALL)
    });
}

fn fence(host: &Host) -> v1::VipFence {
    host.status().fence.unwrap_or_default()
}

/// Process ids of what is armed.
fn armed(host: &Host) -> Vec<u32> {
    let processes = fence(host).processes.into_iter();
    processes
        .filter(|status| status.armed)
        .filter_map(|status| Some(status.process?.pid))
        .collect()
}

/// Three hosts with one component each, all of them armed.
fn three(name: &'static str) -> (Network, Vec<Component>) {
    let mut network = Network::new(name, 3);
    for id in ALL {
        let host = network.host(id);
        host.start();
        push_config(host, &[]);
    }
    // Without a record, hosts start in their quiet period.
    until("all answer", || {
        let mut leases = network.hosts.iter().map(|host| host.status().lease);
        leases.all(|lease| lease.is_some_and(|lease| lease.ready))
    });
    let mut components = Vec::new();
    for host in &network.hosts {
        let component = Component::start("kube-controller-manager");
        push_config(host, &[component.named()]);
        components.push(component);
    }
    for (host, component) in network.hosts.iter().zip(&components) {
        until("its component is armed", || {
            armed(host) == [component.child.id()]
        });
    }
    (network, components)
}

#[test]
fn a_partitioned_host_kills_only_its_own_components() {
    let (network, mut components) = three("fnc");
    // Simulate PID reuse: the PID matches, but the start time is earlier.
    let mut unrelated = Component::start("kube-scheduler");
    let mut recycled = unrelated.named();
    recycled.start_ticks -= 1;
    push_config(
        &network.hosts[0],
        &[components[0].named(), recycled.clone()],
    );
    until("only the one that is meant is armed", || {
        armed(&network.hosts[0]) == [components[0].child.id()]
    });
    assert!(components.iter_mut().all(Component::is_alive));

    // No more config pushes follow, because fencing must work without khad.
    network.cable(1, false);
    until("the component ends", || !components[0].is_alive());
    until("khavip tells of it", || fence(&network.hosts[0]).fired == 1);
    let status = fence(&network.hosts[0]);
    let silent = status.reason.split_whitespace().rev().nth(1);
    let silent_ms: u32 = silent.and_then(|ms| ms.parse().ok()).expect("a time");
    assert!(silent_ms >= 1_000, "too early: {}", status.reason);
    assert!(status.processes[0].fired && !status.processes[0].armed);
    assert!(
        unrelated.is_alive(),
        "whoever has the number now is not meant"
    );

    // What is started without a majority waits for one.
    let mut next = Component::start("kube-controller-manager");
    push_config(&network.hosts[0], &[next.named()]);
    until(
        "a majority is silent for longer than the fence waits",
        || fence(&network.hosts[0]).silent_ms > 3_000,
    );
    assert!(next.is_alive());
    assert_eq!(armed(&network.hosts[0]), [0_u32; 0]);
    network.cable(1, true);
    until("it is armed", || {
        armed(&network.hosts[0]) == [next.child.id()]
    });
    assert!(next.is_alive());
    for (host, component) in network.hosts.iter().zip(&mut components).skip(1) {
        assert!(component.is_alive());
        assert_eq!(fence(host).fired, 0);
    }
}

/// Waits until `witness` would consider the armed processes of host `id` dead.
fn await_silence(witness: &Host, id: u64) {
    until("the others hear nothing of it for long enough", || {
        let peers = witness.status().lease.expect("lease").peers;
        let silent = peers.iter().find(|peer| peer.host_id == id);
        silent.is_some_and(|peer| peer.silent_ms > 1_500)
    });
}

#[test]
fn a_paused_khavip_kills_its_components_when_it_resumes() {
    let (network, mut components) = three("fnf");
    network.hosts[0].signal(Signal::STOP);
    await_silence(&network.hosts[1], 1);
    assert!(components[0].is_alive(), "nobody was there to end it");
    network.hosts[0].signal(Signal::CONT);
    until("its component ends", || !components[0].is_alive());
    assert!(components[1].is_alive() && components[2].is_alive());
}

#[test]
fn a_new_khavip_kills_overdue_components_before_it_serves() {
    let (mut network, mut components) = three("fnn");
    // With a majority in reach, which answers the new one at once.
    network.host(2).kill();
    await_silence(&network.hosts[0], 2);
    network.host(2).start();
    assert_eq!(fence(&network.hosts[1]).processes, []);
    push_config(&network.hosts[1], &[components[1].named()]);
    assert_eq!(
        fence(&network.hosts[1]).fired,
        1,
        "by the time the feed is taken"
    );
    until("its component ends", || !components[1].is_alive());
    let mut next = Component::start("kube-controller-manager");
    push_config(&network.hosts[1], &[next.named()]);
    until("the next one is armed", || {
        armed(&network.hosts[1]) == [next.child.id()]
    });
    assert!(next.is_alive());

    // Without a reachable majority.
    network.host(3).kill();
    network.cable(3, false);
    network.host(3).start();
    push_config(&network.hosts[2], &[components[2].named()]);
    assert_eq!(armed(&network.hosts[2]), [0_u32; 0]);
    until("it ends all the same", || !components[2].is_alive());
    assert!(components[0].is_alive());
}

#[test]
fn a_host_that_loses_its_address_kills_its_components() {
    let (network, mut components) = three("fna");
    let host = &network.hosts[0];
    host.ip("addr del 10.99.0.11/24 dev eth0");
    // Reconcile while the VIP has no interface, as khad's pushes and khavip's one-second retries do.
    push_config(host, &[components[0].named()]);
    until("the component ends", || !components[0].is_alive());
    assert_eq!(fence(host).fired, 1);
    let mut next = Component::start("kube-controller-manager");
    push_config(host, &[next.named()]);
    host.ip("addr add 10.99.0.11/24 dev eth0");
    until("the next one is armed", || armed(host) == [next.child.id()]);
    assert!(next.is_alive() && components[1].is_alive() && components[2].is_alive());
}

#[test]
fn a_lease_thread_that_is_replaced_leaves_nothing_unguarded() {
    let (network, mut components) = three("fnr");
    let host = &network.hosts[0];
    let bound_to = |bind: &str, fenced: &[v1::VipFenced]| {
        host.push_config(v1::VipFeedRequest {
            bind: bind.to_owned(),
            fenced: fenced.to_vec(),
            ..config_for(1, &ALL)
        })
    };
    // Changing the port works, because responses go to the query's source address.
    bound_to("10.99.0.11:9444", &[components[0].named()]);
    let mut next = Component::start("kube-scheduler");
    bound_to("10.99.0.11:9444", &[next.named()]);
    until("what is fed to the new thread is armed", || {
        armed(host) == [next.child.id()]
    });
    assert!(next.is_alive());

    // A lease thread cannot bind to an address that the host does not have.
    let problems = bound_to("10.99.0.77:9443", &[next.named()]);
    assert!(!problems.is_empty());
    until("what nobody guards ends", || !next.is_alive());
    let mut last = Component::start("kube-scheduler");
    bound_to("10.99.0.77:9443", &[last.named()]);
    assert!(last.is_alive(), "nobody ever counted on its end");
    assert!(components[1].is_alive() && components[2].is_alive());
}

#[test]
fn local_clients_are_not_served_while_the_lease_thread_is_replaced() {
    let (network, components) = three("fnu");
    let host = &network.hosts[0];
    host.serve();
    let mut client = served(host);
    host.push_config(v1::VipFeedRequest {
        bind: "10.99.0.11:9444".to_owned(),
        fenced: vec![components[0].named()],
        ..config_for(1, &ALL)
    });
    let ended = client.read(&mut [0]);
    let reset = |error: &std::io::Error| error.kind() == std::io::ErrorKind::ConnectionReset;
    assert!(matches!(&ended, Err(error) if reset(error)), "{ended:?}");
    until("the next one is served", || {
        host.inside(by_loopback).is_some()
    });
}

#[test]
fn a_stopping_khavip_keeps_fencing_while_its_clients_drain() {
    let (network, mut components) = three("fnt");
    let host = &network.hosts[0];
    host.serve();
    let client = served(host);
    host.signal(Signal::TERM);
    network.cable(1, false);
    // No new khavip is started, so the stopping one must do the kill.
    until("its component ends", || !components[0].is_alive());
    drop(client);
    assert!(components[1].is_alive() && components[2].is_alive());
}

/// A client of the host's own balancer, once one is served.
fn served(host: &Host) -> TcpStream {
    let mut client = None;
    until("a client is served", || {
        client = host.inside(by_loopback);
        client.is_some()
    });
    client.expect("it was waited for")
}

/// A client of the host's own balancer, which has been answered.
fn by_loopback() -> Option<TcpStream> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, API_PORT)).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(2))).ok()?;
    stream.write_all(b"who\n").ok()?;
    let mut name = [0; 16];
    let read = stream.read(&mut name).ok()?;
    (read > 0).then_some(stream)
}
