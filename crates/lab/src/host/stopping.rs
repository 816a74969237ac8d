//! Graceful host shutdown.

use std::fs;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;

use super::{LabHost, Power};
use crate::deadline;
use crate::error::{LabError, Result};
use crate::processes::Process;

impl LabHost {
    /// Runs what `khactl-shutdown.service` runs on a real host. Then sends SIGTERM to `khad`, `khavip` and all remaining processes,
    /// allowing `grace` for each step, and powers off.
    pub fn stop(&self, grace: Duration) -> Result<()> {
        if self.power() != Power::On {
            return self.kill();
        }
        self.end_stalls()?;
        if self.has_agent() {
            self.stop_components()?;
        }
        for name in ["khad", "khavip"] {
            self.terminate(grace, |process| process.name == name)?;
        }
        self.terminate(grace, |_| true)?;
        self.kill()
    }

    /// Hands over the VIP, then stops the components gracefully. Both commands have their own timeouts. The power-off kills anything
    /// that they leave running.
    fn stop_components(&self) -> Result<()> {
        let path = self.log_dir().join("khad.log");
        let log = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(&path)
            .map_err(LabError::file("open", &path))?;
        let hand_over = ["hand-over".to_owned()];
        let terminate = ["end-components".to_owned()];
        let with_agents = [&self.binaries.agent_args[..], &terminate].concat();
        for (binary, arguments) in [("khavip", &hand_over[..]), ("khad", &with_agents[..])] {
            let stderr = log.try_clone().map_err(LabError::file("open", &path))?;
            let mut command = self.exec(binary)?;
            command
                .args(arguments)
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::from(stderr));
            command.status().map_err(|source| LabError::Spawn {
                binary: binary.to_owned(),
                source,
            })?;
        }
        Ok(())
    }

    /// Sends SIGTERM to the chosen processes and waits up to `grace`. The power-off kills any survivors.
    fn terminate(&self, grace: Duration, chosen: impl Fn(&Process) -> bool) -> Result<()> {
        let stopping: Vec<_> = self.processes().into_iter().filter(chosen).collect();
        for process in &stopping {
            process.signal(Signal::TERM);
        }
        let exited = || {
            Ok(stopping
                .iter()
                .all(|process| !process.is_running())
                .then_some(()))
        };
        match deadline::until("the processes exit", grace, exited) {
            Err(LabError::Deadline { .. }) => Ok(()),
            other => other,
        }
    }
}
