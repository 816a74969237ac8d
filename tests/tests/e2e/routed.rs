//! A VIP that FRR and BIRD announce to real routers, with the configurations of docs/operating/routed.md, and a distant witness.

use std::process::Command;
use std::time::Duration;

use khactl_lab::measure::now_us;
use khactl_lab::oracle::Oracle;
use khactl_lab::{Fault, Lab, LabName, Routing, Signal, VIP, VIP6};
use khactl_tests::{
    Availability, Cluster, FOREIGN_CA, Foreign, LONG, MayFail, Running, SOON, Writer, binaries_dir,
    built_bundle, by_tier, until,
};

use crate::failover::survives_every_fault;

const HOSTS: usize = 3;
/// Writes that must be acknowledged after each event.
const WRITES: usize = 20;
/// The external API servers occupy 6443 on every address.
const EXTERNAL_PORT: u16 = 8443;
const UNREACHABLE: &str = "KHA3109";
const ON_ACQUIRE: &str =
    "{command: [/bin/sh, -c, 'test ! -e /run/khactl/provider-down'], periodSeconds: 1}";
const ON_ACQUIRE_FAILED: &str = "KHA3119";
const WITNESS: &str = "cp3";

fn bird_on_cp2() -> Routing {
    Routing {
        bird_hosts: vec!["cp2".to_owned()],
        ..Routing::default()
    }
}

#[test]
fn long_no_fault_of_the_holder_gives_a_routed_vip_two_holders_or_leaves_it_without_one() {
    let cluster = Cluster::boot_routed("e2erouted", HOSTS, bird_on_cp2());
    survives_every_fault(&cluster, by_tier(1, 1, 20));

    cluster.step("idle connections of both families are reset when the holder is lost");
    let waiting = cluster.idle_clients(&[(VIP, 6443).into(), (VIP6, 6443).into()], 3);
    cluster.host(&cluster.holder()).kill().unwrap();
    waiting.await_reset();
}

#[test]
fn long_a_routed_vip_serves_an_external_control_plane_and_a_missing_route_is_reported() {
    let cluster = Cluster::boot_routed("e2erouteext", HOSTS, bird_on_cp2());
    let oracle = Oracle::start(cluster.lab(), &[VIP.into(), VIP6.into()]).unwrap();
    let foreign = Foreign::start(&cluster);
    let spec = format!(
        "apiVersion: khactl.io/v1alpha1\n\
         kind: Cluster\n\
         metadata: {{name: routed}}\n\
         spec:\n\
         \x20 vip: {{mode: routed, addresses: [{VIP}/32, '{VIP6}/128'], onAcquire: {ON_ACQUIRE}}}\n\
         \x20 balancer: {{port: {EXTERNAL_PORT}, health: {{path: /healthz, caFile: {FOREIGN_CA}}}}}\n\
         \x20 controlPlane: {{mode: external}}\n"
    );
    cluster.init_with("cp1", &spec).ok();
    foreign.client_kubeconfig(&cluster, EXTERNAL_PORT);
    cluster.put("through-frr");

    let token = cluster.token("cp1", &["--uses", "2"]);
    cluster.join_at_once(&cluster.names()[1..], "cp1", &token);
    cluster.await_ready(HOSTS);
    move_vip_to_cp2(&cluster);
    cluster.put("through-bird");

    cluster.step("vip.onAcquire fails for a while");
    cluster.sh("cp2", "touch /run/khactl/provider-down");
    until("the status reports the command", SOON, || {
        cluster.problem(ON_ACQUIRE_FAILED)
    });
    cluster.sh("cp2", "rm /run/khactl/provider-down");
    cluster.await_no_problem(ON_ACQUIRE_FAILED);

    cluster.step("the holder stops announcing the VIP");
    cluster.sh("cp2", "birdc disable router4");
    until("a host that announces it takes over", SOON, || {
        cluster.holders().into_iter().find(|host| host != "cp2")
    });
    cluster.await_problem_about(UNREACHABLE, "the VIP on cp2 stopped accepting");
    cluster.put("without-the-announcement");
    cluster.sh("cp2", "birdc enable router4");
    cluster.await_no_problem(UNREACHABLE);
    move_vip_to_cp2(&cluster);

    // The client's router prefers cp2's route until the address expires, and the reset must outlast that.
    cluster.step("the holder's khad and khavip freeze while BIRD keeps running");
    let waiting = cluster.idle_clients(&[(VIP, EXTERNAL_PORT).into()], 3);
    let signal = |signal| cluster.host("cp2").signal_each(&["khad", "khavip"], signal);
    assert!(signal(Signal::STOP) >= 2);
    waiting.await_reset();
    cluster.put("while-frozen");
    signal(Signal::CONT);

    move_vip_to_cp2(&cluster);
    cluster.step("the holder's default route has no carrier, but it still reaches its peers");
    cluster.sh(
        "cp2",
        "ip route add 10.77.0.0/16 via 10.77.12.1\n\
         ip link add eth1 up type veth peer name unplugged\n\
         ip route replace default dev eth1\n\
         ip -6 route del default",
    );
    let holder = until("cp2 hands the VIP over", SOON, || {
        cluster.holders().into_iter().find(|host| host != "cp2")
    });
    cluster.put("after-the-handover");

    cluster.step("the next holder loses its only link");
    cluster.host(&holder).set_carrier(false).unwrap();
    cluster.put("without-the-link");
    assert_ne!(cluster.holder(), holder);
    cluster.host(&holder).set_carrier(true).unwrap();
    let ping = ["-c", "1", "-W", "1", &VIP.to_string()];
    until("the former holder reaches its successor", SOON, || {
        cluster.run(&holder, "ping", &ping).is_ok().then_some(())
    });

    let answers = oracle.answers().unwrap();
    assert!(!answers.spans().is_empty(), "the oracle saw no holder");
    let overlaps = answers.overlaps(Duration::ZERO, Duration::from_micros(now_us()));
    assert!(overlaps.is_empty(), "held twice: {overlaps:?}");
}

