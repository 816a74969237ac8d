//! A cluster whose hosts run firewalld with only the packaged service added, through the loss of the VIP's holder.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};

use khactl_lab::{VIP, VIP6};
use khactl_tests::{
    Availability, Cluster, MayFail, Running, SOON, Writer, fetched, repository, until,
};

/// Starts firewalld or `firewall-cmd` on a host.
fn start(cluster: &Cluster, host: &str, command: &[&str]) -> Running {
    let script = repository().join("tests/tests/e2e/firewalld.sh");
    let tool = fetched("scripts/fetch/tool", "firewalld");
    let mut arguments = vec![
        "--mount",
        script.to_str().unwrap(),
        tool.to_str().unwrap(),
        "/opt/khactl/firewalld",
    ];
    arguments.extend(command);
    cluster.start(host, "unshare", &arguments)
}

fn start_firewalld(cluster: &Cluster, host: &str) -> Running {
    let mut daemon = start(cluster, host, &["firewalld"]);
    until("firewalld runs", SOON, || {
        let state = start(cluster, host, &["firewall-cmd", "--state"]).wait(SOON);
        (state.is_ok() || daemon.has_exited()).then_some(())
    });
    assert!(!daemon.has_exited(), "{}", daemon.wait(SOON));
    daemon
}

/// Starts firewalld, checks that it rejects the agent's port, and allows the service.
fn protect(cluster: &Cluster, host: &str) -> Running {
    let daemon = start_firewalld(cluster, host);
    let agent = SocketAddr::from((cluster.host(host).address(), 9443));
    let rejected = cluster.inside("client", || TcpStream::connect_timeout(&agent, SOON));
    assert_eq!(rejected.unwrap_err().kind(), ErrorKind::HostUnreachable);
    for command in [
        &["firewall-cmd", "--permanent", "--add-service=khactl"][..],
        &["firewall-cmd", "--reload"][..],
    ] {
        start(cluster, host, command).wait(SOON).ok();
    }
    daemon
}

/// Cuts the holder's power, waits until its idle clients are reset, and returns its name.
fn lose_holder(cluster: &Cluster) -> String {
    let holder = cluster.await_whole_lease(3);
    let addresses = [
        SocketAddr::from((VIP, 6443)),
        SocketAddr::from((VIP6, 6443)),
    ];
    let clients = cluster.idle_clients(&addresses, 10);
    cluster.step(&format!("{holder} holds the VIP and loses power"));
    cluster.lab().kill(&holder).unwrap();
    clients.await_reset();
    holder
}

#[test]
fn long_a_cluster_behind_firewalld_fails_over_and_resets_connections() {
    let cluster = Cluster::boot("e2efirewall", 3);
    let _daemons = ["cp1", "cp2", "cp3"].map(|host| protect(&cluster, host));
    cluster.form(&cluster.spec().vip(&format!("{VIP}/24, '{VIP6}/64'")));
    let availability = Availability::start(&cluster);
    let writer = Writer::start(&cluster);

    cluster.step("a reload keeps the cluster reachable");
    for host in cluster.names() {
        start(&cluster, &host, &["firewall-cmd", "--reload"])
            .wait(SOON)
            .ok();
    }
    cluster.await_ready(3);
    writer.await_writes(5);
    let lost = lose_holder(&cluster);
    writer.await_writes(5);
    cluster.await_silent(&lost);
    cluster.lab().start(&lost).unwrap();
    let _restarted = protect(&cluster, &lost);
    cluster.await_ready(3);
    availability.assert("a reload and a failover", MayFail::AT_FAILOVER);
    assert_eq!(writer.verify(&cluster).1, [""; 0]);

    cluster.step("the client runs firewalld too, with the documented setting");
    let _client = start_firewalld(&cluster, "client");
    cluster.sh(
        "client",
        "sysctl -w net.netfilter.nf_conntrack_tcp_be_liberal=1",
    );
    lose_holder(&cluster);
}
