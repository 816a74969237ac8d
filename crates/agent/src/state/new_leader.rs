//! A new leader starts without the hosts' reports.

use std::time::Duration;

use crate::state::node::Node;
use crate::time;

/// Hosts report every second, so a new leader has a report from every live host after this time.
pub(crate) const COLLECT_MS: u64 = 2_000;

/// Waits until every live host has had time to report to a new leader, which would otherwise consider them dead.
pub(crate) async fn heard_from_hosts(node: &Node) {
    let collected = || {
        let term = {
            let status = node.raft.status();
            let status = status.borrow();
            status.is_leader.then_some(status.term)
        };
        let now_ms = time::boot_ms();
        let mut reports = node.reports();
        // The leader loop may not have recorded the new term yet.
        reports.lead(term, now_ms);
        let since_ms = reports.leading_since_ms();
        since_ms.is_none_or(|since_ms| now_ms >= since_ms + COLLECT_MS)
    };
    while node.raft.is_leader() && !collected() {
        time::pause(Duration::from_millis(100)).await;
    }
}
