//! The built-in network between network namespaces. The tests attach Pods as the bridge plug-in does, and translate the `kubernetes`
//! Service as kube-proxy does.

#[path = "root_overlay/external.rs"]
mod external;

use std::fs::{self, File};
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::process::Command;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use khactl_errors::codes;
use khactl_model::automation::{ActionGate, Kind as _, Policy, kind};
use khactl_model::nodes::{NetworkConfig, Peer, VXLAN_PORT, overlay_address};
use khactl_model::spec::AddressPrefix;
use khactl_overlay::host_sockets::close_leading_to;
use khactl_overlay::{Health, Network, Options};
use khactl_sys::clock::boottime;
use khactl_sys::own_network::within_own_network;
use tokio::sync::watch;

const TIMEOUT: Duration = Duration::from_secs(45);

fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = boottime();
    while !condition() {
        assert!(
            boottime().saturating_sub(start) < TIMEOUT,
            "timed out: {what}"
        );
        thread::sleep(Duration::from_millis(50));
    }
}

fn block_on<T>(work: impl Future<Output = T> + Send) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(work)
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn pod_cidrs() -> [AddressPrefix; 2] {
    ["10.244.0.0/16", "fd00:244::/56"].map(|text| text.parse().unwrap())
}

struct Namespace(File);

impl Namespace {
    fn new() -> Self {
        let own = Self(
            within_own_network(|| File::open("/proc/thread-self/ns/net"))
                .unwrap()
                .unwrap(),
        );
        own.sh("ip link set lo up; echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad; echo 0 >/proc/sys/net/ipv4/ip_forward");
        own
    }

    /// Threads and processes that `work` starts are in the namespace too.
    fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        thread::scope(|scope| {
            let inside = scope.spawn(|| {
                rustix::thread::move_into_link_name_space(self.0.as_fd(), None).unwrap();
                work()
            });
            inside.join().unwrap()
        })
    }

    fn sh(&self, script: &str) -> String {
        let output = self.enter(|| Command::new("sh").args(["-ec", script]).output().unwrap());
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// A new namespace whose `eth0` is on a bridge of this one.
    fn attach(&self, bridge: &str, port: &str, mtu: u64, addresses: [&str; 2]) -> Self {
        let other = Self::new();
        let path = format!("/proc/{}/fd/{}", std::process::id(), other.0.as_raw_fd());
        self.sh(&format!("ip link add {port} mtu {mtu} type veth peer name eth0 mtu {mtu} netns {path}; ip link set {port} master {bridge} up"));
        other.sh(&format!(
            "ip link set eth0 up; ip addr add {}/24 dev eth0; ip addr add {}/64 dev eth0 nodad",
            addresses[0], addresses[1]
        ));
        other
    }

    fn connect(&self, to: SocketAddr) -> TcpStream {
        let mut stream = None;
        until(&format!("a connection to {to}"), || {
            stream =
                self.enter(|| TcpStream::connect_timeout(&to, Duration::from_millis(500)).ok());
            stream.is_some()
        });
        stream.unwrap()
    }

    /// Sends 1 MB, and returns the source address that the receiver sees.
    fn send(&self, receiver: &Self, address: &str) -> IpAddr {
        let listener = receiver.enter(|| TcpListener::bind((ip(address), 0)).unwrap());
        let mut client = self.connect(listener.local_addr().unwrap());
        let writer = thread::spawn(move || client.write_all(&vec![7; 1_000_000]).unwrap());
        let (mut server, source) = listener.accept().unwrap();
        server.set_read_timeout(Some(TIMEOUT)).unwrap();
        assert_eq!(server.read_to_end(&mut Vec::new()).unwrap(), 1_000_000);
        writer.join().unwrap();
        source.ip()
    }
}

