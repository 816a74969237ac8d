//! Tracks how long clients have been unable to reach the holder's VIP while the lease is renewed over another network. Does no I/O.

use std::time::Duration;

/// When the VIP became unreachable (`CLOCK_BOOTTIME`).
#[derive(Debug, Default)]
pub(super) struct UnreachableTimer(Option<Duration>);

impl UnreachableTimer {
    /// Records the current state, and returns how long the VIP has been unreachable.
    pub(super) fn update(&mut self, unreachable: bool, now: Duration) -> Duration {
        self.0 = unreachable.then(|| self.0.unwrap_or(now));
        self.0
            .map_or(Duration::ZERO, |since| now.saturating_sub(since))
    }

    /// The time until the VIP has been unreachable for `lease`; `None` if it is reachable or that time has passed.
    pub(super) fn left(&self, lease: Duration, now: Duration) -> Option<Duration> {
        (self.0? + lease)
            .checked_sub(now)
            .filter(|left| !left.is_zero())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timer_starts_when_unreachable_and_resets_when_reachable() {
        let ms = Duration::from_millis;
        let mut unreachable = UnreachableTimer::default();
        assert_eq!(unreachable.update(false, ms(10)), ms(0));
        assert_eq!(unreachable.left(ms(250), ms(10)), None);
        assert_eq!(unreachable.update(true, ms(100)), ms(0));
        assert_eq!(unreachable.left(ms(250), ms(150)), Some(ms(200)));
        assert_eq!(unreachable.update(true, ms(350)), ms(250));
        assert_eq!(
            unreachable.left(ms(250), ms(350)),
            None,
            "no reason to wake"
        );
        assert_eq!(unreachable.update(false, ms(400)), ms(0));
        assert_eq!(unreachable.update(true, ms(500)), ms(0));
    }
}
