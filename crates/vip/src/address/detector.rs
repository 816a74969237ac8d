//! The state machine of address conflict detection; it does no I/O. It probes before this process first claims the VIP and periodically
//! afterwards, because a machine that is given the address later may not announce it.
//!
//! ```text
//!   ┌────────┐ three unanswered probes          ┌──────┐
//!   │ Probing├─────────────────────────────────►│ Free │ probed again every 10 s
//!   └─▲────┬─┘                                  └──┬───┘
//!     │    │ foreign reply                         │ foreign claim
//!     │    ▼                                       │
//!     │  ┌───────┐◄────────────────────────────────┘
//!     └──┤ InUse │
//!        └───────┘ probed again after 1, 2 and then every 4 s
//! ```

use std::time::Duration;

use khactl_netlink::frames::Mac;

/// Shorter than RFC 5227's seconds, because the hosts share a switch and cannot serve until the first round completes.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
const PROBES: u32 = 3;

/// How long a machine that took the address silently may go unnoticed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(4);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// No result yet.
    Probing,
    /// No machine outside the cluster has the address.
    Free,
    /// A machine outside the cluster has the address.
    InUse(Mac),
}

/// The detection state of one address.
#[derive(Debug)]
pub(crate) struct ConflictDetector {
    verdict: Verdict,
    /// Probes sent in this round; `None` between rounds.
    probes_sent: Option<u32>,
    /// A foreign machine that replied in this round.
    found: Option<Mac>,
    next: Duration,
    backoff: Duration,
}

impl ConflictDetector {
    /// The first probe is due at `now`. Times use `CLOCK_MONOTONIC`.
    pub(crate) fn begin(now: Duration) -> Self {
        Self {
            verdict: Verdict::Probing,
            probes_sent: Some(0),
            found: None,
            next: now,
            backoff: BACKOFF_MIN,
        }
    }

    /// Records a claim by a foreign machine. Returns true if the verdict changed.
    pub(crate) fn claimed(&mut self, by: Mac, now: Duration) -> bool {
        let changed = self.verdict != Verdict::InUse(by);
        if self.probes_sent.is_some() {
            self.found = Some(by);
        } else if self.verdict == Verdict::Free {
            self.next = now + self.backoff;
        }
        self.verdict = Verdict::InUse(by);
        changed
    }

    pub(crate) fn verdict(&self) -> Verdict {
        self.verdict
    }

    /// When to call [`Self::is_due`].
    pub(crate) fn next(&self) -> Duration {
        self.next
    }

    /// Advances the state. Returns true if a probe must be sent now.
    pub(crate) fn is_due(&mut self, now: Duration) -> bool {
        if now < self.next {
            return false;
        }
        let probes_sent = self.probes_sent.unwrap_or(0);
        if probes_sent < PROBES {
            if probes_sent == 0 {
                self.found = None;
            }
            (self.probes_sent, self.next) = (Some(probes_sent + 1), now + PROBE_INTERVAL);
            return true;
        }
        self.probes_sent = None;
        if let Some(by) = self.found.take() {
            self.verdict = Verdict::InUse(by);
            self.next = now + self.backoff;
            self.backoff = (2 * self.backoff).min(BACKOFF_MAX);
        } else {
            self.verdict = Verdict::Free;
            self.next = now + RECHECK_INTERVAL;
            self.backoff = BACKOFF_MIN;
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOREIGN_MAC: Mac = [2, 0, 0, 0, 0, 9];

    /// Runs until `end` and returns the probe times in milliseconds. If `answers` is set, a foreign machine replies.
    fn run(
        detector: &mut ConflictDetector,
        now: &mut Duration,
        end: u64,
        answers: bool,
    ) -> Vec<u128> {
        let mut probes_sent = Vec::new();
        while detector.next().as_millis() < end.into() {
            *now = detector.next();
            if detector.is_due(*now) {
                probes_sent.push(now.as_millis());
                if answers {
                    detector.claimed(FOREIGN_MAC, *now);
                }
            }
        }
        probes_sent
    }

    #[test]
    fn an_address_is_free_after_three_unanswered_probes() {
        let mut now = Duration::ZERO;
        let mut detector = ConflictDetector::begin(now);
        assert_eq!(detector.verdict(), Verdict::Probing);
        assert_eq!(run(&mut detector, &mut now, 10_000, false), [0, 100, 200]);
        assert_eq!(detector.verdict(), Verdict::Free);
        assert_eq!(now, Duration::from_millis(300));
    }

    #[test]
    fn an_unannounced_conflict_is_found_within_ten_seconds() {
        let mut now = Duration::ZERO;
        let mut detector = ConflictDetector::begin(now);
        run(&mut detector, &mut now, 10_000, false);
        run(&mut detector, &mut now, 10_400, false);
        assert_eq!(
            detector.verdict(),
            Verdict::Free,
            "also while it is asked for"
        );
        run(&mut detector, &mut now, 11_000, true);
        assert_eq!(detector.verdict(), Verdict::InUse(FOREIGN_MAC));
    }

    #[test]
    fn probing_backs_off_until_the_conflict_is_resolved() {
        let mut now = Duration::ZERO;
        let mut detector = ConflictDetector::begin(now);
        let probes_sent = run(&mut detector, &mut now, 20_000, true);
        assert_eq!(detector.verdict(), Verdict::InUse(FOREIGN_MAC));
        let rounds: Vec<u128> = probes_sent.iter().copied().step_by(3).collect();
        let gaps: Vec<u128> = rounds.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert_eq!(gaps, [1_300, 2_300, 4_300, 4_300, 4_300]);
        run(&mut detector, &mut now, 40_000, false);
        assert_eq!(detector.verdict(), Verdict::Free);
    }

    #[test]
    fn an_announced_conflict_is_detected_at_once_and_probed_after_a_second() {
        let mut now = Duration::ZERO;
        let mut detector = ConflictDetector::begin(now);
        run(&mut detector, &mut now, 10_000, false);
        now = Duration::from_secs(20);
        assert!(detector.claimed(FOREIGN_MAC, now));
        assert!(!detector.claimed(FOREIGN_MAC, now), "no news any more");
        assert_eq!(detector.verdict(), Verdict::InUse(FOREIGN_MAC));
        assert_eq!(detector.next(), Duration::from_secs(21));
        assert_eq!(run(&mut detector, &mut now, 30_000, false).len(), 3);
        assert_eq!(detector.verdict(), Verdict::Free);
    }
}