fn move_vip_to_cp2(cluster: &Cluster) {
    until("cp2 holds the VIP", SOON, || {
        if cluster.whole_lease(HOSTS)? == "cp2" {
            return Some(());
        }
        cluster.khactl("cp1", &["vip", "transfer", "cp2"]);
        None
    });
}

#[test]
fn long_two_data_hosts_and_a_distant_witness_lose_no_write_when_any_one_is_lost() {
    let cluster = Cluster::boot_routed("e2edistant", HOSTS, Routing::default());
    cluster.lab().impair(&Fault::Delay(30).on(WITNESS)).unwrap();
    cluster.init("cp1").ok();
    for (host, role) in [("cp2", "control-plane"), (WITNESS, "witness")] {
        let token = cluster.token("cp1", &["--role", role]);
        cluster.join(host, "cp1", &token).ok();
    }
    cluster.client_kubeconfig("cp1");
    cluster.await_ready(HOSTS);
    let writer = Writer::start(&cluster);
    writer.await_writes(WRITES);

    cluster.step("etcd's leadership leaves the witness");
    let term = make_etcd_leader(&cluster, WITNESS);
    await_data_host_leads(&cluster, term + 1, WITNESS);

    let availability = Availability::start(&cluster);
    for host in ["cp1", "cp2", WITNESS] {
        if host != WITNESS {
            // Only a leader can have acknowledged a write that the other data host lacks.
            make_etcd_leader(&cluster, host);
        }
        writer.await_writes(WRITES);
        cluster.step(&format!("{host} is lost"));
        cluster.host(host).kill().unwrap();
        writer.await_writes(WRITES);
        assert_ne!(cluster.holder(), WITNESS);
        cluster.await_silent(host);
        await_data_host_leads(&cluster, term, host);
        cluster.host(host).start().unwrap();
        cluster.await_ready(HOSTS);
    }
    availability.assert("the loss of each host", MayFail::AT_FAILOVER);

    cluster.step("the rooms are cut apart, with the VIP in one and etcd's leader in the other");
    let holder = cluster.holder();
    make_etcd_leader(&cluster, if holder == "cp1" { "cp2" } else { "cp1" });
    cluster.lab().cut_pair("cp1", "cp2").unwrap();
    until("the witness leads etcd", SOON, || {
        let status = cluster.status(WITNESS)?;
        let mut members = status.etcd.iter().filter(|member| member.host == WITNESS);
        members
            .any(|member| {
                member
                    .health
                    .as_ref()
                    .is_some_and(|health| health.is_leader)
            })
            .then_some(())
    });
    writer.await_writes(WRITES);
    cluster.lab().heal_all().unwrap();
    cluster.await_ready(HOSTS);

    let (acknowledged, lost) = writer.verify(&cluster);
    cluster.step(&format!("{acknowledged} writes were acknowledged"));
    assert_eq!(lost, [""; 0], "acknowledged and lost");
}

