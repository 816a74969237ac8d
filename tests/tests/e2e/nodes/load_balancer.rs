//! Services of type `LoadBalancer` at the VIP.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use khactl_lab::{BUSYBOX_IMAGE, CLIENT, VIP, VIP6};
use khactl_sys::clock::boottime;
use khactl_tests::{
    Cluster, LONG, SOON, SPEC, SetOnDrop, built_bundle, until, web_pod_at, with_service_ports,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};

use super::kubectl;

const MEMBERS: [&str; 3] = ["cp1", "cp2", "cp3"];
/// The port of the Service `mail`, whose endpoint is a socket of this test on the client host.
const MAIL: u16 = 25;
/// The port that is reserved for another namespace.
const RESERVED: u16 = 8014;
const SECOND: Duration = Duration::from_secs(1);

#[test]
fn long_a_service_answers_at_the_vip_through_faults_and_cannot_disturb_the_api() {
    let cluster = Cluster::boot_with_nodes("nodesvip", 3, 2, &built_bundle());
    // Many ports make the limit of each small enough to reach.
    let ports: Vec<u16> = [80, MAIL].into_iter().chain(8001..=8014).collect();
    cluster.form_from(&spec(&cluster, &ports));
    cluster.join_nodes();
    cluster.deploy_shop();
    ports_are_assigned_once(&cluster);
    let mail = a_busy_port_is_reported_until_it_is_free(&cluster);
    a_server_speaks_first_and_learns_the_clients_address(&cluster, &mail);
    a_lost_holder_resets_its_clients(&cluster, &mail);
    a_flood_reaches_neither_the_api_nor_the_lease(&cluster, &mail);
    a_host_port_and_external_ips_are_reported(&cluster);
    dead_and_refused_ports_are_reported(&cluster);
    the_local_policy_uses_only_nodes_with_a_pod(&cluster);
    no_connection_fails_at_a_node_loss(&cluster);
    the_next_holder_serves_without_any_agent(&cluster);
    the_address_is_withdrawn_with_the_last_port(&cluster);
}

/// With `lostNodes: report`, a lost Pod stays in its Service for most of a minute, so only the balancer can avoid it.
fn spec(cluster: &Cluster, ports: &[u16]) -> String {
    let spec = with_service_ports(&cluster.spec().both_vips().yaml(), ports);
    let reservation = format!("  vip:\n    servicePortNamespaces: {{{RESERVED}: ingress}}\n");
    let spec = if ports.contains(&RESERVED) {
        spec.replacen("  vip:\n", &reservation, 1)
    } else {
        spec
    };
    let nodes = cluster.node_sections("controlPlane: tainted");
    format!("{spec}{nodes}  failover: {{lostNodes: report}}\n")
}

fn expose(cluster: &Cluster, name: &str, port: u16, protocol: &str) {
    cluster.create(&json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"type": "LoadBalancer", "ports": [{"port": port, "protocol": protocol}]},
    }));
}

#[track_caller]
fn await_ingress(cluster: &Cluster, service: &str, expected: &Value) {
    cluster.await_object(
        &format!("{service} has {expected}"),
        &["service", service],
        |found| found["status"]["loadBalancer"]["ingress"] == *expected,
    );
}

fn at_the_vips(port: u16) -> Value {
    let entry = |vip: String| json!({"ip": vip, "ipMode": "Proxy", "ports": [{"port": port, "protocol": "TCP"}]});
    json!([entry(VIP.to_string()), entry(VIP6.to_string())])
}

fn ports_are_assigned_once(cluster: &Cluster) {
    await_ingress(cluster, "shop", &at_the_vips(80));
    until("the Service answers at the IPv6 VIP", SOON, || {
        cluster.inside(CLIENT, || web_pod_at(VIP6.into()))
    });
    for (name, port, protocol, reason) in [
        ("second", 80, "TCP", "PortInUse"),
        ("api", 6443, "TCP", "PortNotAllowed"),
        ("udp", 8001, "UDP", "UnsupportedProtocol"),
    ] {
        expose(cluster, name, port, protocol);
        until(&format!("{name} has the Event {reason}"), SOON, || {
            kubectl(cluster, &format!("describe service {name}")).find(reason)
        });
        await_ingress(cluster, name, &Value::Null);
    }
    kubectl(cluster, "delete service second api udp --ignore-not-found");
    cluster.step("only the first Service has its port");
}