/// A switch, and the hosts 1 to 3 on it.
fn hosts() -> (Namespace, [Namespace; 3]) {
    let switch = Namespace::new();
    switch.sh("ip link add br0 type bridge; ip link set br0 up");
    let all = [1, 2, 3].map(|id| {
        switch.attach(
            "br0",
            &format!("port{id}"),
            1_400,
            [&format!("10.77.0.{id}"), &format!("fd00:77::{id}")],
        )
    });
    (switch, all)
}

/// `underlay` followed by an id is a host's address. Host 3 has no kubelet.
fn network(underlay: &str, id: u64) -> Network {
    let peer = |id: u64| {
        let ranges: [AddressPrefix; 2] = if id == 3 {
            pod_cidrs().map(|cidr| overlay_address(id, cidr))
        } else {
            [format!("10.244.{id}.0/24"), format!("fd00:244:0:{id}::/64")]
                .map(|text| text.parse().unwrap())
        };
        Peer {
            address: ip(&format!("{underlay}{id}")),
            ranges: ranges.to_vec(),
        }
    };
    Network {
        address: peer(id).address,
        pod_cidrs: pod_cidrs().to_vec(),
        service_cidrs: Vec::new(),
        config: NetworkConfig {
            ranges: peer(id).ranges,
            ..NetworkConfig::default()
        },
        peers: (1..=3).map(peer).collect(),
        runs_pods: id != 3,
    }
}

fn options(directory: &tempfile::TempDir) -> Options {
    Options {
        data_dir: directory.path().to_owned(),
        nested: true,
    }
}

struct Agent {
    wanted: watch::Sender<Option<Network>>,
    health: watch::Receiver<Health>,
    thread: JoinHandle<()>,
    directory: tempfile::TempDir,
}

impl Agent {
    fn start(host: &Namespace, network: Network) -> Self {
        Self::resume(host, network, tempfile::tempdir().unwrap())
    }

    fn resume(host: &Namespace, network: Network, directory: tempfile::TempDir) -> Self {
        let (wanted, receiver) = watch::channel(Some(network));
        let (sender, health) = watch::channel(Health::default());
        let (events, _) = tokio::sync::mpsc::channel(1);
        let run = khactl_overlay::run(options(&directory), receiver, sender, events);
        let thread = host.enter(|| thread::spawn(|| block_on(run)));
        until("the first result", || *health.borrow() != Health::default());
        let first = health.borrow().clone();
        assert!(first.ready && first.problems.is_empty(), "{first:?}");
        Self {
            wanted,
            health,
            thread,
            directory,
        }
    }

    fn pod(&self, host: &Namespace, id: u64) -> Namespace {
        let text = fs::read(self.directory.path().join("cni/10-khactl.conflist")).unwrap();
        let config: serde_json::Value = serde_json::from_slice(&text).unwrap();
        let plugin = &config["plugins"][0];
        let (bridge, mtu) = (
            plugin["bridge"].as_str().unwrap(),
            plugin["mtu"].as_u64().unwrap(),
        );
        let pod = host.attach(
            bridge,
            "veth0",
            mtu,
            [&format!("10.244.{id}.2"), &format!("fd00:244:0:{id}::2")],
        );
        pod.sh(&format!(
            "ip route add default via 10.244.{id}.1; ip -6 route add default via fd00:244:0:{id}::1"
        ));
        pod
    }

    /// Waits until the paths to the other hosts carry these sizes, and have these answers from the underlay.
    fn await_paths(&self, expected: [(u32, bool); 2]) {
        until(&format!("the paths {expected:?}"), || {
            let paths = self.health.borrow().paths.clone();
            let measured = paths.iter().filter(|path| path.is_measured());
            measured
                .map(|path| (path.carried, path.underlay))
                .eq(expected)
        });
    }

    fn stop(self) -> tempfile::TempDir {
        drop(self.wanted);
        self.thread.join().unwrap();
        self.directory
    }
}

