//! What `khactl preflight` finds between hosts: before they are a cluster, and in one.

use khactl_lab::VIP;
use khactl_tests::{Cluster, LONG, SPEC, SpecText};
use serde_json::Value;

/// An unused address in the hosts' network.
const UNUSED_ADDRESS: &str = "10.77.0.250";

/// Silently drops traffic to etcd's peer port.
const CLOSED: &str = "\
table inet closed {
  chain input {
    type filter hook input priority 0
    tcp dport 2380 drop
  }
}";
/// Drops the lease's datagrams.
const DROP_LEASE: &str = "\
table inet closed {
  chain input {
    type filter hook input priority 0
    udp dport 9443 drop
  }
}";
/// Silently drops large packets, like a switch port with a wrong MTU.
const DROP_LARGE: &str = "\
table inet closed {
  chain input {
    type filter hook input priority 0
    meta length > 1450 drop
  }
}";
const OPENED: [&str; 4] = ["delete", "table", "inet", "closed"];

#[test]
fn network_problems_are_found_before_and_after_a_cluster_forms() {
    let cluster = Cluster::boot("e2epreflight", 2);
    let spec = cluster.spec();
    cluster.write("cp1", SPEC, &spec.yaml());
    let peer = format!("--peer={}", cluster.host("cp2").address());
    let ask = ["preflight", "-f", SPEC, &peer];

    cluster.step("two hosts that reach each other");
    let found = Found::by(&cluster, &ask);
    assert_eq!(found.blocking, 0, "{found:?}");
    assert_eq!(found.codes("paths"), [""], "{found:?}");
    assert_eq!(found.codes("support"), ["KHA1173"], "{found:?}");
    let paths = found.text("paths");
    assert!(
        paths.contains("2379, 2380, 6443, 9443") && paths.contains("1500"),
        "{paths}"
    );
    let answers = |found: &Found| found.text("delay").contains("a majority responds within");
    assert!(answers(&found), "{found:?}");
    assert_eq!(found.codes("vip"), [""], "{found:?}");
    for check in [
        "kernel",
        "cgroups",
        "clock",
        "fsync",
        "names",
        "leftovers",
        "users",
    ] {
        assert!(!found.codes(check).is_empty(), "{check}: {found:?}");
    }

    cluster.step("somebody who has the VIP already");
    let vip = format!("{VIP}/24");
    let taken = |verb: &str| cluster.run("cp2", "ip", &["addr", verb, &vip, "dev", "eth0"]);
    taken("add").ok();
    let found = Found::by(&cluster, &ask);
    assert_eq!(found.codes("vip"), ["KHA1136"], "{found:?}");
    assert_eq!(found.blocking, 1, "{found:?}");
    let joins = Found::by(&cluster, &["preflight", "-f", SPEC, "--join"]);
    assert_eq!(joins.codes("vip"), [""; 0], "{joins:?}");
    cluster.init("cp1").refused_with("KHA1136");
    taken("del").ok();

    cluster.step("another machine with this host's own address");
    let own = format!("{}/24", cluster.host("cp1").address());
    let twin = |verb: &str| cluster.run("cp2", "ip", &["addr", verb, &own, "dev", "eth0"]);
    twin("add").ok();
    let found = Found::by(&cluster, &ask);
    assert_eq!(found.codes("address"), ["", "KHA1138"], "{found:?}");
    cluster.init("cp1").refused_with("KHA1138");
    twin("del").ok();

    cluster.step("a host that is not there");
    let absent = format!("--peer={UNUSED_ADDRESS}");
    let found = Found::by(&cluster, &["preflight", "-f", SPEC, &absent]);
    assert_eq!(found.codes("paths"), ["KHA1131"], "{found:?}");
    assert_eq!(found.blocking, 0, "{found:?}");
    assert!(!answers(&found), "{found:?}");

    cluster.step("a port that a firewall closes");
    cluster.run("cp2", "nft", &[CLOSED]).ok();
    let found = Found::by(&cluster, &ask);
    assert_eq!(found.codes("paths"), ["KHA1130"], "{found:?}");
    assert_eq!(found.blocking, 1, "{found:?}");
    cluster.run("cp2", "nft", &OPENED).ok();

    cluster.step("a firewall that lets no datagram through");
    cluster.run("cp2", "nft", &[DROP_LEASE]).ok();
    let found = Found::by(&cluster, &ask);
    assert_eq!(found.codes("paths"), ["KHA1137"], "{found:?}");
    assert_eq!(found.blocking, 0, "{found:?}");
    cluster.run("cp2", "nft", &OPENED).ok();

    cluster.step("a path that drops full-size packets");
    cluster.run("cp2", "nft", &[DROP_LARGE]).ok();
    let found = Found::by(&cluster, &ask);
    assert_eq!(found.codes("paths"), ["KHA1132"], "{found:?}");
    assert!(found.text("paths").contains("had 1450 bytes"), "{found:?}");
    cluster.run("cp2", "nft", &OPENED).ok();

    cluster.step("an invalid spec: the advice is printed once");
    cluster.write("cp1", SPEC, &spec.clone().vip("10.77.0.300").yaml());
    let printed = cluster.khactl("cp1", &["preflight", "-f", SPEC]);
    for part in ["10.77.0.300 is not an IP address", "Write it as"] {
        assert_eq!(printed.stdout.matches(part).count(), 1, "{printed}");
    }

    cluster.step("a bundle that is nowhere");
    let without = spec.clone().bundle("/opt/khactl/nowhere");
    cluster.write("cp1", SPEC, &without.yaml());
    let found = Found::by(&cluster, &ask);
    assert_eq!(found.codes("bundle"), ["KHA1106"], "{found:?}");
    assert_eq!(found.blocking, 1, "{found:?}");
    let found = Found::by(&cluster, &["preflight", "-f", SPEC, "--join"]);
    assert_eq!(found.codes("bundle"), ["KHA1112"], "{found:?}");
    assert_eq!(found.blocking, 0, "{found:?}");

    a_host_that_no_datagram_reaches_gets_no_vote_on_the_vip(&cluster, &spec);
    cluster.step("a cluster: each host tries its own paths");
    let found = Found::by(&cluster, &["preflight"]);
    assert_eq!(found.codes("paths"), [""], "{found:?}");
    assert!(found.text("paths").starts_with("all 2 paths"), "{found:?}");

    cluster.step("a network that carries less than the interfaces think");
    let mtu = |bytes: &str| cluster.run("cp2", "ip", &["link", "set", "eth0", "mtu", bytes]);
    mtu("1300").ok();
    let found = Found::by(&cluster, &["preflight"]);
    assert_eq!(found.codes("paths"), ["KHA1132"], "{found:?}");
    assert!(
        found.text("paths").starts_with("from cp1: cp2"),
        "{found:?}"
    );
    mtu("1500").ok();

    cluster.step("a member that is cut off");
    if let Err(error) = cluster.lab().cut_pair("cp1", "cp2") {
        panic!("{error}");
    }
    let found = Found::by(&cluster, &["preflight"]);
    assert_eq!(found.codes("paths"), ["KHA1131", "KHA1134"], "{found:?}");
}

