//! Process times from `/proc`.

use std::time::Duration;

use khactl_lab::measure::now_us;
use khactl_sys::process_stat::ProcessStat;

/// Linux reports process times in hundredths of a second, regardless of its internal tick rate.
const TICK_MS: u64 = 10;

/// Converts clock ticks to a duration.
pub fn ticks(number: u64) -> Duration {
    Duration::from_millis(number.saturating_mul(TICK_MS))
}

/// How long a process has been running; `None` if it does not exist.
pub fn age(pid: u32) -> Option<Duration> {
    let started = ticks(ProcessStat::of(pid)?.start_ticks);
    Some(Duration::from_micros(now_us()).saturating_sub(started))
}
