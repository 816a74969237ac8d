//! Reads the kernel's account of a process's work, which needs no answer from the process.

use khactl_model::health::Activity;
use khactl_sys::process_stat::ProcessStat;

/// /proc counts in hundredths of a second on all supported architectures.
const TICK_MS: u64 = 10;

/// `None` if the process has exited. A kernel without I/O accounting reports no bytes.
pub fn of(pid: u32) -> Option<Activity> {
    let cpu_ms = ProcessStat::of(pid)?.spent_ticks * TICK_MS;
    let io = std::fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
    let counter = |line: &str| match line.split_once(": ")? {
        ("rchar" | "wchar", bytes) => bytes.parse::<u64>().ok(),
        _ => None,
    };
    Some(Activity {
        cpu_ms,
        bytes: io.lines().filter_map(counter).sum(),
    })
}
