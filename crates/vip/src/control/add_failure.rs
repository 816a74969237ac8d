//! Remembers that the kernel rejected a VIP address. Otherwise the lease would stay on a host that clients cannot reach. Does no I/O.

use std::time::Duration;

/// How long the host stays unfit after a failure. Each retry costs clients two handovers, and the cause, such as a sysctl or a missing
/// capability, needs an operator to fix it.
const RETRY_DELAY: Duration = Duration::from_mins(5);

#[derive(Debug, Default)]
pub(super) struct AddFailure {
    reason: String,
    until: Duration,
}

impl AddFailure {
    /// Records the result of the latest add. The holder re-adds the addresses periodically.
    pub(super) fn tried(&mut self, failed: Option<String>, now: Duration) {
        self.until = match failed {
            Some(reason) => {
                self.reason = reason;
                now + RETRY_DELAY
            }
            None => Duration::ZERO,
        };
    }

    /// The failure message, while it keeps this host from serving.
    pub(super) fn blocker(&self, now: Duration) -> Option<&str> {
        (now < self.until).then_some(&self.reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_add_blocks_the_host_until_the_delay_passes_or_an_add_succeeds() {
        let mut add_failure = AddFailure::default();
        let at = Duration::from_secs;
        assert_eq!(add_failure.blocker(at(1)), None);
        add_failure.tried(Some("why".to_owned()), at(60));
        assert_eq!(add_failure.blocker(at(359)), Some("why"));
        assert_eq!(add_failure.blocker(at(360)), None);
        add_failure.tried(Some("why".to_owned()), at(400));
        add_failure.tried(None, at(401));
        assert_eq!(add_failure.blocker(at(401)), None);
    }
}