#[test]
fn traffic_of_both_families_survives_repairs_and_a_reset_undoes_everything() {
    let settings = "ip -o addr; nft list ruleset; cd /proc/sys/net; cat ipv4/ip_forward ipv6/conf/all/forwarding ipv6/conf/eth0/accept_ra";
    for (underlay, mtu) in [("10.77.0.", "mtu 1350"), ("fd00:77::", "mtu 1330")] {
        let (_switch, [one, two, member]) = hosts();
        until("a link-local address", || {
            one.sh("ip addr show dev eth0 -tentative").contains("fe80")
        });
        let original = one.sh(settings);
        let [first, second, third] = [(&one, 1), (&two, 2), (&member, 3)]
            .map(|(host, id)| Agent::start(host, network(underlay, id)));
        let (near, far) = (first.pod(&one, 1), second.pod(&two, 2));
        assert!(near.sh("ip link show eth0").contains(mtu));
        let assert_connected = || {
            assert_eq!(near.send(&far, "10.244.2.2"), ip("10.244.1.2"));
            assert_eq!(near.send(&far, "fd00:244:0:2::2"), ip("fd00:244:0:1::2"));
            assert_eq!(member.send(&near, "10.244.1.2"), ip("198.19.240.3"));
            assert_eq!(member.send(&near, "fd00:244:0:1::2"), ip("fd6b:6861::3"));
            assert_eq!(near.send(&member, "10.77.0.3"), ip("10.77.0.1"));
            assert_eq!(near.send(&member, "fd00:77::3"), ip("fd00:77::1"));
        };
        assert_connected();

        let untouched = "nft -a list ruleset; ip -o link show kha-vxlan";
        let before = member.sh(untouched);
        one.sh("nft flush ruleset; ip addr flush dev kha-pods scope global; echo 0 >/proc/sys/net/ipv4/ip_forward; ip link del kha-vxlan");
        two.sh("ip link set kha-vxlan down");
        until("the rules are back", || {
            one.sh("nft list ruleset").contains("masquerade")
        });
        assert_connected();
        assert_eq!(member.sh(untouched), before);

        let directory = first.stop();
        assert_connected();

        second
            .wanted
            .send_modify(|wanted| wanted.as_mut().unwrap().peers.truncate(2));
        until("a removed peer is forgotten", || {
            let entries = two.sh("ip route; ip -6 route; ip neigh show dev kha-vxlan; bridge fdb show dev kha-vxlan; nft list ruleset");
            !["198.19.240.3", "fd6b:6861::3", &format!("{underlay}3")]
                .iter()
                .any(|address| entries.contains(*address))
        });
        second.stop();
        third.stop();

        one.sh("ip link del veth0; nft add table ip kube-proxy");
        assert_eq!(
            one.enter(|| block_on(khactl_overlay::remove(&options(&directory), true))),
            Vec::<String>::new()
        );
        assert_eq!(one.sh(settings), original);
    }
}

#[test]
fn whatever_is_altered_is_restored() {
    let (_switch, [one, two, member]) = hosts();
    let [first, second, third] = [(&one, 1), (&two, 2), (&member, 3)]
        .map(|(host, id)| Agent::start(host, network("10.77.0.", id)));
    let (near, far) = (first.pod(&one, 1), second.pod(&two, 2));
    let cni = first.directory.path().join("cni/10-khactl.conflist");
    let cni = cni.display();
    let state = format!(
        "nft list ruleset; (ip route; ip -6 route | grep fd) | grep -o '.* dev kha-[a-z]*' | sort -u; ip neigh show dev kha-vxlan nud permanent | sort; \
         bridge fdb show dev kha-vxlan | sort; ip -d link show kha-vxlan | grep -o '<.*> mtu [0-9]*\\|vxlan id [0-9]*'; \
         cat /proc/sys/net/ipv4/conf/kha-*/forwarding {cni} || true"
    );
    let original = one.sh(&state);
    let peer = "6a:18:00:0a:f4:02";
    for damage in [
        format!(
            "nft 'chain inet khactl-pods forward {{ policy drop; }}'; ip route del 10.244.1.0/24; ip -6 route del fd00:244:0:1::/64; \
             ip route replace 10.244.2.0/24 via 10.77.0.3; bridge fdb replace {peer} dev kha-vxlan dst 10.77.0.2 port 9; \
             ip neigh replace 10.244.2.1 lladdr 02:00:00:00:00:01 dev kha-vxlan; echo 0 >/proc/sys/net/ipv4/conf/kha-pods/forwarding; \
             echo >{cni}"
        ),
        format!("nft 'add table inet khactl-pods {{ flags dormant; }}'; ip link set kha-vxlan arp off mtu 1300; rm {cni}"),
        "nft flush chain inet khactl-pods postrouting; ip route flush dev kha-vxlan; ip neigh flush dev kha-vxlan nud all".to_owned(),
    ] {
        one.sh(&damage);
        until(&damage, || one.sh(&state) == original);
        near.send(&far, "10.244.2.2");
        near.send(&far, "fd00:244:0:2::2");
    }
    for agent in [first, second, third] {
        agent.stop();
    }
}

