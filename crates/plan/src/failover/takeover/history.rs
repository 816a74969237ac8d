//! The observations of one Lease. Times are from the observer's clock, when each response arrived.

use khactl_model::leader_lease::LeaderLease;

/// The latest state of a Lease, and when it last changed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaseHistory {
    newest: Option<LeaderLease>,
    held_since_ms: u64,
    unchanged_since_ms: u64,
}

impl LeaseHistory {
    /// Records a response that arrived at `now_ms`.
    pub fn note(&mut self, lease: LeaderLease, now_ms: u64) {
        let before = self.newest.as_ref();
        if before.is_none_or(|before| before.holder != lease.holder) {
            self.held_since_ms = now_ms;
        }
        if before != Some(&lease) {
            self.unchanged_since_ms = now_ms;
        }
        self.newest = Some(lease);
    }

    pub fn newest(&self) -> Option<&LeaderLease> {
        self.newest.as_ref()
    }

    /// When the current holder was first seen. It acquired the Lease no later than that.
    pub fn held_since_ms(&self) -> u64 {
        self.held_since_ms
    }

    /// Since when all reads have returned the same Lease, which proves that there was no write in between.
    pub fn unchanged_since_ms(&self) -> u64 {
        self.unchanged_since_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(version: &str, holder: &str) -> LeaderLease {
        LeaderLease {
            resource_version: version.to_owned(),
            holder: holder.to_owned(),
            ..LeaderLease::default()
        }
    }

    #[test]
    fn a_renewal_resets_unchanged_since_but_not_held_since() {
        let mut history = LeaseHistory::default();
        history.note(lease("1", "a_1"), 10);
        history.note(lease("1", "a_1"), 20);
        assert_eq!(history.unchanged_since_ms(), 10);
        history.note(lease("2", "a_1"), 30);
        assert_eq!(history.held_since_ms(), 10);
        assert_eq!(history.unchanged_since_ms(), 30);
        history.note(lease("3", "b_1"), 40);
        assert_eq!(history.held_since_ms(), 40);
    }
}
