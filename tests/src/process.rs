//! Process times and memory from `/proc`.

use std::fs;
use std::time::Duration;

use anyhow::Context;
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

/// Resident memory, shared pages included.
pub fn resident_mib(pid: u32) -> anyhow::Result<f64> {
    let path = format!("/proc/{pid}/status");
    let status = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    let kib = resident_kib(&status).with_context(|| format!("{path} has no VmRSS"))?;
    Ok(f64::from(kib) / 1024.0)
}

/// Processor time since its start, of all threads that it has or had.
pub fn spent(pid: u32) -> anyhow::Result<Duration> {
    let stat = ProcessStat::of(pid).with_context(|| format!("there is no process {pid}"))?;
    Ok(ticks(stat.spent_ticks))
}

fn resident_kib(status: &str) -> Option<u32> {
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().strip_suffix(" kB")?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resident_memory_is_read_from_a_status() {
        assert_eq!(
            resident_kib("VmHWM:\t  9 kB\nVmRSS:\t  62496 kB\n"),
            Some(62496)
        );
        assert_eq!(resident_kib("Name:\tkhad\n"), None);
    }

    #[test]
    fn this_process_has_run_for_a_while_and_spent_no_more_than_that_on_each_core() {
        let own = std::process::id();
        let (spent, age) = (spent(own).unwrap(), age(own).unwrap());
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        assert!(age < Duration::from_hours(24), "{age:?}");
        assert!(spent <= (age + ticks(1)) * u32::try_from(cores).unwrap());
    }
}
