//! Polls for a condition with a timeout.

use std::thread;
use std::time::Duration;

use khactl_sys::clock;

use crate::error::{LabError, Result};

/// Short compared with anything that a lab waits for.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Polls until `found` returns a value, or fails with `what` after `within`.
pub(crate) fn until<T>(
    what: &str,
    within: Duration,
    mut found: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let end = clock::monotonic() + within;
    loop {
        if let Some(value) = found()? {
            return Ok(value);
        }
        if clock::monotonic() >= end {
            return Err(LabError::Deadline {
                what: what.to_owned(),
                within_ms: within.as_millis(),
            });
        }
        thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_false_condition_times_out() {
        let error = until::<()>("pigs fly", Duration::from_millis(5), || Ok(None)).unwrap_err();
        assert_eq!(
            error.to_string(),
            "timed out after 5 ms waiting until pigs fly"
        );
    }

    #[test]
    fn a_condition_is_polled_until_it_holds() {
        let mut polls = 0;
        let found = until("three", Duration::from_secs(10), || {
            polls += 1;
            Ok((polls == 3).then_some(polls))
        });
        assert_eq!(found.unwrap(), 3);
    }
}
