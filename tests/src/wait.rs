//! Waiting for a condition, never for a time.

use std::thread;
use std::time::Duration;

use khactl_lab::measure::{micros, now_us};

/// The shortest pause between polls: short enough to catch an operation in the step that a test wants to interrupt.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// A pause lasts this many times as long as the previous poll, so that polling does not starve the cluster of CPU.
const PAUSE_FACTOR: u32 = 3;

/// Polls until `found` returns a value; panics with `what` after `within`.
#[track_caller]
pub fn until<T>(what: &str, within: Duration, found: impl FnMut() -> Option<T>) -> T {
    match try_until(within, found) {
        Some(value) => value,
        None => panic!("waited {} s in vain until {what}", within.as_secs()),
    }
}

/// Polls until `found` returns a value; returns `None` after `within`.
pub fn try_until<T>(within: Duration, mut found: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline_us = now_us().saturating_add(micros(within));
    loop {
        let began_us = now_us();
        if let Some(value) = found() {
            return Some(value);
        }
        let ended_us = now_us();
        if ended_us >= deadline_us {
            return None;
        }
        let took = Duration::from_micros(ended_us.saturating_sub(began_us));
        thread::sleep((took * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_that_comes_true_is_waited_for() {
        let mut polls = 0;
        let found = until("three looks", Duration::from_secs(10), || {
            polls += 1;
            (polls == 3).then_some(polls)
        });
        assert_eq!(found, 3);
    }

    #[test]
    #[should_panic(expected = "waited 0 s in vain until pigs fly")]
    fn a_condition_that_never_comes_true_fails_the_test() {
        until("pigs fly", Duration::from_millis(5), || None::<()>);
    }
}
