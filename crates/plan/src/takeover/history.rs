//! The observations of one Lease. Times are from the observer's clock, when each response arrived.

use khactl_model::leader_lease::LeaderLease;

/// The latest state of a Lease, and when it last changed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sightings {
    newest: Option<LeaderLease>,
    held_since_ms: u64,
    unchanged_since_ms: u64,
}

impl Sightings {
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
        let mut sightings = Sightings::default();
        sightings.note(lease("1", "a_1"), 10);
        sightings.note(lease("1", "a_1"), 20);
        assert_eq!(sightings.unchanged_since_ms(), 10);
        sightings.note(lease("2", "a_1"), 30);
        assert_eq!(sightings.held_since_ms(), 10);
        assert_eq!(sightings.unchanged_since_ms(), 30);
        sightings.note(lease("3", "b_1"), 40);
        assert_eq!(sightings.held_since_ms(), 40);
    }
}
