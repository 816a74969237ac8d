//! CPU time and memory of a process, from `/proc`.

use std::fs;
use std::time::Duration;

use anyhow::Context;
use khactl_sys::process_stat::ProcessStat;
use khactl_tests::process::ticks;

/// Resident memory, shared pages included.
pub(crate) fn resident_mib(pid: u32) -> anyhow::Result<f64> {
    let path = format!("/proc/{pid}/status");
    let status = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    let kib = resident_kib(&status).with_context(|| format!("{path} has no VmRSS"))?;
    Ok(f64::from(kib) / 1024.0)
}

/// Processor time since its start, of all threads that it has or had.
pub(crate) fn spent(pid: u32) -> anyhow::Result<Duration> {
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
    use khactl_tests::process::age;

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