/// Returns the endpoint of `mail`.
fn a_busy_port_is_reported_until_it_is_free(cluster: &Cluster) -> TcpListener {
    let holder = cluster.holder();
    let listen = |host: &str, port: u16| {
        let bound = cluster.inside(host, || TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)));
        bound.expect("a free port")
    };
    let (other, endpoint) = (listen(&holder, MAIL), listen(CLIENT, 2525));
    endpoint.set_nonblocking(true).expect("a socket");
    cluster.create(&json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": "mail", "labels": {"kubernetes.io/service-name": "mail"}},
        "ports": [{"name": "", "port": 2525}], "endpoints": [{"addresses": [cluster.host(CLIENT).address()]}],
    }));
    expose(cluster, "mail", MAIL, "TCP");
    cluster.await_problem_about("KHA4700", "port 25 of the Service default/mail");
    cluster.put("beside-a-busy-port");
    assert_eq!(cluster.holder(), holder);
    drop(other);
    cluster.await_no_problem("KHA4700");
    await_ingress(cluster, "mail", &at_the_vips(MAIL));
    cluster.step("a busy port was reported, and is served now");
    endpoint
}

/// Both ends of a connection through the VIP, after the server has spoken.
fn connect_mail(cluster: &Cluster, endpoint: &TcpListener, vip: IpAddr) -> (TcpStream, TcpStream) {
    let attempt = || {
        let connect = || TcpStream::connect_timeout(&SocketAddr::new(vip, MAIL), SECOND);
        let mut client = cluster.inside(CLIENT, connect).ok()?;
        client.set_read_timeout(Some(SECOND / 20)).ok()?;
        // The balancer may have abandoned some of the connections that the endpoint accepts.
        let mut accepted = Vec::new();
        for _ in 0..60 {
            while let Ok((mut server, _)) = endpoint.accept() {
                let _abandoned = server.write_all(&accepted.len().to_be_bytes());
                accepted.push(server);
            }
            let mut index = [0; size_of::<usize>()];
            if client.read_exact(&mut index).is_ok() {
                return Some((client, accepted.swap_remove(usize::from_be_bytes(index))));
            }
        }
        None
    };
    until(
        "the server's first bytes reach a silent client",
        SOON,
        attempt,
    )
}

fn a_server_speaks_first_and_learns_the_clients_address(cluster: &Cluster, endpoint: &TcpListener) {
    kubectl(
        cluster,
        "annotate --overwrite service mail khactl.io/proxy-protocol=true",
    );
    let header = until("the server gets a PROXY header", SOON, || {
        let (_client, mut server) = connect_mail(cluster, endpoint, VIP.into());
        server.set_read_timeout(Some(SECOND)).ok()?;
        let mut header = [0; 28];
        server.read_exact(&mut header).ok().map(|()| header)
    });
    assert_eq!(header[16..20], cluster.host(CLIENT).address().octets());
    assert_eq!(header[20..24], VIP.octets());
    cluster.step("a server spoke first, and got the client's address");
}

fn a_lost_holder_resets_its_clients(cluster: &Cluster, endpoint: &TcpListener) {
    cluster.await_whole_lease(3);
    let idle = [VIP.into(), VIP6.into()].map(|vip| connect_mail(cluster, endpoint, vip));
    let (holder, traffic) = cluster.shop_traffic_at_holder_loss();
    cluster.step(&format!("{holder} is lost: {traffic:.2?}"));
    for (mut client, _server) in idle {
        client.set_read_timeout(Some(SOON)).expect("a socket");
        let error = client.read(&mut [0]).expect_err("the connection is lost");
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    }
    cluster.await_silent(&holder);
    cluster.host(&holder).start().expect("a boot");
    cluster.await_ready(3);
    cluster.await_shop();
}

