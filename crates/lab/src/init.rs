//! A host's init process: PID 1 of its namespaces. The host is on while it runs.
//!
//! It sets up the mounts (`boot.sh`) and reaps orphans. When it exits, the kernel kills the host's other processes.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use khactl_sys::detach::detach;
use rustix::process::Signal;

use crate::binaries::Binaries;
use crate::cgroup::HostCgroup;
use crate::deadline;
use crate::error::{LabError, Result};
use crate::layout::HostLayout;
use crate::processes::{Process, all_in, identity, namespace};

/// The script that sets up the mounts and then acts as init.
const BOOT: &str = include_str!("boot.sh");

/// The name of the idle child that init waits for.
const IDLE: &str = "lab-idle";

/// For SIGSTOP and SIGCONT to take effect; milliseconds, unless the machine is swapping.
const SETTLE: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct InitProcess {
    process: Process,
}

impl InitProcess {
    /// Finds the init process of a running host.
    pub(crate) fn find(host: &HostLayout, state_dir: &Path) -> Result<Self> {
        let off = || LabError::HostOff {
            host: host.name.clone(),
        };
        let text = fs::read_to_string(pid_file(host, state_dir)).map_err(|_| off())?;
        let pid: u32 = text.trim().parse().map_err(|_| off())?;
        // The PID may have been reused after a crash.
        let netns = identity(&host.netns_file()).ok_or_else(off)?;
        if namespace(pid, "net") == Some(netns) {
            Ok(Self::of(pid))
        } else {
            Err(off())
        }
    }

    /// Starts init in the host's network namespace and in new mount, UTS and PID namespaces. Returns once the mounts are set up.
    pub(crate) fn start(
        host: &HostLayout,
        state_dir: &Path,
        binaries: &Binaries,
        node: bool,
    ) -> Result<Self> {
        let cgroup = HostCgroup::create(&host.netns, node).map(|cgroup| cgroup.procs_file());
        let spawn_error = |source| LabError::Spawn {
            binary: "sh".to_owned(),
            source,
        };
        let enter = r#"[ -z "$1" ] || echo 0 >"$1"; shift; exec setsid --fork nsenter "$@" 2>&1"#;
        let mut boot = Command::new("sh");
        boot.args(["-c", enter, "sh"])
            .arg(cgroup.unwrap_or_default())
            .arg(format!("--net={}", host.netns_file().display()))
            .args(["--", "unshare", "--mount", "--uts", "--pid", "--fork"])
            .args(["--propagation", "private", "--"])
            .args(["bash", "-c", BOOT, "lab-init", &host.name])
            .arg(&host.disk)
            .arg(binaries.dir.clone().unwrap_or_default())
            .args(binaries.bundle.iter().chain(&binaries.node_bundle))
            .stdin(Stdio::null())
            .stdout(Stdio::piped());
        // The host may outlive the caller, so it must not inherit locks or pipes.
        detach(&mut boot, None);
        let mut boot = boot.spawn().map_err(spawn_error)?;
        // Do not read to EOF: init's parent holds the pipe open until the host is killed. Only a failed boot closes it.
        let output = boot.stdout.take().map(BufReader::new);
        let mut lines = Vec::new();
        let mut ready = None;
        for line in output.into_iter().flat_map(BufRead::lines) {
            let line = line.map_err(spawn_error)?;
            ready = line.strip_prefix("ready ").and_then(|pid| pid.parse().ok());
            if ready.is_some() {
                break;
            }
            lines.push(line);
        }
        // `setsid` forks and exits, so the host is not a child of this process.
        boot.wait().map_err(spawn_error)?;
        let pid: u32 = ready.ok_or_else(|| LabError::Boot {
            host: host.name.clone(),
            output: lines.join("; "),
        })?;
        let file = pid_file(host, state_dir);
        fs::write(&file, pid.to_string()).map_err(LabError::file("write", &file))?;
        Ok(Self::of(pid))
    }

    /// Removes the PID file.
    pub(crate) fn forget(host: &HostLayout, state_dir: &Path) -> Result<()> {
        let file = pid_file(host, state_dir);
        match fs::remove_file(&file) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(LabError::file("remove", file)(error))
            }
            _ => Ok(()),
        }
    }

    /// The PID in the machine's namespace.
    pub(crate) fn pid(&self) -> u32 {
        self.process.pid
    }

    /// Whether SIGSTOP has stopped it.
    pub(crate) fn is_stopped(&self) -> bool {
        self.process.is_stopped()
    }

    /// Kills init, which makes the kernel kill the host's other processes.
    pub(crate) fn kill(&self) {
        self.process.signal(Signal::KILL);
    }

    /// All processes of the host but this one and its idle child.
    pub(crate) fn others(&self) -> Vec<Process> {
        let is_other = |process: &Process| process.pid != self.process.pid && process.name != IDLE;
        self.everything().into_iter().filter(is_other).collect()
    }

    /// Sends SIGSTOP or SIGCONT to every process of the host until it has taken effect for all.
    pub(crate) fn signal_everything(&self, signal: Signal) -> Result<()> {
        deadline::until(
            "all processes of the host are paused or resumed",
            SETTLE,
            || {
                let all = self.everything();
                for process in &all {
                    process.signal(signal);
                }
                let followed = all
                    .iter()
                    .all(|process| process.is_stopped() == (signal == Signal::STOP));
                Ok(followed.then_some(()))
            },
        )
    }

    fn everything(&self) -> Vec<Process> {
        namespace(self.process.pid, "pid")
            .map(|pids| all_in("pid", pids))
            .unwrap_or_default()
    }

    fn of(pid: u32) -> Self {
        Self {
            process: Process {
                pid,
                name: "lab-init".to_owned(),
            },
        }
    }
}

fn pid_file(host: &HostLayout, state_dir: &Path) -> PathBuf {
    state_dir.join(format!("{}.pid", host.name))
}
