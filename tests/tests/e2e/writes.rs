//! While hosts die, nothing that the API acknowledged is lost, and no write waits for a lost host.

use std::thread;
use std::time::Duration;

use khactl_lab::Signal;
use khactl_model::event::History;
use khactl_tests::availability::{Client, Load};
use khactl_tests::{Availability, Cluster, MayFail, Random, SOON, Writer, by_tier, now_ms, until};

const HOSTS: usize = 3;
/// Writes that must be acknowledged after each event before the next one.
const WRITES: usize = 20;

pub(crate) fn no_acknowledged_write_is_lost_over_random_host_kills(cluster: &Cluster) {
    let kills = by_tier(1, 5, 20);
    let mut random = Random::seeded();
    let names = cluster.names();
    let writer = Writer::start(cluster);
    writer.await_writes(WRITES);
    let availability = Availability::start(cluster);
    for number in 1..=kills {
        let host = random.choose(&names);
        cluster.step(&format!("kill {number} of {kills}: {host}"));
        let lab_host = cluster.host(host);
        if let Err(error) = lab_host.kill() {
            panic!("{error}");
        }
        writer.await_writes(WRITES);
        assert_ne!(&cluster.holder(), host, "a dead host holds the VIP");
        cluster.await_silent(host);
        if let Err(error) = lab_host.start() {
            panic!("{error}");
        }
        cluster.await_ready(HOSTS);
        writer.await_writes(WRITES);
    }
    availability.assert("the kills", MayFail::AT_FAILOVER);
    let (acknowledged, lost) = writer.verify(cluster);
    cluster.step(&format!("{acknowledged} writes were acknowledged"));
    assert!(acknowledged >= (2 * kills + 1) * WRITES);
    assert_eq!(lost, Vec::<String>::new(), "acknowledged and lost");
}

/// Each writer keeps its connection and waits for every answer, so each has a write in flight at any election.
const WAITING: Load = Load {
    reconnecting: 0,
    keeping: 6,
    watches: 1,
    every: Duration::from_millis(50),
};
/// etcd ends a lost write after 7 s. Its own election takes 1 to 2 s, or twice that after a split vote.
const BEFORE_ETCDS_TIMEOUT: Duration = Duration::from_secs(6);

fn etcd_leader(cluster: &Cluster) -> String {
    until("exactly one etcd member leads", SOON, || {
        let mut members = cluster.leaders_status()?.etcd;
        members.retain(|member| member.health.as_ref().is_some_and(|it| it.is_leader));
        (members.len() == 1).then(|| members.remove(0).host)
    })
}

/// How often the events of the members that `host` reaches contain the text.
fn count_events(cluster: &Cluster, host: &str, text: &str) -> usize {
    let events = cluster.khactl(host, &["events", "--limit=0"]).stdout;
    events.matches(text).count()
}

/// One host stays off.
pub(crate) fn writes_to_a_lost_etcd_leader_are_ended_and_no_others(cluster: &Cluster) {
    let leader = || etcd_leader(cluster);
    let (former, mut others) = (leader(), cluster.names());
    others.retain(|host| *host != former);
    let lost = &others[0];
    let closings = || count_events(cluster, &former, "end-lost-writes");
    let before = closings();
    cluster.step(&format!("etcd's leadership is transferred to {lost}"));
    let clients = Availability::start_with(cluster, WAITING);
    cluster.khactl(lost, &["etcd", "move-leader", lost]).ok();
    until("the status has the new leader", SOON, || {
        (leader() == *lost).then_some(())
    });
    clients.assert("the transfer", MayFail::AT_MOVES);
    assert_eq!(closings(), before, "a transfer has closed connections");

    cluster.step(&format!(
        "{lost}, which leads etcd and the agents, loses its power"
    ));
    cluster.khactl(lost, &["leader", "transfer", lost]).ok();
    let (relists, cut_ms) = (cluster.api_server_relists(&former), now_ms());
    waiting_writers_outlast(cluster, || cluster.host(lost).kill().expect("a power cut"));
    assert_eq!(cluster.api_server_relists(&former), relists);
    until("events record the actions", SOON, || {
        let listed = cluster.khactl(&former, &["events", "--limit=0"]).stdout;
        let events = serde_json::from_str::<History>(&listed).ok()?.events;
        let has = |text: &str| {
            events
                .iter()
                .any(|it| it.at_ms >= cut_ms && it.message.contains(text))
        };
        [
            "API server to etcd",
            "early election for etcd",
            "early election for the agents",
        ]
        .into_iter()
        .all(has)
        .then_some(())
    });
}

