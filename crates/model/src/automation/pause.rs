//! The operator's pause. Times are milliseconds since the Unix epoch.

use serde::{Deserialize, Serialize};

use crate::state::Note;

/// The longest pause.
pub const PAUSE_MAX_MS: i64 = 24 * 3_600_000;

/// The newest `pause` or `resume` that a host knows. Members store it and send it to each other, so it needs no quorum.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pause {
    /// The time of the command, raised above that of every command that its host could learn of.
    sequence: i64,
    pub actor: String,
    /// 0 for a `resume`.
    duration_ms: i64,
    until_ms: i64,
}

impl Note for Pause {
    const NAME: &str = "automation-pause";
}

impl Pause {
    /// The command that replaces this one. A duration of 0 resumes.
    #[must_use]
    pub fn followed_by(&self, actor: &str, duration_ms: i64, now_ms: i64) -> Self {
        Self {
            sequence: now_ms.max(self.sequence.saturating_add(1)),
            actor: actor.to_owned(),
            duration_ms,
            until_ms: now_ms.saturating_add(duration_ms),
        }
    }

    pub fn is_newer_than(&self, other: &Self) -> bool {
        (self.sequence, self.duration_ms, &self.actor)
            > (other.sequence, other.duration_ms, &other.actor)
    }

    /// Replaces this command with a newer one, and returns whether it did. A pause from a clock that is ahead lasts only its duration.
    pub fn adopt(&mut self, other: &Self, now_ms: i64) -> bool {
        let is_newer = other.is_newer_than(self);
        if is_newer {
            self.clone_from(other);
            self.until_ms = other.until_ms.min(now_ms.saturating_add(other.duration_ms));
        }
        is_newer
    }

    /// When the pause ends; `None` unless it applies now. A clock that is set back by more than a day does not prolong or revive it.
    pub fn until_ms(&self, now_ms: i64) -> Option<i64> {
        let left_ms = self.until_ms.saturating_sub(now_ms);
        let is_plausible = left_ms <= self.duration_ms.saturating_add(PAUSE_MAX_MS);
        (self.duration_ms > 0 && left_ms > 0 && is_plausible).then_some(self.until_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR_MS: i64 = 365 * PAUSE_MAX_MS;

    #[test]
    fn a_resume_from_a_slow_clock_wins_in_any_order() {
        let pause = Pause::default().followed_by("root@cp1", 1_000, 500);
        let resume = pause.followed_by("root@cp2", 0, 100);
        for order in [[&pause, &resume], [&resume, &pause]] {
            let mut known = Pause::default();
            for command in order {
                known.adopt(command, 600);
            }
            assert_eq!([known.until_ms(0), known.until_ms(600)], [None, None]);
        }
    }

    #[test]
    fn a_wrong_clock_does_not_prolong_a_pause() {
        let ahead = Pause::default().followed_by("root@cp1", 1_000, YEAR_MS);
        let mut known = Pause::default();
        assert!(known.adopt(&ahead, 0));
        assert!(!known.adopt(&ahead, 900));
        assert_eq!(
            [known.until_ms(999), known.until_ms(1_000)],
            [Some(1_000), None]
        );
        assert_eq!(ahead.until_ms(0), None);
    }
}