fn a_flood_reaches_neither_the_api_nor_the_lease(cluster: &Cluster, endpoint: &TcpListener) {
    let hard = getrlimit(Resource::Nofile).maximum;
    let raised = Rlimit {
        current: hard,
        maximum: hard,
    };
    setrlimit(Resource::Nofile, raised).expect("the limit of open files");
    let holder = cluster.await_whole_lease(3);
    let metric = |series: &str| until(series, SOON, || cluster.host_metric(&holder, series));
    let acquisitions = metric("khactl_vip_acquisitions_total");
    let limit = metric("khactl_service_connections_limit{port=\"25\"}");
    let (done, opened, kept) = (
        AtomicBool::new(false),
        AtomicUsize::new(0),
        AtomicUsize::new(0),
    );
    let flood = || {
        let mut open = VecDeque::new();
        while !done.load(SeqCst) {
            if let Ok(stream) = TcpStream::connect_timeout(&(VIP, MAIL).into(), SECOND) {
                opened.fetch_add(1, SeqCst);
                open.push_front(stream);
                open.truncate(kept.load(SeqCst));
            }
        }
    };
    let api = cluster.api();
    let slowest_request = || {
        let request = |_| {
            let began = boottime();
            let answer = api
                .at((VIP, 6443).into())
                .call("GET", "/livez/ping", "", SECOND * 5);
            assert_eq!(answer.expect("the API answers").status, 200);
            boottime().saturating_sub(began)
        };
        cluster.inside(CLIENT, || (0..200).map(request).max().expect("a request"))
    };
    let quiet = slowest_request();
    let (at_full_rate, at_the_limit) = thread::scope(|scope| {
        let _stop = SetOnDrop(&done);
        scope.spawn(|| {
            while !done.load(SeqCst) {
                while endpoint.accept().is_ok() {}
                thread::sleep(SECOND / 1_000);
            }
        });
        for _ in 0..2 {
            scope.spawn(|| cluster.inside(CLIENT, flood));
        }
        until("the flood runs", SOON, || {
            (opened.load(SeqCst) > 2_000).then_some(())
        });
        let at_full_rate = slowest_request();
        kept.store(limit + 1_024, SeqCst);
        cluster.await_problem_about("KHA4700", "connections are limited");
        let other_port = cluster.inside(CLIENT, || web_pod_at(VIP.into()));
        assert!(
            other_port.is_some(),
            "one port's clients keep another Service from answering"
        );
        (at_full_rate, slowest_request())
    });
    cluster.step(&format!(
        "the slowest API request took {quiet:.1?} before a flood of {opened:?} connections, {at_full_rate:.1?} during it, and \
         {at_the_limit:.1?} at the limit of {limit}"
    ));
    assert_eq!(cluster.holder(), holder);
    assert_eq!(metric("khactl_vip_acquisitions_total"), acquisitions);
    kubectl(cluster, "delete service mail --ignore-not-found");
    cluster.await_no_problem("KHA4700");
}

fn a_host_port_and_external_ips_are_reported(cluster: &Cluster) {
    cluster.allow_privileged_pods();
    cluster.create(&json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "host-port"},
        "spec": {"nodeName": "cp2", "terminationGracePeriodSeconds": 0, "containers": [{
            "name": "web", "image": BUSYBOX_IMAGE, "command": ["httpd", "-f"], "ports": [{"containerPort": 80, "hostPort": 80}],
        }]},
    }));
    cluster.create(&json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "external"},
        "spec": {"externalIPs": [VIP], "ports": [{"port": 8100}]},
    }));
    let reserved = json!([{"op": "replace", "path": "/spec/ports/0/port", "value": RESERVED}]);
    let patch = reserved.to_string();
    let refused = cluster.kubectl(&["patch", "service/external", "--type=json", "-p", &patch]);
    assert!(refused.stderr.contains("type LoadBalancer"), "{refused}");
    cluster.await_problem_about("KHA4701", "default/host-port");
    let is_named = || {
        let mut advisories = cluster.leaders_status()?.advisories.into_iter();
        Some(advisories.any(|it| it.code == "KHA4704" && it.subject == "default/external"))
    };
    until("KHA4704 names the Service", SOON, || {
        is_named()?.then_some(())
    });
    kubectl(
        cluster,
        "delete pod/host-port service/external --ignore-not-found",
    );
    cluster.await_no_problem("KHA4701");
    until("KHA4704 ends", SOON, || (!is_named()?).then_some(()));
    cluster.step("a host port and externalIPs were reported");
}

