//! Schedules the health checks of one backend. Pure.
//!
//! A check runs every period. While a healthy backend leaves a check unanswered, an overlapping one starts. Each gets its full timeout,
//! yet two failures follow in quick succession.
//!
//! ```text
//! answered ──period──▶ asked ──half──▶ asked again
//!                        └────────timeout────────▶ failed
//!                                        └────────timeout────────▶ failed: unhealthy
//! ```

use std::time::Duration;

use crate::config::HealthConfig;

#[derive(Debug)]
pub(crate) struct CheckSchedule {
    period: Duration,
    /// The delay before the next check while one is outstanding.
    overlap_delay: Duration,
    /// When the last check was sent.
    sent_at: Duration,
    /// When the next regular check is due.
    due: Duration,
    /// An early check was already sent in this period.
    sent_early: bool,
}

impl CheckSchedule {
    /// Starts the schedule with a check at `now`.
    pub(crate) fn begin(health: &HealthConfig, now: Duration) -> Self {
        let period = health.period.max(Duration::from_millis(1));
        Self {
            period,
            // Use the longer of the two: a long period asks for slow failure detection, and a long timeout should leave only about two
            // checks outstanding.
            overlap_delay: period.max(health.timeout) / 2,
            sent_at: now,
            due: now + period,
            sent_early: false,
        }
    }

    /// When to send the next check; `None` to wait for the outstanding one.
    pub(crate) fn due(&self, outstanding: bool, healthy: bool) -> Option<Duration> {
        match (outstanding, healthy) {
            (false, _) => Some(self.due),
            (true, true) => Some(self.sent_at + self.overlap_delay),
            // Already unhealthy, so an overlapping check gains nothing.
            (true, false) => None,
        }
    }

    /// Whether an early check is allowed. The limit is one per period.
    pub(crate) fn allows_early_check(&self) -> bool {
        !self.sent_early
    }

    /// Records that a check was sent.
    pub(crate) fn record_check(&mut self, now: Duration) {
        self.sent_at = now;
        self.sent_early = now < self.due;
        if !self.sent_early {
            self.due = now + self.period;
        }
    }

    /// Records a cross-check for another backend. The regular check stays on schedule, even if this one gets no response.
    pub(crate) fn record_cross_check(&mut self) {
        self.sent_at = self.due.saturating_sub(self.overlap_delay);
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::health::Health;

    const NEVER: Duration = Duration::from_hours(1);

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Simulates `run_checks` with the defaults for ten seconds, for a backend that responds in `takes` and is paused during `pause`.
    /// Returns when it becomes unhealthy, if ever.
    fn unhealthy_at(takes: Duration, pause: &Range<Duration>) -> Option<Duration> {
        let config = HealthConfig::default();
        let mut health = Health::new(config.rise, config.fall);
        let mut schedule = CheckSchedule::begin(&config, Duration::ZERO);
        let mut open = vec![Duration::ZERO];
        let answered = |sent_at: Duration| {
            let ready = sent_at + takes;
            if ready < pause.start || sent_at >= pause.end {
                ready
            } else {
                pause.end + takes
            }
        };
        for now in (0..10_000).map(ms) {
            if open.iter().any(|&sent_at| answered(sent_at) <= now) {
                open.clear();
                health.observe(true);
            }
            let waiting = open.len();
            open.retain(|&sent_at| now < sent_at + config.timeout);
            for _failed in open.len()..waiting {
                if health.observe(false) {
                    return Some(now);
                }
            }
            let due = schedule.due(!open.is_empty(), health.is_healthy());
            if due.is_some_and(|due| due <= now) {
                schedule.record_check(now);
                open.push(now);
            }
        }
        None
    }

    #[test]
    fn a_hung_backend_is_always_unhealthy_within_1300_ms() {
        for hangs in (2_000..3_000).map(ms) {
            let out = unhealthy_at(ms(5), &(hangs..NEVER)).expect("it is out");
            assert!(out <= hangs + ms(1_300), "{hangs:?}: {out:?}");
        }
    }

    #[test]
    fn a_backend_that_always_answers_late_stays() {
        assert_eq!(unhealthy_at(ms(400), &(NEVER..NEVER)), None);
    }

    #[test]
    fn a_700_ms_pause_is_tolerated() {
        for begins in (2_000..3_000).map(ms) {
            let pause = begins..begins + ms(700);
            assert_eq!(unhealthy_at(ms(5), &pause), None, "{begins:?}");
        }
    }

    #[test]
    fn a_failure_does_not_shorten_a_long_period() {
        let seldom = HealthConfig {
            period: ms(10_000),
            timeout: ms(1_000),
            ..HealthConfig::default()
        };
        let schedule = CheckSchedule::begin(&seldom, ms(0));
        assert!(schedule.due(true, true) > Some(seldom.timeout));
        assert_eq!(schedule.due(false, true), Some(seldom.period));
    }

    #[test]
    fn checks_of_an_unhealthy_backend_do_not_overlap() {
        let schedule = CheckSchedule::begin(&HealthConfig::default(), ms(0));
        assert_eq!(schedule.due(true, false), None);
        assert_eq!(schedule.due(false, false), Some(ms(500)));
    }

    #[test]
    fn one_early_check_per_period_leaves_the_schedule_unchanged() {
        let mut schedule = CheckSchedule::begin(&HealthConfig::default(), ms(0));
        assert!(schedule.allows_early_check());
        schedule.record_check(ms(200));
        assert!(!schedule.allows_early_check());
        assert_eq!(schedule.due(false, true), Some(ms(500)));
        schedule.record_check(ms(501));
        assert!(schedule.allows_early_check());
        schedule.record_cross_check();
        assert_eq!(schedule.due(true, true), Some(ms(1_001)));
        assert!(schedule.allows_early_check());
        assert_eq!(schedule.due(false, true), Some(ms(1_001)));
    }
}
