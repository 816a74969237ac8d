//! The faults of a host's CPU and disk.
//!
//! A loop inside the host stalls its processes or its storage again and again. Unlike a cgroup's limits, that works alike on cgroup v1
//! and v2, needs no delegated controller, and leaves nothing on the machine.

use std::process::Stdio;
use std::time::Duration;

use khactl_sys::detach::detach;
use rustix::process::{Pid, Signal, kill_process_group};

use super::LabHost;
use super::disk::STORAGE;
use crate::deadline;
use crate::error::{LabError, Result};
use crate::impair::Fault;

/// The name of the loops.
const LOOP: &str = "lab-stall";
/// khavip is not among them: its real-time priority exempts it from a shortage of CPU time.
const STALLED: [&str; 5] = [
    "khad",
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
];
const SETTLE: Duration = Duration::from_secs(10);

impl LabHost {
    /// Makes the faults of its CPU and its disk match the lab's record.
    pub(crate) fn apply_stalls(&self) -> Result<()> {
        self.stop_stalls()?;
        for fault in self.stalls()? {
            match fault {
                Fault::StuckDisk => self.fsfreeze("--freeze")?,
                Fault::SlowDisk => self.repeat(&format!(
                    "fsfreeze --freeze {STORAGE}; sleep 0.15; fsfreeze --unfreeze {STORAGE}"
                ))?,
                Fault::SlowCpu => self.repeat(&stall(&STALLED, 0.3, 0.04))?,
                Fault::SlowApiServer => self.repeat(&stall(&["kube-apiserver"], 0.8, 0.08))?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Ends the faults of its CPU and its disk. This precedes a power cut, because no signal kills a process that waits for a disk.
    pub(crate) fn end_stalls(&self) -> Result<()> {
        if self.stalls()?.is_empty() {
            return Ok(());
        }
        self.stop_stalls()?;
        self.impairments.change(|all| {
            all.retain(|found| found.host != self.name() || found.fault.is_of_network());
        })
    }

    fn stalls(&self) -> Result<Vec<Fault>> {
        let all = self.impairments.all()?.into_iter();
        let own = all.filter(|found| found.host == self.name() && !found.fault.is_of_network());
        Ok(own.map(|found| found.fault).collect())
    }

    fn stop_stalls(&self) -> Result<()> {
        deadline::until("the stalls have stopped", SETTLE, || {
            let mut left = self.processes();
            left.retain(|process| [LOOP, "fsfreeze"].contains(&process.name.as_str()));
            // Each loop leads a process group, which includes the command that it is running.
            for group in left
                .iter()
                .filter_map(|process| Pid::from_raw(process.pid.cast_signed()))
            {
                let _ = kill_process_group(group, Signal::KILL);
            }
            Ok(left.is_empty().then_some(()))
        })?;
        self.signal_each(&STALLED, Signal::CONT);
        if self.has_own_disk() {
            // This fails if the storage is not frozen, or the host is off.
            let _ = self.fsfreeze("--unfreeze");
        }
        Ok(())
    }

    fn repeat(&self, body: &str) -> Result<()> {
        let mut start = self.exec("setsid")?;
        start
            .args(["--fork", "bash", "-c", r#"exec -a "$0" bash -c "$1""#, LOOP])
            .arg(format!(": >/opt/khactl/stalling; while :; do {body}; done"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        detach(&mut start, None);
        let started = self.root_dir()?.join("opt/khactl/stalling");
        start.status().map_err(|source| LabError::Spawn {
            binary: "nsenter".to_owned(),
            source,
        })?;
        deadline::until("the stalls have begun", SETTLE, || {
            Ok(std::fs::remove_file(&started).ok())
        })
    }
}

/// One cycle, in seconds. It finds the processes anew, so that a restart does not end the fault.
fn stall(names: &[&str], stopped: f32, running: f32) -> String {
    // The kernel keeps 15 characters of a name.
    let names: Vec<_> = names.iter().map(|name| format!("{name:.15}")).collect();
    format!(
        "pids=$(pgrep -x '{}'); kill -STOP $pids; sleep {stopped}; kill -CONT $pids; sleep {running}",
        names.join("|")
    )
}
