//! The hosts whose API server fails its readiness probe, or that are shutting down. Each host reports this to the leader, which
//! distributes the set in its responses, so that an operator-defined probe affects every balancer.
//!
//! An entry only stops new connections: it closes none, and the balancers keep their own health checks. Entries expire unless
//! refreshed, so that a dead or partitioned khad keeps no host out of service. They are never removed earlier, because a new leader
//! does not have all reports yet.

use khactl_plan::REPORT_FRESH_MS;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Maps each host ID to the boot time of its last refresh.
#[derive(Debug, Default)]
pub struct Unready(Mutex<BTreeMap<u64, u64>>);

impl Unready {
    /// Records the leader's set, which is current as of boot time `now_ms` or later. Returns whether it adds a host.
    pub fn learn(&self, hosts: BTreeSet<u64>, now_ms: u64) -> bool {
        let mut entries = self.entries();
        entries.retain(|_, at_ms| is_fresh(*at_ms, now_ms));
        let added = hosts.iter().any(|id| !entries.contains_key(id));
        entries.extend(hosts.into_iter().map(|id| (id, now_ms)));
        added
    }

    /// The IDs of the hosts whose entry has not expired.
    pub fn hosts(&self, now_ms: u64) -> BTreeSet<u64> {
        self.entries()
            .iter()
            .filter(|(_, at_ms)| is_fresh(**at_ms, now_ms))
            .map(|(id, _)| *id)
            .collect()
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<u64, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_fresh(at_ms: u64, now_ms: u64) -> bool {
    now_ms.saturating_sub(at_ms) <= REPORT_FRESH_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_stays_unready_until_its_entry_expires() {
        let unready = Unready::default();
        let two = || BTreeSet::from([2]);
        assert!(!unready.learn(BTreeSet::new(), 1_000));
        assert!(unready.learn(two(), 2_000));
        assert!(!unready.learn(two(), 3_000));
        // A new leader has no report from that host yet.
        assert!(!unready.learn(BTreeSet::new(), 3_500));
        assert_eq!(unready.hosts(3_500), two());
        assert!(!unready.learn(two(), 4_000));
        assert_eq!(unready.hosts(4_000 + REPORT_FRESH_MS), two());
        let forgotten_ms = 4_001 + REPORT_FRESH_MS;
        assert_eq!(unready.hosts(forgotten_ms), BTreeSet::new());
        assert!(unready.learn(BTreeSet::from([1, 2]), forgotten_ms));
        assert_eq!(unready.hosts(forgotten_ms), BTreeSet::from([1, 2]));
    }
}
