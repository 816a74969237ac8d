//! While hosts die, nothing that the API acknowledged is lost, and no write waits for a lost host.

use std::time::Duration;

use khactl_tests::availability::{Client, Load};
use khactl_tests::{Availability, Cluster, MayFail, Random, SOON, Writer, by_tier, until};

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

/// Each writer keeps its connection and waits for every answer, so each has a write in flight at any election. One host stays off.
pub(crate) fn writes_to_a_lost_etcd_leader_are_ended_and_no_others(cluster: &Cluster) {
    const WAITING: Load = Load {
        reconnecting: 0,
        keeping: 6,
        watches: 1,
        every: Duration::from_millis(50),
    };
    /// etcd ends a lost write after 7 s. An election takes 1 to 2 s, or twice that after a split vote.
    const BEFORE_ETCDS_TIMEOUT: Duration = Duration::from_secs(6);
    let leader = || {
        until("exactly one etcd member leads", SOON, || {
            let mut members = cluster.leaders_status()?.etcd;
            members.retain(|member| member.health.as_ref().is_some_and(|it| it.is_leader));
            (members.len() == 1).then(|| members.remove(0).host)
        })
    };

    let (former, mut others) = (leader(), cluster.names());
    others.retain(|host| *host != former);
    let lost = &others[0];
    let closings = || {
        let events = cluster.khactl(&former, &["events", "--limit=0"]).stdout;
        events.matches("end-lost-writes").count()
    };
    let before = closings();
    cluster.step(&format!("etcd's leadership is transferred to {lost}"));
    let clients = Availability::start_with(cluster, WAITING);
    cluster.khactl(lost, &["etcd", "move-leader", lost]).ok();
    until("the status has the new leader", SOON, || {
        (leader() == *lost).then_some(())
    });
    clients.assert("the transfer", MayFail::AT_MOVES);
    assert_eq!(closings(), before, "a transfer has closed connections");

    cluster.step(&format!("{lost}, which leads etcd, loses its power"));
    let clients = Availability::start_with(cluster, WAITING);
    cluster.host(lost).kill().expect("a power cut");
    let summary = clients.finish();
    cluster.step(&format!("waiting writers: {summary}"));
    let may_fail = MayFail::outage(BEFORE_ETCDS_TIMEOUT);
    assert_eq!(summary.violations(may_fail), [""; 0]);
    assert_eq!(summary.rows[&Client::Watch].relists, 0);
    until("an event records the action", SOON, || {
        (closings() > before).then_some(())
    });
}
