//! Whether khavip hangs. Its loop asks it how it is at every turn, so that it needs no probe beside that; how long it has
//! said nothing is kept by whoever asks.

use khactl_model::facts::{ProbeFact, ProcessFact};

/// Longer than a khavip that works ever says nothing: one that was told to end hands the VIP over, drains its balancer and
/// ends the lease, which takes seven seconds at the most.
const SILENT_MS_MAX: u64 = 10_000;

/// So much one question without an answer counts at the most. What is longer was a khad, or a machine, that stood still
/// between two of them, and says nothing of khavip.
const QUESTION_MS_MAX: u64 = 1_000;

/// For how long the khavip that runs has said nothing.
#[derive(Debug, Clone, Default)]
pub struct Silence {
    /// Its id and its start.
    process: (u32, u64),
    asked_at_ms: u64,
    silent_ms: u64,
}

impl Silence {
    /// To be told of every question: who was asked, whether he answered, and the time after that, in milliseconds of
    /// CLOCK_BOOTTIME. Gives back what a probe would have come to once he passes for hung.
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
                asked_at_ms: now_ms,
                silent_ms: 0,
            };
            return None;
        }
        let since_ms = now_ms.saturating_sub(self.asked_at_ms);
        self.asked_at_ms = now_ms;
        self.silent_ms += since_ms.min(QUESTION_MS_MAX);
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

    /// As often as khad asks one that does not answer: after its timeout and a short rest.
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
            mishaps: khactl_model::facts::MishapsFact::default(),
        }
    }

    /// How long after `from_ms` it passes for hung, if nothing is answered any more.
    fn found_after_ms(silence: &mut Silence, process: &ProcessFact, from_ms: u64) -> u64 {
        (1..100)
            .map(|question| question * EVERY_MS)
            .find(|ms| silence.asked(process, false, from_ms + ms).is_some())
            .unwrap()
    }

    #[test]
    fn one_that_stands_still_is_found_after_ten_seconds_and_its_successor_has_as_many() {
        let mut silence = Silence::default();
        assert_eq!(silence.asked(&khavip(7), true, 50_000), None);
        let found = found_after_ms(&mut silence, &khavip(7), 50_000);
        assert!((10_000..=10_600).contains(&found), "{found}");
        assert_eq!(silence.asked(&khavip(8), false, 62_000), None);
        let found = found_after_ms(&mut silence, &khavip(8), 62_000);
        assert!((10_000..=10_600).contains(&found), "{found}");
    }

    #[test]
    fn an_answer_makes_good_all_that_was_not_answered() {
        let mut silence = Silence::default();
        for round in 0..5 {
            let from_ms = round * 10_000;
            assert_eq!(silence.asked(&khavip(7), true, from_ms), None);
            for question in 1..16 {
                let now_ms = from_ms + question * EVERY_MS;
                assert_eq!(silence.asked(&khavip(7), false, now_ms), None);
            }
        }
    }

    #[test]
    fn a_machine_that_stood_still_for_an_hour_counts_as_one_question() {
        let mut silence = Silence::default();
        assert_eq!(silence.asked(&khavip(7), true, 0), None);
        assert_eq!(silence.asked(&khavip(7), false, 3_600_000), None);
        let found = found_after_ms(&mut silence, &khavip(7), 3_600_000);
        assert!((9_000..=9_600).contains(&found), "{found}");
    }
}
