//! Decides whether failed checks are specific to one backend or have a shared cause. Pure.
//!
//! With a shared cause (no etcd leader, a wrong path in the spec), backends fail one after another and recover one after another.
//! Clients that were reset in between would have no better backend.
//!
//! ```text
//! this backend: fail ── fail: unhealthy ──────────────────▶ connections reset
//! another one: healthy ─────────────────── checked ─ pass ─┘
//! ```

use std::time::Duration;

/// The time that a backend gets to finish its requests after it first reports shutting down. An API server keeps serving briefly, then
/// sends its clients away and waits for in-flight requests. Longer requests, such as watches, would delay its exit.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);

/// The time for which a busy backend may stay unhealthy and keep its connections. Resetting them would fail requests that are about to
/// succeed, and pass the load on to the next backend.
const BUSY_GRACE: Duration = Duration::from_secs(3);

/// What a failed check says about the backend's open connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failure {
    /// It refused, or answered with an error.
    Broken,
    /// It did not answer in time.
    Silent,
    /// It did not answer in time, but served a client meanwhile, or is receiving the clients of a draining backend.
    Busy,
    /// It finishes in-flight requests and accepts no new ones.
    ShuttingDown,
    /// It is a node that answers, and wants no new connections.
    Declined,
}

/// The timestamps of one backend's check results, on CLOCK_MONOTONIC.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CheckHistory {
    /// When the health state last changed.
    changed_at: Duration,
    /// When the last successful check was sent.
    last_pass: Duration,
    /// When the last failed check was sent.
    last_failure: Duration,
    /// When it first reported shutting down. It soon stops accepting connections, but finishes the open ones.
    shutdown: Option<Duration>,
    /// How the last failed check failed.
    failure: Option<Failure>,
}

impl CheckHistory {
    /// Records the result of a check sent at `sent_at`, and whether it changed the health state.
    pub(crate) fn note(&mut self, sent_at: Duration, passed: bool, changed: bool, now: Duration) {
        let last = if passed {
            &mut self.last_pass
        } else {
            &mut self.last_failure
        };
        *last = sent_at.max(*last);
        if changed {
            self.changed_at = now;
        }
        if passed {
            self.shutdown = None;
        }
    }

    /// Records how a check failed.
    pub(crate) fn note_failure(&mut self, kind: Failure, now: Duration) {
        self.failure = Some(kind);
        if kind == Failure::ShuttingDown {
            self.shutdown.get_or_insert(now);
        }
    }

    /// Whether `healthy` proves that this unhealthy backend fails alone: it was healthy at this backend's last failure, and passed a
    /// check sent after this backend became unhealthy. Always false during a grace period.
    pub(crate) fn fails_alone(&self, healthy: &Self, now: Duration) -> bool {
        let in_grace = self
            .shutdown
            .is_some_and(|since| now < since + SHUTDOWN_GRACE)
            || (self.failure == Some(Failure::Busy) && now < self.changed_at + BUSY_GRACE)
            || self.failure == Some(Failure::Declined);
        !in_grace && healthy.changed_at <= self.last_failure && healthy.last_pass >= self.changed_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// A backend that passed a check at 0, followed by these results: (sent, received, passed, state changed).
    fn record(answers: &[(u64, u64, bool, bool)]) -> CheckHistory {
        let mut record = CheckHistory::default();
        record.note(ms(0), true, true, ms(1));
        for &(sent_at, now, passed, changed) in answers {
            record.note(ms(sent_at), passed, changed, ms(now));
        }
        record
    }

    #[test]
    fn a_hung_backend_fails_alone_once_another_passes_later() {
        let hangs = record(&[(500, 1_000, false, false), (750, 1_250, false, true)]);
        assert!(!hangs.fails_alone(&record(&[(1_000, 1_001, true, false)]), ms(9_000)));
        assert!(hangs.fails_alone(&record(&[(1_251, 1_252, true, false)]), ms(9_000)));
    }

    #[test]
    fn a_stopping_backend_gets_a_grace_period() {
        let mut shutdown = record(&[(500, 501, false, false), (1_000, 1_001, false, true)]);
        shutdown.note_failure(Failure::ShuttingDown, ms(501));
        shutdown.note_failure(Failure::ShuttingDown, ms(1_001));
        let healthy = record(&[(1_500, 1_501, true, false)]);
        for (now, expected) in [(3_500, false), (3_501, true)] {
            assert_eq!(shutdown.fails_alone(&healthy, ms(now)), expected);
        }
    }

    #[test]
    fn a_busy_backend_keeps_its_connections_until_it_is_silent_or_the_grace_period_ends() {
        let mut busy = record(&[(500, 1_000, false, false), (750, 1_250, false, true)]);
        busy.note_failure(Failure::Busy, ms(1_250));
        let healthy = record(&[(1_251, 1_252, true, false)]);
        for (now, expected) in [(4_249, false), (4_250, true)] {
            assert_eq!(busy.fails_alone(&healthy, ms(now)), expected);
        }
        busy.note_failure(Failure::Silent, ms(1_750));
        assert!(busy.fails_alone(&healthy, ms(1_750)));
    }

    #[test]
    fn a_shared_failure_is_not_attributed_to_one_backend() {
        let first = record(&[(500, 501, false, false), (1_000, 1_001, false, true)]);
        let next = record(&[(600, 601, false, false)]);
        assert!(!first.fails_alone(&next, ms(9_000)));
        let mut recovered = first;
        recovered.note(ms(1_500), true, false, ms(1_501));
        recovered.note(ms(2_000), true, true, ms(2_001));
        let mut later = record(&[(600, 601, false, false), (1_100, 1_101, false, true)]);
        later.note(ms(1_400), false, false, ms(1_401));
        assert!(!later.fails_alone(&recovered, ms(9_000)));
        // It still fails long after the other one has recovered.
        later.note(ms(2_400), false, false, ms(2_401));
        assert!(later.fails_alone(&recovered, ms(9_000)));
    }
}
