//! A limit on the CPU time of a host's processes, so that overloading them does not overload the machine.

use std::fs;
use std::path::Path;

use super::LabHost;
use crate::error::{LabError, Result};
use crate::node::cgroups;

const PERIOD_US: u32 = 25_000;
/// The weight that khactl gives an API server.
const SHARES: u32 = 2_000;

impl LabHost {
    /// Limits the running processes of this name to a percentage of one core. Returns false on a machine without the CPU controller
    /// of cgroup v1.
    pub fn cap_cpu(&self, name: &str, percent: u32) -> Result<bool> {
        let Some(group) = cgroups::create_for_cap(&self.layout, &self.state_dir)? else {
            return Ok(false);
        };
        write(&group, "cpu.shares", SHARES)?;
        write(&group, "cpu.cfs_period_us", PERIOD_US)?;
        write(&group, "cpu.cfs_quota_us", PERIOD_US / 100 * percent)?;
        self.move_into(name, &group).map(|()| true)
    }

    /// Ends the limit of [`LabHost::cap_cpu`].
    pub fn uncap_cpu(&self, name: &str) -> Result<()> {
        cgroups::own_cpu_group()?.map_or(Ok(()), |group| self.move_into(name, &group))
    }

    fn move_into(&self, name: &str, group: &Path) -> Result<()> {
        for process in self.processes_named(name) {
            let moved = write(group, "cgroup.procs", process.pid);
            if process.is_running() {
                moved?;
            }
        }
        Ok(())
    }
}

fn write(group: &Path, file: &str, value: u32) -> Result<()> {
    let path = group.join(file);
    fs::write(&path, value.to_string()).map_err(LabError::file("write", &path))
}
