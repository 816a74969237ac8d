//! Reads processes, their environments and their namespaces from /proc.
//!
//! A PID found here may be reused at any time. To send a signal, open a pidfd first and then compare the start time.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::PathBuf;

use khactl_sys::process_stat::ProcessStat;

pub(crate) fn pids() -> io::Result<Vec<u32>> {
    Ok(fs::read_dir("/proc")?
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect())
}

/// Returns the initial environment of a process; empty for zombies and inaccessible processes.
pub(crate) fn environment(pid: u32) -> Vec<(String, String)> {
    let bytes = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    bytes
        .split(|byte| *byte == 0)
        .filter_map(|entry| {
            let (key, value) = std::str::from_utf8(entry).ok()?.split_once('=')?;
            Some((key.to_owned(), value.to_owned()))
        })
        .collect()
}

/// Returns the PID namespace of a process; `None` if it is inaccessible. Unlike the environment, this does not read the process's
/// memory.
pub(crate) fn pid_namespace(of: &str) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{of}/ns/pid")).ok()
}

/// The short names of all live processes.
pub(crate) fn names() -> BTreeSet<String> {
    living().map(|(_, name)| name).collect()
}

/// Like `names`, limited to this network namespace. Other processes cannot hold its addresses or ports.
pub(crate) fn names_in_own_network() -> BTreeSet<String> {
    let own = fs::read_link("/proc/self/ns/net").ok();
    living()
        .filter(|(pid, _)| {
            own.is_some() && fs::read_link(format!("/proc/{pid}/ns/net")).ok() == own
        })
        .map(|(_, name)| name)
        .collect()
}

fn living() -> impl Iterator<Item = (u32, String)> {
    pids().unwrap_or_default().into_iter().filter_map(|pid| {
        let stat = ProcessStat::of(pid)?;
        stat.is_alive().then_some((pid, stat.name))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_process_is_found_with_its_environment() {
        let pid = std::process::id();
        assert!(pids().unwrap().contains(&pid));
        assert!(environment(pid).iter().any(|(key, _)| key == "PATH"));
    }

    #[test]
    fn own_process_is_listed_in_its_network_namespace() {
        let own = ProcessStat::of(std::process::id()).unwrap().name;
        assert!(names().contains(&own));
        assert!(names_in_own_network().contains(&own));
    }
}
