//! What other machines reach through a host, with and without `spec.nodes.blockExternal`.

use super::*;

/// A client, and its destinations, which are separated by spaces.
type Path<'a> = (&'a Namespace, &'a str);

/// Waits until the paths in `open` connect, and those in `closed` get no answer.
fn await_reach(what: &str, open: &[Path<'_>], closed: &[Path<'_>]) {
    let paths = [(open, None), (closed, Some(ErrorKind::TimedOut))];
    until(what, || {
        thread::scope(|scope| {
            let mut attempts = Vec::new();
            for (paths, expected) in paths {
                for &(client, targets) in paths {
                    attempts.extend(targets.split(' ').map(|target| {
                        scope.spawn(move || {
                            let (to, limit) = (target.parse().unwrap(), Duration::from_secs(1));
                            let result = client.enter(|| TcpStream::connect_timeout(&to, limit));
                            let found = result.err().map(|error| error.kind());
                            if found != expected {
                                println!("{what}: {target} gives {found:?}");
                            }
                            found == expected
                        })
                    }));
                }
            }
            attempts.into_iter().all(|attempt| attempt.join().unwrap())
        })
    });
}

/// Nothing accepts the connections, so the backlog must hold them all.
fn listen(server: &Namespace) -> TcpListener {
    let listener = server.enter(|| TcpListener::bind("[::]:80").unwrap());
    rustix::net::listen(&listener, 4_096).unwrap();
    listener
}

fn route_through(client: &Namespace, [ipv4, ipv6]: [&str; 2]) {
    client.sh(&format!(
        "ip route add default via {ipv4}; ip -6 route add default via {ipv6}"
    ));
}

fn blocking(id: u64) -> Network {
    let mut wanted = network("10.77.0.", id);
    let services = ["10.96.0.0/12", "fd00:96::/108"];
    wanted.service_cidrs = services.map(|range| range.parse().unwrap()).to_vec();
    wanted.config.block_external = true;
    wanted
}

fn configure(agent: &Agent, change: impl FnOnce(&mut NetworkConfig)) {
    agent
        .wanted
        .send_modify(|wanted| change(&mut wanted.as_mut().unwrap().config));
}

/// As by kube-proxy: a ClusterIP of a Pod, one of the host itself, a node port of another node's
/// Pod, and the address of a load balancer.
const SERVICES: &str = "nft 'table inet proxy {
    chain services {
        type nat hook prerouting priority -100
        ip daddr { 10.96.0.9, 10.77.0.110 } dnat ip to 10.244.1.2
        ip6 daddr { fd00:96::9, fd00:78::110 } dnat ip6 to fd00:244:0:1::2
        ip daddr 10.96.0.1 dnat ip to 10.77.0.1
        ip6 daddr fd00:96::1 dnat ip6 to fd00:77::1
        tcp dport 30080 dnat ip to 10.244.2.2:80
        tcp dport 30080 dnat ip6 to [fd00:244:0:2::2]:80
    }
    chain sources {
        type nat hook postrouting priority 100
        oifname kha-vxlan ct status dnat masquerade
    }
}'";

#[test]
fn other_machines_reach_only_what_is_published() {
    let (switch, [one, two, member]) = hosts();
    let [first, second, third] =
        [(&one, 1), (&two, 2), (&member, 3)].map(|(host, id)| Agent::start(host, blocking(id)));
    let (near, far) = (first.pod(&one, 1), second.pod(&two, 2));
    let _listeners = [&near, &far, &one, &member].map(listen);
    let [stranger, beside_member] = [(8, 1), (9, 3)].map(|(id, router)| {
        let addresses = [format!("10.77.0.{id}"), format!("fd00:77::{id}")];
        let port = format!("port{id}");
        let machine = switch.attach("br0", &port, 1_400, [&addresses[0], &addresses[1]]);
        route_through(
            &machine,
            [&format!("10.77.0.{router}"), &format!("fd00:77::{router}")],
        );
        machine
    });
    one.sh(SERVICES);
    // The host also has addresses of a site whose network lies in the Service range.
    one.sh("ip addr add 10.100.0.1/32 dev eth0; ip addr add fd00:96::7/128 dev eth0 nodad");
    stranger.sh("ip route add 10.77.0.110 via 10.77.0.1");
    member.sh("ip route add 10.96.0.9 via 10.77.0.1");
    // A Pod answers the machine beside the member through its own node.
    one.sh("echo 0 | tee /proc/sys/net/ipv4/conf/*/rp_filter");

    let (pod, cluster_ip) = (
        "10.244.1.2:80 [fd00:244:0:1::2]:80",
        "10.96.0.9:80 [fd00:96::9]:80",
    );
    let published = [
        (&stranger, "10.77.0.1:30080 [fd00:77::1]:30080"),
        (&stranger, "10.77.0.110:80 [fd00:78::110]:80"),
        (&stranger, "10.100.0.1:80 [fd00:96::7]:80 10.100.0.1:30080"),
        (&member, pod),
        (&member, "10.96.0.9:80"),
        (&one, pod),
        (&far, pod),
        (&near, "10.96.0.1:80 [fd00:96::1]:80"),
        (&near, "10.77.0.3:80 [fd00:77::3]:80"),
    ];
    let private = [
        (&stranger, pod),
        (&stranger, cluster_ip),
        (&stranger, "10.96.0.1:80 [fd00:96::1]:80"),
        (&stranger, "10.244.1.1:80 [fd00:244:0:1::1]:80"),
        (&beside_member, pod),
        (&beside_member, "198.19.240.3:80 [fd6b:6861::3]:80"),
    ];
    await_reach("the filter", &published, &private);

    one.sh("nft flush ruleset");
    one.sh(SERVICES);
    await_reach("the filter after a reload", &published, &private);

    let allowed = ["10.77.0.8/32", "fd00:77::8/128", "192.0.2.0/24"];
    let allowed = allowed.map(|network| network.parse::<AddressPrefix>().unwrap());
    for agent in [&first, &third] {
        configure(agent, |config| {
            config.allow_external_from = allowed.to_vec();
        });
    }
    await_reach("an allowed network", &private[..4], &private[4..]);

    for agent in [&first, &third] {
        configure(agent, |config| config.block_external = false);
    }
    await_reach("no filter", &private, &[]);
    assert!(!one.sh("nft list ruleset").contains("external"));
    for agent in [first, second, third] {
        agent.stop();
    }
}

