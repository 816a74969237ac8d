//! A new leader starts without the hosts' reports.

use std::time::Duration;

use crate::cluster::Cluster;
use crate::member::Member;
use crate::reports::LATE_MS;
use crate::time;

/// Hosts report every second, so a new leader has a report from every live host after this time.
pub const COLLECT_MS: u64 = 2_000;

/// Waits until every live host has had time to report to a new leader, or after a restart of its agent. A command's checks would
/// otherwise consider the host dead.
pub async fn wait_for_reports(cluster: &Cluster) {
    let until_ms = time::boot_ms() + LATE_MS.end - LATE_MS.start;
    let collected = || {
        let now_ms = time::boot_ms();
        let reports = cluster.reports_of_this_term(now_ms);
        let since_ms = reports.leading_since_ms();
        since_ms.is_none_or(|since_ms| now_ms >= since_ms + COLLECT_MS)
            && (now_ms >= until_ms || !reports.has_late_host(now_ms))
    };
    while cluster.raft.is_leader() && !collected() {
        time::pause(Duration::from_millis(100)).await;
    }
}

/// Delays a new leader's status until it is complete. It does not wait for a host that khavip finds silent too.
pub async fn await_first_reports(member: &Member) {
    let is_collecting = || {
        let (state, now_ms) = (member.cluster.state(), time::boot_ms());
        let silent = member.views.silent_hosts.borrow().clone();
        let hosts = state.hosts.values().map(|host| host.id);
        let live = hosts.filter(|id| *id != member.cluster.record.host_id && !silent.contains(id));
        member
            .cluster
            .reports_of_this_term(now_ms)
            .is_collecting(live, now_ms)
    };
    while is_collecting() {
        time::pause(Duration::from_millis(20)).await;
    }
}
