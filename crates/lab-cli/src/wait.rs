//! Waiting for a condition, and progress messages.

use std::thread;
use std::time::Duration;

use khactl::failure::{self, Failure};
use khactl_errors::codes;
use khactl_lab::measure::{micros, now_us};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Prints to stderr, because stdout is reserved for results.
pub(crate) fn print_progress(text: &str) -> Result<(), Failure> {
    use std::io::Write as _;
    writeln!(std::io::stderr(), "{text}").map_err(|error| failure::unwritten(&error))
}

pub(crate) fn wait<T>(
    what: &str,
    within: Duration,
    mut poll: impl FnMut() -> Option<T>,
) -> Result<T, Failure> {
    let deadline_us = now_us() + micros(within);
    loop {
        if let Some(found) = poll() {
            return Ok(found);
        }
        if now_us() >= deadline_us {
            return Err(Failure::new(
                codes::LAB_DEMO_TIMED_OUT,
                format!("wait until {what}"),
                format!("timed out after {} s", within.as_secs()),
                "khactl lab exec cp1 -- khactl status shows what is wrong",
            )
            .timed_out());
        }
        thread::sleep(POLL_INTERVAL);
    }
}