#[track_caller]
fn waiting_writers_outlast(cluster: &Cluster, fault: impl FnOnce()) {
    let clients = Availability::start_with(cluster, WAITING);
    fault();
    let summary = clients.finish();
    cluster.step(&format!("waiting writers: {summary}"));
    let may_fail = MayFail::outage(BEFORE_ETCDS_TIMEOUT);
    assert_eq!(summary.violations(may_fail), [""; 0]);
    assert_eq!(summary.rows[&Client::Watch].relists, 0);
}

#[test]
fn long_an_early_election_needs_both_signs_and_a_needless_one_loses_nothing() {
    /// Longer than three heartbeats, and shorter than etcd's own timeout.
    const STALL: Duration = Duration::from_millis(700);
    let cluster = &Cluster::up("e2eelect", HOSTS);
    let writer = Writer::start(cluster);
    let elections = || count_events(cluster, "cp1", "early election for etcd");
    let stall = |host: &str| {
        cluster.host(host).signal("etcd", Signal::STOP);
        thread::sleep(STALL);
        cluster.host(host).signal("etcd", Signal::CONT);
    };
    let with_blocked_probes = |host: &str, fault: &dyn Fn()| {
        let chain = "add chain ip test input { type filter hook input priority 0; }";
        let rule = "add rule ip test input tcp dport { 2380, 9443 } tcp flags syn drop";
        cluster.sh(host, &format!("nft 'add table ip test; {chain}; {rule}'"));
        waiting_writers_outlast(cluster, fault);
        cluster.sh(host, "nft delete table ip test");
    };

    let leader = etcd_leader(cluster);
    cluster.step("one sign alone starts no election");
    waiting_writers_outlast(cluster, || stall(&leader));
    with_blocked_probes(&leader, &|| thread::sleep(STALL));
    assert_eq!(elections(), 0);

    cluster.step("both signs are wrong, during a backup");
    let leader = etcd_leader(cluster);
    cluster
        .khactl(
            "cp1",
            &["backup", "keygen", "--out", "/etc/khactl/backup.key"],
        )
        .ok();
    let recipient = cluster.sh("cp1", "grep -o -m1 'age1[a-z0-9]*' /etc/khactl/backup.key");
    let backups = format!(
        "  backup: {{recipients: [{}], targets: {{hosts: {{directory: /var/lib/khactl/backups, allHosts: true}}}}}}\n",
        recipient.trim()
    );
    cluster.apply_with(&backups);
    with_blocked_probes(&leader, &|| {
        let backup = cluster.start("cp1", "khactl", &["backup", "create"]);
        stall(&leader);
        backup.wait(SOON).ok();
    });
    assert_eq!(elections(), 1);

    cluster.step("the switch leaves the election to etcd");
    cluster.apply_with(&format!("{backups}  failover: {{earlyElection: false}}\n"));
    let leader = etcd_leader(cluster);
    with_blocked_probes(&leader, &|| stall(&leader));
    assert_eq!(elections(), 1);

    cluster.step("lost writes are also ended when only etcd crashes");
    let leader = etcd_leader(cluster);
    waiting_writers_outlast(cluster, || {
        assert_eq!(cluster.host(&leader).signal("etcd", Signal::KILL), 1);
    });
    assert_eq!(writer.verify(cluster).1, [""; 0], "acknowledged and lost");
}