/// If it became a voter, the first host would lose its majority and the VIP.
fn a_host_that_no_datagram_reaches_gets_no_vote_on_the_vip(cluster: &Cluster, spec: &SpecText) {
    cluster.step("a host joins behind a firewall that lets no datagram through");
    let printed = cluster.init_with("cp1", &spec.yaml()).ok();
    assert!(printed.contains("--kubernetes stable"), "{printed}");
    let token = cluster.token("cp1", &["--uses", "1"]);
    cluster.run("cp2", "nft", &[DROP_LEASE]).ok();
    let arguments = ["join", &cluster.endpoint("cp1"), "--token", &token];
    let join = cluster.start("cp2", "khactl", &arguments);
    let reported = join.shows(LONG, |line| line.contains("9443/udp must be open"));
    assert!(reported, "{:?}", join.lines());
    assert_eq!(cluster.holders(), ["cp1"]);
    cluster.step("the firewall is opened");
    cluster.run("cp2", "nft", &OPENED).ok();
    join.wait(LONG).ok();
    cluster.await_ready(2);
}

/// What `khactl preflight` printed on cp1.
#[derive(Debug)]
struct Found {
    findings: Vec<Value>,
    blocking: u64,
}

impl Found {
    #[track_caller]
    fn by(cluster: &Cluster, arguments: &[&str]) -> Self {
        let outcome = cluster.khactl("cp1", arguments);
        let Ok(printed) = serde_json::from_str::<Value>(&outcome.stdout) else {
            panic!("no findings: {outcome}");
        };
        let blocking = printed["blocking"].as_u64().unwrap_or_default();
        assert_eq!(outcome.code, Some(i32::from(blocking > 0)), "{outcome}");
        Self {
            findings: printed["findings"].as_array().cloned().unwrap_or_default(),
            blocking,
        }
    }

    /// The codes of a check's findings; an empty string for a finding that passed.
    fn codes(&self, check: &str) -> Vec<&str> {
        let of_check = self.findings.iter().filter(|found| found["check"] == check);
        of_check
            .map(|found| found["code"].as_str().unwrap_or_default())
            .collect()
    }

    fn text(&self, check: &str) -> &str {
        let found = self.findings.iter().find(|found| found["check"] == check);
        found
            .and_then(|found| found["finding"].as_str())
            .unwrap_or_default()
    }
}
