//! Delays a requested handover while clients are being reset, so that the resets leave through an open gate. The host keeps holding and
//! renewing meanwhile, and P9 starts afterwards, so the delay affects only the length of the outage.

/// The longest wait, in nanoseconds. A reset takes tens of microseconds, so this covers about 100 clients and leaves enough of a move's
/// 10 ms for the handover itself.
const RESET_TIMEOUT: u64 = 3_000_000;

/// The handover to perform after the wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PendingHandover {
    /// `None` selects the default successor.
    pub(super) successor: Option<u64>,
    /// The thread exits after the handover.
    pub(super) end: bool,
}

/// At most one handover is pending. Times are nanoseconds of `CLOCK_BOOTTIME`.
#[derive(Debug, Default)]
pub(super) struct HandoverDelay {
    pending: Option<PendingHandover>,
    until: u64,
}

impl HandoverDelay {
    /// Merges a request into the pending one. The first sets the deadline, and the latest named successor wins.
    pub(super) fn request(&mut self, pending: PendingHandover, now: u64) {
        self.pending = match self.pending {
            None => {
                self.until = now.saturating_add(RESET_TIMEOUT);
                Some(pending)
            }
            Some(before) => Some(PendingHandover {
                successor: pending.successor.or(before.successor),
                end: pending.end || before.end,
            }),
        };
    }

    /// Takes the handover if it is due. Only a holder waits for clients.
    pub(super) fn due(
        &mut self,
        holding: bool,
        resetting_clients: bool,
        now: u64,
    ) -> Option<PendingHandover> {
        if holding && resetting_clients && now < self.until {
            return None;
        }
        self.pending.take()
    }

    /// The next wakeup time; `u64::MAX` if nothing is pending.
    pub(super) fn next(&self) -> u64 {
        self.pending.map_or(u64::MAX, |_| self.until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TO_TWO: PendingHandover = PendingHandover {
        successor: Some(2),
        end: false,
    };

    #[test]
    fn a_handover_waits_for_the_client_reset_until_the_timeout() {
        let mut handover_delay = HandoverDelay::default();
        assert_eq!(handover_delay.next(), u64::MAX);
        assert_eq!(handover_delay.due(true, true, 5), None);
        handover_delay.request(TO_TWO, 5);
        assert_eq!(handover_delay.next(), 5 + RESET_TIMEOUT);
        assert_eq!(handover_delay.due(true, true, 4 + RESET_TIMEOUT), None);
        assert_eq!(
            handover_delay.due(true, true, 5 + RESET_TIMEOUT),
            Some(TO_TWO)
        );
        assert_eq!(handover_delay.next(), u64::MAX);
        handover_delay.request(TO_TWO, 6 + RESET_TIMEOUT);
        assert_eq!(handover_delay.due(true, true, 6 + RESET_TIMEOUT), None);
        assert_eq!(
            handover_delay.due(true, false, 7 + RESET_TIMEOUT),
            Some(TO_TWO)
        );
        assert_eq!(
            handover_delay.due(true, false, 8 + RESET_TIMEOUT),
            None,
            "once"
        );
    }

    #[test]
    fn a_handover_is_immediate_on_a_non_holder_or_without_a_client_reset() {
        let mut handover_delay = HandoverDelay::default();
        handover_delay.request(TO_TWO, 0);
        assert_eq!(handover_delay.due(false, true, 0), Some(TO_TWO));
        handover_delay.request(TO_TWO, 0);
        assert_eq!(handover_delay.due(true, false, 0), Some(TO_TWO));
    }

    #[test]
    fn a_shutdown_during_the_wait_keeps_the_successor_and_the_deadline() {
        let mut handover_delay = HandoverDelay::default();
        handover_delay.request(TO_TWO, 0);
        let end = PendingHandover {
            successor: None,
            end: true,
        };
        handover_delay.request(end, 1_000);
        assert_eq!(handover_delay.next(), RESET_TIMEOUT);
        let both = PendingHandover {
            successor: Some(2),
            end: true,
        };
        assert_eq!(handover_delay.due(true, true, RESET_TIMEOUT), Some(both));
    }
}