#[test]
fn probes_tell_a_blocked_port_a_lost_host_and_a_small_mtu_apart_and_need_no_icmp() {
    let (switch, [one, two, member]) = hosts();
    // Only the kernel answers, as on a host whose agent does not probe.
    for (host, id) in [(&two, 2), (&member, 3)] {
        Agent::start(host, network("10.77.0.", id)).stop();
    }
    let filter = |host: &Namespace, rule: &str| {
        host.sh(&format!("nft 'table inet site {{ chain input {{ type filter hook input priority 0; {rule} drop; }}; }}'"));
    };
    filter(&two, "meta l4proto icmp");
    filter(&member, "udp dport 8472");
    let agent = Agent::start(&one, network("10.77.0.", 1));
    agent.await_paths([(1_350, false), (0, true)]);

    filter(&two, "meta length > 1340");
    switch.sh("ip link set port3 down");
    agent.await_paths([(1_290, false), (0, false)]);

    member.sh("nft delete table inet site");
    switch.sh("ip link set port3 up");
    agent
        .wanted
        .send_modify(|wanted| wanted.as_mut().unwrap().config.mtu = Some(1_285));
    agent.await_paths([(1_285, false), (1_285, false)]);
    assert!(
        agent
            .pod(&one, 1)
            .sh("ip link show eth0")
            .contains("mtu 1285")
    );
    agent.stop();
}

#[test]
fn a_host_that_does_not_forward_is_repaired_or_named_and_keeps_the_operators_rules() {
    let (_switch, [one, two, member]) = hosts();
    let server = SocketAddr::new(ip("10.77.0.3"), 6443);
    let _listener = member.enter(|| TcpListener::bind(server).unwrap());
    let [first, second] = [(&one, 1), (&two, 2)].map(|(host, id)| {
        let mut wanted = network("10.77.0.", id);
        wanted.config.api_servers = vec![server];
        Agent::start(host, wanted)
    });
    let pod = first.pod(&one, 1);
    let filter = |host: &Namespace, rules: &str| {
        host.sh(&format!("nft 'table inet site; delete table inet site; table inet site {{ chain out {{ type filter hook forward priority 0; {rules}; }}; }}'"));
    };
    let named = |agent: &Agent| {
        let problems = agent.health.borrow().problems.clone();
        assert!(
            problems
                .iter()
                .all(|it| it.code == codes::OVERLAY_NOT_FORWARDED),
            "{problems:?}"
        );
        problems.into_iter().map(|it| it.text).collect::<String>()
    };

    // The second host loses its pings, but forwards all else.
    filter(&two, "meta l4proto icmp counter drop");
    filter(&one, "policy drop");
    until("both paths and the chain are named", || {
        let text = named(&first);
        text.contains("the tunnel or through the uplink")
            && text.ends_with("inet site out (policy drop)")
    });
    assert!(one.sh("nft list table inet site").contains("policy drop"));
    filter(&one, "oifname eth0 reject");
    until("only the uplink is named", || {
        named(&first).contains("packets through the uplink,")
    });
    assert!(!two.sh("nft list table inet site").contains("packets 0 "));
    assert_eq!(named(&second), "");

    one.sh("nft delete table inet site; echo 0 >/proc/sys/net/ipv4/conf/eth0/forwarding; \
            ip link add wan up type veth peer name isp; ip link set isp up; ip route add default dev wan; \
            echo 0 >/proc/sys/net/ipv4/conf/wan/forwarding");
    pod.send(&member, "10.77.0.3");
    until("only the other interface is named", || {
        let text = named(&first);
        text.starts_with("forwarding is off on wan") && !text.contains("does not forward")
    });
    assert_eq!(one.sh("cat /proc/sys/net/ipv4/conf/wan/forwarding"), "0\n");
    first.stop();
    second.stop();
    until("the probe's port ends with the agent", || {
        !one.sh("ip link").contains("kha-probe")
    });
}

