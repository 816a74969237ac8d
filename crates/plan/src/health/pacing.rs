//! Limits how often a host tries to give up one role, in case the role keeps coming back.

const FIRST_MS: u64 = 2_000;
/// 2 s * 2^5 is about a minute.
const DOUBLINGS_MAX: u32 = 5;
const RESET_MS: u64 = 120_000;

/// Times are milliseconds of CLOCK_BOOTTIME.
#[derive(Debug, Clone, Copy, Default)]
pub struct Pacing {
    last_ms: Option<u64>,
    repeats: u32,
}

impl Pacing {
    /// Records an attempt and returns true, unless the last one is too recent.
    pub fn admits(&mut self, now_ms: u64) -> bool {
        match self.last_ms.map(|last_ms| now_ms.saturating_sub(last_ms)) {
            None | Some(RESET_MS..) => self.repeats = 0,
            Some(since_ms) if since_ms < FIRST_MS << self.repeats => return false,
            Some(_) => self.repeats = (self.repeats + 1).min(DOUBLINGS_MAX),
        }
        self.last_ms = Some(now_ms);
        true
    }

    /// The pause counts from the end of an attempt, which may have taken seconds.
    pub fn finished(&mut self, now_ms: u64) {
        self.last_ms = Some(now_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_up_to_a_minute_and_resets() {
        let mut pacing = Pacing::default();
        let admitted: Vec<u64> = (0..200).filter(|s| pacing.admits(s * 1_000)).collect();
        assert_eq!(admitted, [0, 2, 6, 14, 30, 62, 126, 190]);
        assert!(pacing.admits(400_000) && pacing.admits(402_000));
    }
}
