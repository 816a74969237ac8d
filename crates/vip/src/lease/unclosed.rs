//! Tracks a gate that failed to close: until when it may pass packets, and when to retry. Until then the host must not release (P9, K2)
//! or respond. Its own acceptor already considers the lease free, and could form a majority for another host together with an acceptor
//! that never saw the lease.

use khactl_lease::T_MAX;

/// Between two tries: the kernel's answer takes some microseconds, and the thread has other work.
pub(super) const CLOSE_RETRY: u64 = 1_000_000;

/// The kernel's deadline for a gate that may still be open. Times are nanoseconds of `CLOCK_BOOTTIME`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Unclosed {
    until: u64,
    next: u64,
}

impl Unclosed {
    /// At startup, a predecessor's gate may stay open for up to `T_MAX`.
    pub(super) fn inherited(now: u64) -> Self {
        Self {
            until: now.saturating_add(T_MAX),
            next: now,
        }
    }

    /// Records a close attempt. After a failure, the gate may be open until `open_until`.
    pub(super) fn tried(&mut self, closed: bool, open_until: u64, now: u64) {
        if closed {
            *self = Self::default();
        } else {
            self.until = self.until.max(open_until);
            self.next = now.saturating_add(CLOSE_RETRY);
        }
    }

    /// A successful open replaces the old deadline.
    pub(super) fn opened(&mut self) {
        *self = Self::default();
    }

    /// Whether the gate may be open although it should be closed.
    pub(super) fn is_pending(&self, now: u64) -> bool {
        now < self.until
    }

    /// When to try again; never once the deadline has passed, or if it is closed.
    pub(super) fn next(&self) -> u64 {
        if self.next < self.until {
            self.next
        } else {
            u64::MAX
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_tried_again_until_it_is_closed_or_its_deadline_has_passed() {
        let mut unclosed = Unclosed::default();
        assert_eq!(unclosed.next(), u64::MAX);
        unclosed.tried(false, 5_500_000, 1_000_000);
        let mut tried = Vec::new();
        while unclosed.next() < u64::MAX {
            tried.push(unclosed.next());
            unclosed.tried(false, 0, unclosed.next());
        }
        assert_eq!(tried, [2_000_000, 3_000_000, 4_000_000, 5_000_000]);
        assert!(unclosed.is_pending(5_499_999) && !unclosed.is_pending(5_500_000));
        unclosed.tried(false, 9_000_000, 6_000_000);
        assert_eq!(unclosed.next(), 7_000_000);
        unclosed.tried(true, 0, 7_000_000);
        assert_eq!(unclosed.next(), u64::MAX);
    }

    #[test]
    fn a_predecessors_gate_counts_as_open_for_t_max() {
        let mut unclosed = Unclosed::inherited(50);
        assert_eq!(unclosed.next(), 50);
        unclosed.tried(false, 0, 50);
        assert_eq!(unclosed.next(), 50 + CLOSE_RETRY);
        unclosed.tried(false, 0, 50 + T_MAX);
        assert_eq!(unclosed.next(), u64::MAX);
    }
}