#[test]
fn long_a_witness_joins_from_another_subnet_and_a_layer_2_vip_becomes_routed() {
    use khactl_tests::SPEC;

    let cluster = Cluster::boot_routed("e2emode", 2, Routing::default());
    let routed = cluster.spec().yaml();
    let layer2 = routed
        .replace("mode: routed", "mode: layer2")
        .replace(&format!("{VIP}/32"), "10.77.11.100/24");
    cluster.init_with("cp1", &layer2).ok();
    cluster.write("cp2", SPEC, &layer2);
    let preflight = format!("khactl preflight -f {SPEC} --peer 10.77.11.11");
    let found = cluster.sh("cp2", &format!("{preflight} --join || true"));
    assert!(found.contains("KHA1021"), "{found}");
    let found = cluster.sh("cp2", &format!("{preflight} --witness"));
    assert!(found.contains("the witness cp2 takes"), "{found}");
    let token = cluster.token("cp1", &["--role", "witness"]);
    cluster.join("cp2", "cp1", &token).ok();
    cluster.await_status("both hosts are ready, and cp1 holds the VIP", |status| {
        let ready = status.hosts.iter().filter(|host| host.state == "ready");
        ready.count() == 2 && status.vip.holder.as_deref() == Some("cp1")
    });

    for (name, spec) in [("routed", &routed), ("layer2", &layer2)] {
        cluster.step(&format!("the mode changes to {name}"));
        cluster.write("cp1", SPEC, spec);
        cluster
            .khactl("cp1", &["config", "apply", "--yes", "-f", SPEC])
            .ok();
        cluster.client_kubeconfig("cp1");
        until("the API answers at the new VIP", SOON, || {
            let ready = cluster.kubectl(&["get", "--raw", "/readyz"]);
            ready.is_ok().then_some(())
        });
    }
}

/// The host that leads etcd, and its term.
fn etcd_leader(cluster: &Cluster) -> Option<(String, u64)> {
    let members = cluster.leaders_status()?.etcd.into_iter();
    let leaders = members.filter_map(|member| {
        let health = member.health?;
        health.is_leader.then_some((member.host, health.term))
    });
    leaders.max_by_key(|(_, term)| *term)
}

/// Returns the term before the transfer.
fn make_etcd_leader(cluster: &Cluster, host: &str) -> u64 {
    until(&format!("{host} leads etcd"), SOON, || {
        let (leader, term) = etcd_leader(cluster)?;
        if leader == host {
            return Some(term);
        }
        let members = cluster.leaders_status()?.etcd;
        let id = &members.iter().find(|member| member.host == host)?.member_id;
        let output = cluster.sh(&leader, &format!("etcdctl move-leader {id} || true"));
        output.contains("Leadership transferred").then_some(term)
    })
}

fn await_data_host_leads(cluster: &Cluster, term_min: u64, except: &str) {
    until("a data host leads etcd", LONG, || {
        etcd_leader(cluster)
            .filter(|(host, term)| host != WITNESS && host != except && *term >= term_min)
    });
}

#[test]
fn long_lab_up_routed_joins_a_node_from_another_subnet() {
    const NAME: &str = "e2erouteup";
    /// `lab up` keeps its lab, even after a failure.
    struct TakeDown;
    impl Drop for TakeDown {
        fn drop(&mut self) {
            let _ = LabName::new(NAME).and_then(|name| Lab::take_down(&name));
        }
    }
    let _take_down = TakeDown;
    let khactl = |line: &str| {
        let mut command = Command::new(binaries_dir().join("khactl"));
        command.args(line.split(' '));
        command.env("KHACTL_BUNDLE", built_bundle());
        Running::start(line, command).wait(LONG + LONG).ok()
    };
    let output = khactl(&format!(
        "lab up --name {NAME} --routed --hosts 1 --nodes 1"
    ));
    assert!(output.contains("every node is Ready"), "{output}");
    let nodes = khactl(&format!(
        "lab exec --name {NAME} client -- kubectl get nodes -o wide"
    ));
    assert!(nodes.contains("10.77.111.111"), "{nodes}");
}
