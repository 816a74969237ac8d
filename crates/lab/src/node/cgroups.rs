//! The cgroups of a node, which its kubelet sees as the roots.
//!
//! On cgroup v2 they lie below the host's own cgroup and are removed with it. On cgroup v1 the node has one group per hierarchy,
//! below the caller's so that the caller's limits still apply. Those groups are recorded in the lab's state directory, because
//! the process that removes them may run in other groups.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use khactl_sys::mounts::{self, Mount};

use crate::cgroup::remove_empty;
use crate::error::{LabError, Result};
use crate::layout::HostLayout;

const ROOT: &str = "/sys/fs/cgroup";
const RECORD_EXTENSION: &str = "cgroups";

/// The cgroup v2 controllers that the kubelet and kubeadm require.
const CONTROLLERS: [&str; 4] = ["cpu", "cpuset", "memory", "pids"];

/// Fails on a cgroup v2 machine whose root does not delegate the controllers. The lab never enables them itself.
pub(crate) fn check_delegation() -> Result<()> {
    let Ok(enabled) = fs::read_to_string(Path::new(ROOT).join("cgroup.subtree_control")) else {
        return Ok(());
    };
    let missing: Vec<_> = CONTROLLERS
        .iter()
        .filter(|wanted| !enabled.split_whitespace().any(|found| found == **wanted))
        .map(|wanted| format!("+{wanted}"))
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(LabError::NodeControllers {
        missing: missing.join(" "),
    })
}

/// Creates the node's cgroup v1 groups; returns one `CONTROLLERS DIRECTORY` per line, and nothing on cgroup v2.
pub(crate) fn create(host: &HostLayout, state_dir: &Path) -> Result<String> {
    if Path::new(ROOT).join("cgroup.controllers").exists() {
        return Ok(String::new());
    }
    let parents = read_own_groups()?;
    let mut lines = String::new();
    for (controllers, parent) in &parents {
        // Writing into a string does not fail.
        let _ = writeln!(
            lines,
            "{controllers} {}",
            parent.join(&host.netns).display()
        );
    }
    // Recorded first, so that an interrupted boot leaves nothing unrecorded.
    let record = record_of(host, state_dir);
    fs::write(&record, &lines).map_err(LabError::file("write", &record))?;
    for (_, parent) in &parents {
        let group = parent.join(&host.netns);
        fs::create_dir_all(&group).map_err(LabError::file("make", &group))?;
        // A new cpuset is empty and accepts no process.
        for file in ["cpuset.cpus", "cpuset.mems"] {
            if let Ok(inherited) = fs::read(parent.join(file)) {
                let path = group.join(file);
                fs::write(&path, inherited).map_err(LabError::file("write", &path))?;
            }
        }
    }
    Ok(lines)
}

/// Creates the cgroup v1 group for a host's CPU limit. It is removed with the lab.
pub(crate) fn create_for_cap(host: &HostLayout, state_dir: &Path) -> Result<Option<PathBuf>> {
    let Some(parent) = own_cpu_group()? else {
        return Ok(None);
    };
    let name = format!("{}-cap", host.netns);
    let record = state_dir.join(&name).with_extension(RECORD_EXTENSION);
    let group = parent.join(name);
    fs::write(&record, format!("cpu {}\n", group.display()))
        .map_err(LabError::file("write", &record))?;
    fs::create_dir_all(&group).map_err(LabError::file("make", &group))?;
    Ok(Some(group))
}

/// The caller's group in the CPU hierarchy of cgroup v1.
pub(crate) fn own_cpu_group() -> Result<Option<PathBuf>> {
    let mut groups = read_own_groups()?.into_iter();
    let found = groups.find(|(controllers, _)| controllers.split(',').any(|name| name == "cpu"));
    Ok(found.map(|(_, group)| group))
}

fn read_own_groups() -> Result<Vec<(String, PathBuf)>> {
    const GROUPS: &str = "/proc/self/cgroup";
    let mounts = mounts::read().map_err(LabError::file("read", "/proc/thread-self/mountinfo"))?;
    let groups = fs::read_to_string(GROUPS).map_err(LabError::file("read", GROUPS))?;
    Ok(own_groups(&mounts, &groups))
}

/// Removes the recorded groups of a host whose processes were killed.
pub(crate) fn remove(host: &HostLayout, state_dir: &Path) -> Result<()> {
    remove_recorded(&record_of(host, state_dir))
}

/// The same for all hosts of a lab.
pub(crate) fn remove_all(state_dir: &Path) -> Result<()> {
    let entries = fs::read_dir(state_dir).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_some_and(|end| end == RECORD_EXTENSION))
        .try_for_each(|record| remove_recorded(&record))
}

fn remove_recorded(record: &Path) -> Result<()> {
    let Ok(lines) = fs::read_to_string(record) else {
        return Ok(());
    };
    let groups = || lines.lines().filter_map(|line| line.split_once(' '));
    groups().for_each(|(_, group)| thaw(Path::new(group)));
    groups().try_for_each(|(_, group)| remove_empty(Path::new(group)))?;
    // A concurrent sweep may have removed it.
    let _ = fs::remove_file(record);
    Ok(())
}

/// A process that runc had frozen at the power cut exits only when it is thawed.
fn thaw(group: &Path) {
    let state = group.join("freezer.state");
    if state.exists() && fs::write(state, "THAWED").is_ok() {
        for entry in fs::read_dir(group).into_iter().flatten().flatten() {
            thaw(&entry.path());
        }
    }
}

fn record_of(host: &HostLayout, state_dir: &Path) -> PathBuf {
    state_dir.join(&host.name).with_extension(RECORD_EXTENSION)
}

/// The controllers of each mounted v1 hierarchy, and the directory of the caller's group in it.
fn own_groups(mounts: &[Mount], cgroup: &str) -> Vec<(String, PathBuf)> {
    let group_of = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let first = controllers.split(',').next()?;
        let mut hierarchies = mounts.iter().filter(|mount| mount.has_controller(first));
        let directory = hierarchies.find_map(|mount| {
            let below = Path::new(path).strip_prefix(&mount.root).ok()?;
            Some(mount.point.join(below))
        })?;
        Some((controllers.to_owned(), directory))
    };
    cgroup.lines().filter_map(group_of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_callers_group_is_found_in_every_mounted_v1_hierarchy() {
        let mountinfo = "\
            32 31 0:29 / /sys/fs/cgroup/cpu,cpuacct rw shared:9 - cgroup cgroup rw,cpu,cpuacct\n\
            33 31 0:30 /pod /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n\
            34 31 0:31 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,xattr,name=systemd\n\
            35 31 0:32 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
        let cgroup = "5:rdma:/\n4:memory:/pod/a\n2:cpu,cpuacct:/\n1:name=systemd:/b\n0::/c\n";
        let expected = [
            ("memory", "/sys/fs/cgroup/memory/a"),
            ("cpu,cpuacct", "/sys/fs/cgroup/cpu,cpuacct"),
            ("name=systemd", "/sys/fs/cgroup/systemd/b"),
        ];
        let expected = expected.map(|(name, path)| (name.to_owned(), PathBuf::from(path)));
        assert_eq!(own_groups(&mounts::parse(mountinfo), cgroup), expected);
    }
}