/// `half` has no Pods, and gets only one of its two ports.
fn dead_and_refused_ports_are_reported(cluster: &Cluster) {
    let ports = json!([{"name": "free", "port": 8003}, {"name": "reserved", "port": RESERVED}]);
    cluster.create(&json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "half"},
        "spec": {"type": "LoadBalancer", "ports": ports},
    }));
    let without_address = json!([{"ports": [{"port": 8003, "protocol": "TCP"}]}]);
    await_ingress(cluster, "half", &without_address);
    for (code, part) in [
        ("KHA4705", "port 8003"),
        ("KHA4706", "reserved for the namespace ingress"),
    ] {
        until(&format!("{code} names the Service"), LONG, || {
            let mut problems = cluster.leaders_status()?.problems.into_iter();
            problems.find(|it| {
                it.code == code && it.subject == "default/half" && it.text.contains(part)
            })
        });
    }
    kubectl(cluster, "delete service half --ignore-not-found");
    cluster.await_no_problem("KHA4705");
    cluster.await_no_problem("KHA4706");
    cluster.step("a dead port and a refused one were reported");
}

fn the_local_policy_uses_only_nodes_with_a_pod(cluster: &Cluster) {
    for (policy, nodes) in [("Local", 2), ("Cluster", 5)] {
        let patch = json!({"spec": {"externalTrafficPolicy": policy}});
        kubectl(cluster, &format!("patch service shop --patch={patch}"));
        until(
            &format!("{nodes} nodes are up with the policy {policy}"),
            SOON,
            || {
                let up =
                    cluster.host_metric(&cluster.holder(), "khactl_service_nodes_up{port=\"80\"}");
                up.filter(|count| *count == nodes)
            },
        );
        cluster.await_shop();
    }
    cluster.step("the health check node port selected the nodes");
}

fn no_connection_fails_at_a_node_loss(cluster: &Cluster) {
    let traffic = cluster.shop_traffic_at_node_loss("n2");
    cluster.step(&format!("n2 is lost: {traffic:.2?}"));
    // A request that the lost Pod had already accepted is not a new connection.
    assert!(traffic.failed <= 1, "{traffic:?}");
    let later = cluster.shop_traffic_during(|| {});
    assert_eq!(later.failed, 0, "{later:?}");
    let endpoints = kubectl(
        cluster,
        "get endpointslices --selector=kubernetes.io/service-name=shop -o=jsonpath={..ready}",
    );
    assert_eq!(
        endpoints, "true true",
        "Kubernetes had withdrawn the Pod, so the balancer was not tested"
    );
}

fn the_next_holder_serves_without_any_agent(cluster: &Cluster) {
    let holder = cluster.await_whole_lease(3);
    let traffic = cluster.shop_traffic_during(|| {
        cluster.restart_agent(&holder);
        cluster.await_ready(3);
        for host in MEMBERS {
            cluster.kill_agent(host);
        }
    });
    cluster.step(&format!(
        "khad restarted, and then stopped everywhere: {traffic:.2?}"
    ));
    assert_eq!(traffic.failed, 0, "{traffic:?}");
    let (holder, traffic) = cluster.shop_traffic_at_holder_loss();
    cluster.step(&format!(
        "{holder} is lost while no khad runs: {traffic:.2?}"
    ));
    for host in MEMBERS.into_iter().filter(|host| *host != holder) {
        cluster.start_agent(host);
    }
    cluster.host(&holder).start().expect("a boot");
    cluster.await_ready(3);
}

fn the_address_is_withdrawn_with_the_last_port(cluster: &Cluster) {
    cluster.write("cp1", SPEC, &spec(cluster, &[]));
    cluster
        .khactl("cp1", &["config", "apply", "--yes", "-f", SPEC])
        .ok();
    await_ingress(cluster, "shop", &Value::Null);
    until("the port is closed", SOON, || {
        let connected = cluster.inside(CLIENT, || {
            TcpStream::connect_timeout(&(VIP, 80).into(), SECOND)
        });
        connected
            .err()
            .filter(|error| error.kind() == ErrorKind::ConnectionRefused)
    });
}