#[test]
fn running_pods_move_to_another_vxlan_port() {
    let (_switch, [one, two, _third]) = hosts();
    let [first, second] =
        [(&one, 1), (&two, 2)].map(|(host, id)| Agent::start(host, network("10.77.0.", id)));
    let (near, far) = (first.pod(&one, 1), second.pod(&two, 2));
    for (host, agent) in [(&one, &first), (&two, &second)] {
        host.sh("nft 'table inet site { chain input { type filter hook input priority 0; udp dport 8472 drop; }; }'");
        agent
            .wanted
            .send_modify(|wanted| wanted.as_mut().unwrap().config.vxlan_port = Some(8_473));
        until("the device has the new port and its routes", || {
            let state = host.sh("ip -d link show type vxlan; ip route");
            state.contains("dstport 8473") && state.contains("198.19.240.3")
        });
        assert!(host.sh("nft list ruleset").contains("udp dport 8473 drop"));
    }
    near.send(&far, "10.244.2.2");
    first.stop();
    second.stop();
}

#[test]
fn only_peers_reach_the_vxlan_port() {
    let (_switch, [one, two, stranger]) = hosts();
    let [first, second] = [(&one, 1), (&two, 2)].map(|(host, id)| {
        let mut wanted = network("10.77.0.", id);
        wanted.peers.truncate(2);
        Agent::start(host, wanted)
    });
    let pod = second.pod(&two, 2);
    first.stop();
    one.sh("ip link del kha-vxlan");
    let mut bound = None;
    until("the port is free", || {
        bound = one.enter(|| UdpSocket::bind(("10.77.0.1", VXLAN_PORT)).ok());
        bound.is_some()
    });
    let port = bound.unwrap();
    port.set_read_timeout(Some(TIMEOUT)).unwrap();
    for (sender, text) in [(&stranger, "host"), (&pod, "pod"), (&two, "peer")] {
        sender.enter(|| {
            UdpSocket::bind("0.0.0.0:0")
                .unwrap()
                .send_to(text.as_bytes(), ("10.77.0.1", VXLAN_PORT))
                .unwrap()
        });
        // The datagram has arrived by the time that this has.
        sender.send(&one, "10.77.0.1");
    }
    let mut buffer = [0; 8];
    let length = port.recv(&mut buffer).unwrap();
    assert_eq!(&buffer[..length], b"peer");
    second.stop();
}

