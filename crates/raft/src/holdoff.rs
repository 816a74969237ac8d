//! The election hold-off after startup.
//!
//! A voter promises its leader not to help elect another one for the length of a lease, except in a transfer or an early election.
//! openraft keeps that promise in memory only, so a restarted voter has forgotten it: for one
//! full lease after every start it neither grants a vote or pre-vote nor campaigns, nor takes
//! leadership over.

use std::time::Duration;

/// When this member may take part in elections again. Pure: the time since boot is an argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Holdoff {
    until: Duration,
}

impl Holdoff {
    /// A hold-off of one lease from `now`; none if this member is the only voter.
    ///
    /// A sole voter can have promised nothing to anyone but itself: no other member can lead
    /// without its vote, and its own leadership ended with the process.
    pub(crate) fn new(now: Duration, lease: Duration, sole_voter: bool) -> Self {
        let until = if sole_voter {
            now
        } else {
            now.saturating_add(lease)
        };
        Self { until }
    }

    /// The remaining time, or `None` once it has expired.
    pub(crate) fn remaining(self, now: Duration) -> Option<Duration> {
        self.until.checked_sub(now).filter(|left| !left.is_zero())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(1);
    const NOW: Duration = Duration::from_secs(100);

    #[test]
    fn a_started_voter_holds_off_for_exactly_one_lease() {
        let holdoff = Holdoff::new(NOW, LEASE, false);
        assert_eq!(holdoff.remaining(NOW), Some(LEASE));
        let just_before = NOW + Duration::from_nanos(999_999_999);
        assert_eq!(
            holdoff.remaining(just_before),
            Some(Duration::from_nanos(1))
        );
        assert_eq!(holdoff.remaining(NOW + LEASE), None);
        assert_eq!(holdoff.remaining(NOW + LEASE * 2), None);
    }

    #[test]
    fn a_sole_voter_does_not_hold_off() {
        assert_eq!(Holdoff::new(NOW, LEASE, true).remaining(NOW), None);
    }
}
