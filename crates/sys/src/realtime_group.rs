//! The real-time budget of the calling thread's cgroup. With real-time group scheduling, a cgroup
//! v1 cpu group has no budget by default, so the kernel denies real-time priority even to root.

use std::io;
use std::path::{Path, PathBuf};

use crate::mounts::{self, Mount};

/// Microseconds per second. The lease thread uses less than 1 % of a CPU.
const BUDGET_US: u32 = 50_000;

const FILE: &str = "cpu.rt_runtime_us";

/// Gives the thread's group a budget, and those above it if they have none; does nothing where
/// there are no such groups. Fails with the kernel's reason if one of them may not be given any.
pub(crate) fn grant() -> io::Result<()> {
    // In cgroup v1, each thread can be in a different group.
    let groups = std::fs::read_to_string("/proc/thread-self/cgroup")?;
    for group in group_and_ancestors(&mounts::read()?, &groups) {
        let file = group.join(FILE);
        match std::fs::read_to_string(&file) {
            Ok(text) if text.trim() == "0" => std::fs::write(&file, BUDGET_US.to_string())?,
            // It has one, or the kernel schedules without groups.
            _ => {}
        }
    }
    Ok(())
}

/// Whether the cpu controller belongs to cgroup v1. The groups of cgroup v2 have no real-time
/// budgets.
pub(crate) fn has_budgets() -> bool {
    mounts::read().is_ok_and(|all| all.iter().any(|mount| mount.has_controller("cpu")))
}

/// The directories of the thread's cgroup v1 cpu group and its ancestors, top down, without the
/// root.
fn group_and_ancestors(mounts: &[Mount], cgroup: &str) -> Vec<PathBuf> {
    let Some(cpu) = mounts.iter().find(|mount| mount.has_controller("cpu")) else {
        return Vec::new();
    };
    let own = cgroup.lines().find_map(|line| {
        let (_, rest) = line.split_once(':')?;
        let (controllers, path) = rest.split_once(':')?;
        controllers.split(',').any(|c| c == "cpu").then_some(path)
    });
    let Some(own) = own.and_then(|own| Path::new(own).strip_prefix(&cpu.root).ok()) else {
        return Vec::new();
    };
    let mut directory = cpu.point.clone();
    let parts = own.iter().filter(|part| *part != "/");
    parts
        .map(|part| {
            directory.push(part);
            directory.clone()
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS: &str = "\
        31 23 0:28 / /sys/fs/cgroup rw,relatime - tmpfs tmpfs rw,mode=755\n\
        33 31 0:30 / /sys/fs/cgroup/cpuset rw - cgroup cgroup rw,cpuset\n\
        32 31 0:29 / /sys/fs/cgroup/cpu,cpuacct rw,relatime shared:9 - cgroup cgroup rw,cpu,cpuacct\n";

    #[test]
    fn every_group_above_the_threads_own_is_found_from_the_top() {
        let groups = "5:cpuset:/x\n4:cpu,cpuacct:/system.slice/khad.service\n0::/y\n";
        let found = group_and_ancestors(&mounts::parse(MOUNTS), groups);
        let cpu = Path::new("/sys/fs/cgroup/cpu,cpuacct");
        assert_eq!(
            found,
            [
                cpu.join("system.slice"),
                cpu.join("system.slice/khad.service")
            ]
        );
    }

    #[test]
    fn a_part_of_the_hierarchy_that_is_mounted_alone_counts_from_there() {
        let mounts = "32 31 0:29 /pod /cpu rw - cgroup cgroup rw,cpu\n";
        let found = group_and_ancestors(&mounts::parse(mounts), "4:cpu:/pod/inner\n");
        assert_eq!(found, [Path::new("/cpu/inner")]);
    }

    #[test]
    fn the_root_and_the_unified_hierarchy_need_nothing() {
        assert!(group_and_ancestors(&mounts::parse(MOUNTS), "4:cpu,cpuacct:/\n").is_empty());
        let unified = "32 31 0:29 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n";
        assert!(group_and_ancestors(&mounts::parse(unified), "0::/khactl/khavip\n").is_empty());
    }
}