#[test]
fn a_connection_to_a_lost_api_server_is_reset_once_the_service_has_dropped_it() {
    for (underlay, family, service) in [
        ("10.77.0.", "ip", "10.96.0.1"),
        ("fd00:77::", "ip6", "fd00:96::1"),
    ] {
        let (switch, [node, failing, healthy]) = hosts();
        // A host that only ignores echoes is not lost.
        healthy.sh("echo 1 >/proc/sys/net/ipv4/icmp_echo_ignore_all; echo 1 >/proc/sys/net/ipv6/icmp/echo_ignore_all");
        let servers = [2, 3].map(|id| SocketAddr::new(ip(&format!("{underlay}{id}")), 6443));
        let _listeners = [(&failing, servers[0]), (&healthy, servers[1])]
            .map(|(host, address)| host.enter(|| TcpListener::bind(address).unwrap()));
        let cluster_ip = SocketAddr::new(ip(service), 443);
        let mut wanted = network(underlay, 1);
        wanted.config.api_service = Some(cluster_ip);
        wanted.config.api_servers = servers.to_vec();
        let agent = Agent::start(&node, wanted);
        let pod = agent.pod(&node, 1);
        node.sh("nft 'add table inet proxy; add chain inet proxy services; \
                 add chain inet proxy pods { type nat hook prerouting priority -100; }; add rule inet proxy pods jump services; \
                 add chain inet proxy host { type nat hook output priority -100; }; add rule inet proxy host jump services; \
                 add chain inet proxy forward { type filter hook forward priority 0; }; add rule inet proxy forward ct state invalid drop'");
        let route_to = |target: SocketAddr| {
            node.sh(&format!(
                "nft 'flush chain inet proxy services; \
                 add rule inet proxy services {family} daddr {service} tcp dport 443 counter dnat {family} to {target}'"
            ));
        };
        route_to(servers[1]);
        node.sh(&format!(
            "ip route replace {service} via {}",
            servers[1].ip()
        ));
        let (kept, own_kept) = (pod.connect(cluster_ip), node.connect(cluster_ip));
        route_to(servers[0]);
        let (orphan, own_orphan) = (pod.connect(cluster_ip), node.connect(cluster_ip));
        // The lost host's other connections work again if it returns.
        let kubelet = node.enter(|| TcpListener::bind((ip("::"), 10_250)).unwrap());
        let _exec = failing.connect(SocketAddr::new(ip(&format!("{underlay}1")), 10_250));
        let (accepted, direct) = (kubelet.accept().unwrap().0, node.connect(servers[0]));

        // This clears the counter.
        route_to(servers[0]);
        switch.sh("ip link set port2 down");
        until("the Pod's answer is sent to the lost host", || {
            !node
                .sh("nft list chain inet proxy services")
                .contains("packets 0 ")
        });
        route_to(servers[1]);
        until("the reset", || {
            orphan
                .take_error()
                .unwrap()
                .is_some_and(|error| error.kind() == ErrorKind::ConnectionReset)
        });
        until("the node's own connection is closed", || {
            own_orphan.take_error().unwrap().is_some()
        });
        assert!(
            [kept, own_kept, accepted, direct]
                .iter()
                .all(|it| it.take_error().unwrap().is_none())
        );
        agent.stop();
    }
}

#[test]
fn only_connections_that_a_process_has_opened_to_a_withdrawn_endpoint_are_closed() {
    for underlay in ["10.77.0.", "fd00:77::"] {
        let (_switch, [member, node, _]) = hosts();
        let [own, other] = [1, 2].map(|id| ip(&format!("{underlay}{id}")));
        let listen =
            |host: &Namespace, at: SocketAddr| host.enter(|| TcpListener::bind(at).unwrap());
        let [webhook, kubelet] = [8443, 10_250].map(|port| SocketAddr::new(other, port));
        let _listeners = [webhook, kubelet].map(|at| listen(&node, at));
        let [to_webhook, to_kubelet, of_another_process] =
            [webhook, kubelet, webhook].map(|to| member.connect(to));
        // A masqueraded Pod's source port can be that of a withdrawn endpoint.
        let api = listen(&member, SocketAddr::new(ip("::"), 6443));
        let watch = node.connect(SocketAddr::new(own, 6443));
        let (accepted, _) = api.accept().unwrap();

        let servers = [webhook, watch.local_addr().unwrap()].into();
        let inodes = [&to_webhook, &to_kubelet, &accepted]
            .map(|socket| rustix::fs::fstat(socket).unwrap().st_ino);
        let permit = ActionGate::default()
            .permit(
                &Policy::default(),
                kind::CloseWithdrawnConnections.action(),
                "",
                "",
                0,
            )
            .unwrap()
            .of(kind::CloseWithdrawnConnections)
            .unwrap();
        let closed = member.enter(|| close_leading_to(&servers, false, || inodes.into(), &permit));
        assert_eq!(closed.unwrap(), 1);
        let error = to_webhook.take_error().unwrap().unwrap();
        assert_eq!(error.kind(), ErrorKind::ConnectionAborted);
        for kept in [to_kubelet, of_another_process, accepted, watch] {
            assert!(kept.take_error().unwrap().is_none(), "{kept:?}");
        }
    }
}

