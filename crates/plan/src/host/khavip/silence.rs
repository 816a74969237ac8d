//! Detects a hung khavip. The agent polls khavip's status in every iteration of its loop, so no separate probe is needed. The caller
//! owns the state.

use khactl_model::facts::{ProbeFact, ProcessFact};

/// Longer than a healthy khavip can be unresponsive. During shutdown it hands the VIP over, drains the balancer and leaves the lease,
/// which takes at most seven seconds.
const SILENT_MS_MAX: u64 = 10_000;

/// The most time that one unanswered poll can add. A longer gap means that khad or the machine was paused, not khavip.
const POLL_GAP_MS_MAX: u64 = 1_000;

/// How long the running khavip has been unresponsive.
#[derive(Debug, Clone, Default)]
pub struct Silence {
    /// PID and start time.
    process: (u32, u64),
    polled_at_ms: u64,
    silent_ms: u64,
}

impl Silence {
    /// Records a poll of `process` that finished at `now_ms` (CLOCK_BOOTTIME). Call it for every poll. Returns a failed probe result
    /// once the process is considered hung.
    pub fn asked(
        &mut self,
        process: &ProcessFact,
        answered: bool,
        now_ms: u64,
    ) -> Option<ProbeFact> {
        let process = (process.pid, process.started_at_ms);
        if answered || process != self.process {
            *self = Self {
                process,
                polled_at_ms: now_ms,
                silent_ms: 0,
            };
            return None;
        }
        let since_ms = now_ms.saturating_sub(self.polled_at_ms);
        self.polled_at_ms = now_ms;
        self.silent_ms += since_ms.min(POLL_GAP_MS_MAX);
        (self.silent_ms >= SILENT_MS_MAX).then(|| ProbeFact {
            hung: Some(format!(
                "it has not answered on its socket for {} s",
                SILENT_MS_MAX / 1_000
            )),
            ..ProbeFact::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// khad's polling interval for an unresponsive khavip: the timeout plus a short delay.
    const EVERY_MS: u64 = 600;

    fn khavip(pid: u32) -> ProcessFact {
        ProcessFact {
            pid,
            running: true,
            digest: String::new(),
            started_at_ms: 1,
            start_ticks: 0,
            exit: None,
            last_exit: None,
            quick_exits: 0,
            unexpected_exits: khactl_model::facts::UnexpectedExits::default(),
        }
    }

    /// The time from `from_ms` until the hang is detected, if no poll is answered.
    fn found_after_ms(silence: &mut Silence, process: &ProcessFact, from_ms: u64) -> u64 {
        (1..100)
            .map(|poll| poll * EVERY_MS)
            .find(|ms| silence.asked(process, false, from_ms + ms).is_some())
            .unwrap()
    }

    #[test]
    fn a_hang_is_detected_after_ten_seconds_for_each_process() {
        let mut silence = Silence::default();
        assert_eq!(silence.asked(&khavip(7), true, 50_000), None);
        let found = found_after_ms(&mut silence, &khavip(7), 50_000);
        assert!((10_000..=10_600).contains(&found), "{found}");
        assert_eq!(silence.asked(&khavip(8), false, 62_000), None);
        let found = found_after_ms(&mut silence, &khavip(8), 62_000);
        assert!((10_000..=10_600).contains(&found), "{found}");
    }

    #[test]
    fn an_answer_resets_the_timer() {
        let mut silence = Silence::default();
        for round in 0..5 {
            let from_ms = round * 10_000;
            assert_eq!(silence.asked(&khavip(7), true, from_ms), None);
            for poll in 1..16 {
                let now_ms = from_ms + poll * EVERY_MS;
                assert_eq!(silence.asked(&khavip(7), false, now_ms), None);
            }
        }
    }

    #[test]
    fn a_machine_paused_for_an_hour_counts_as_one_poll() {
        let mut silence = Silence::default();
        assert_eq!(silence.asked(&khavip(7), true, 0), None);
        assert_eq!(silence.asked(&khavip(7), false, 3_600_000), None);
        let found = found_after_ms(&mut silence, &khavip(7), 3_600_000);
        assert!((9_000..=9_600).contains(&found), "{found}");
    }
}