#[test]
fn a_host_routes_between_physical_networks_only_if_the_site_has_turned_that_on() {
    let (_switch, [host, outside, _]) = hosts();
    // br1 has the second network card and a guest. virbr0 is libvirt's network with NAT.
    for (bridge, id) in [("br1", 88), ("virbr0", 99)] {
        host.sh(&format!(
            "ip link add {bridge} up type bridge; ip addr add 10.{id}.0.1/24 dev {bridge}; \
             ip addr add fd00:{id}::1/64 dev {bridge} nodad"
        ));
    }
    let behind = host.attach("br1", "eth1", 1_400, ["10.88.0.2", "fd00:88::2"]);
    let bridged = host.attach("br1", "vnet0", 1_400, ["10.88.0.3", "fd00:88::3"]);
    let translated = host.attach("virbr0", "vnet1", 1_400, ["10.99.0.2", "fd00:99::2"]);
    route_through(&outside, ["10.77.0.1", "fd00:77::1"]);
    route_through(&behind, ["10.88.0.1", "fd00:88::1"]);
    route_through(&translated, ["10.99.0.1", "fd00:99::1"]);
    // The guest belongs to another cluster with the same Service range.
    bridged.sh("ip addr add 10.96.0.3/32 dev eth0");
    behind.sh("ip route add 10.96.0.3 via 10.88.0.3");
    host.sh("nft 'table inet site {
        chain forwarded {
            type nat hook prerouting priority -100
            tcp dport 8080 dnat ip to 10.88.0.2:80
            tcp dport 8080 dnat ip6 to [fd00:88::2]:80
        }
        chain masqueraded {
            type nat hook postrouting priority 100
            iifname virbr0 masquerade
            tcp dport 81 masquerade
        }
    }'");
    let _listeners = [&outside, &behind, &bridged, &translated].map(listen);
    let _masqueraded = outside.enter(|| TcpListener::bind("[::]:81").unwrap());
    let (to_outside, to_behind) = (
        "10.77.0.2:80 [fd00:77::2]:80",
        "10.88.0.2:80 [fd00:88::2]:80",
    );
    let untouched = [
        (&translated, to_outside),
        (&outside, "10.99.0.2:80 [fd00:99::2]:80"),
        (&bridged, to_behind),
        (&behind, "10.88.0.3:80 [fd00:88::3]:80 10.96.0.3:80"),
        (&outside, "10.77.0.1:8080 [fd00:77::1]:8080"),
        (&behind, "10.77.0.2:81 [fd00:77::2]:81"),
    ];
    let routed = [(&outside, to_behind), (&behind, to_outside)];

    let mut agent = Agent::start(&host, blocking(1));
    assert_eq!(
        host.sh("cat /proc/sys/net/bridge/bridge-nf-call-ip*tables"),
        "1\n1\n"
    );
    await_reach("khanode forwards", &untouched, &routed);
    configure(&agent, |config| config.block_external = false);
    await_reach("no filter", &routed, &[]);

    // Each new agent finds forwarding on.
    for (what, edit, is_routed) in [
        ("a restart", "", false),
        ("an upgrade", r#"s/,"turned_on":.*/}/"#, false),
        ("a reboot", r#"s/"boot_id":"/&earlier/"#, true),
    ] {
        let directory = agent.stop();
        let record = directory.path().join("network-undo.json");
        host.sh(&format!(
            "sed -i '{edit}' {}; nft delete table inet khactl-pods",
            record.display()
        ));
        agent = Agent::resume(&host, blocking(1), directory);
        if is_routed {
            await_reach(what, &routed, &[]);
        } else {
            await_reach(what, &untouched, &routed);
        }
    }
    host.sh("cd /proc/sys/net; echo 0 | tee ipv4/ip_forward ipv6/conf/all/forwarding");
    await_reach("khanode forwards again", &untouched, &routed);

    let directory = agent.stop();
    host.enter(|| block_on(khactl_overlay::remove(&options(&directory), true)));
    assert_eq!(host.sh("nft list tables"), "table inet site\n");
}