#[test]
fn connections_to_a_lost_nodes_pods_are_reset_and_a_stale_list_resets_none() {
    let (switch, [node, failing, _member]) = hosts();
    let mut wanted = network("10.77.0.", 1);
    wanted.config.api_servers = vec![SocketAddr::new(ip("10.77.0.3"), 6443)];
    let agents = [
        Agent::start(&node, wanted.clone()),
        Agent::start(&failing, network("10.77.0.", 2)),
    ];
    let (client, server) = (agents[0].pod(&node, 1), agents[1].pod(&failing, 2));
    let _listener = server.enter(|| TcpListener::bind("[::]:80").unwrap());
    node.sh("nft 'add table ip proxy; add chain ip proxy services { type nat hook prerouting priority -100; }; \
             add rule ip proxy services ip daddr 10.96.0.9 dnat to 10.244.2.2'");
    let connections = ["10.244.2.2", "fd00:244:0:2::2", "10.96.0.9"]
        .map(|address| client.connect(SocketAddr::new(ip(address), 80)));

    failing.sh(
        "nft 'add table ip test; add chain ip test input { type filter hook input priority 0; }; \
                add rule ip test input ip daddr 10.244.2.1 icmp type echo-request drop; \
                add rule ip test input tcp dport 10250 counter'",
    );
    wanted.config.lost = vec![wanted.peers[1].clone()];
    agents[0].wanted.send_replace(Some(wanted.clone()));
    until("the listed node is probed", || {
        !failing.sh("nft list table ip test").contains("packets 0 ")
    });
    client.send(&server, "10.244.2.2");
    for connection in &connections {
        assert!(connection.take_error().unwrap().is_none());
    }

    switch.sh("ip link set port2 down");
    // Another list starts the probes again.
    wanted.config.lost.push(wanted.peers[2].clone());
    agents[0].wanted.send_replace(Some(wanted));
    for connection in &connections {
        until("the reset", || {
            let error = connection.take_error().unwrap();
            error.is_some_and(|error| error.kind() == ErrorKind::ConnectionReset)
        });
    }
    for agent in agents {
        agent.stop();
    }
}

#[test]
fn preflight_names_conflicts_and_a_reset_leaves_another_kubelets_rules() {
    let (_switch, [own, foreign, _]) = hosts();
    let directory = tempfile::tempdir().unwrap();
    let check = |host: &Namespace| -> Vec<String> {
        let mut problems =
            host.enter(|| block_on(khactl_overlay::preflight(&pod_cidrs(), VXLAN_PORT)));
        problems.extend(khactl_overlay::missing_tools(&options(&directory)));
        problems.into_iter().map(|problem| problem.code).collect()
    };
    Agent::start(&own, network("10.77.0.", 1)).stop();
    assert_eq!(check(&own), Vec::<String>::new());

    foreign.sh("ip route add 10.244.9.0/24 via 10.77.0.9; ip link add other up type vxlan id 1 dstport 8472; nft add table ip kube-proxy");
    assert_eq!(
        check(&foreign),
        [codes::OVERLAY_RANGE_OVERLAPS, codes::OVERLAY_PORT_TAKEN]
    );
    foreign.enter(|| block_on(khactl_overlay::remove(&options(&directory), true)));
    assert!(foreign.sh("nft list tables").contains("kube-proxy"));
}
