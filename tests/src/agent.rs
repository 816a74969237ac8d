//! Stops and starts a host's agent without touching its components.

use std::os::unix::net::UnixStream;
use std::process::Stdio;

use khactl_lab::{BINARIES_DIR, Signal};

use crate::cluster::Cluster;
use crate::{SOON, until};

impl Cluster {
    /// Sends SIGKILL to a host's `khad` and waits until it has exited. Its components keep running.
    #[track_caller]
    pub fn kill_agent(&self, host: &str) {
        self.stop_agent(host, Signal::KILL);
    }

    /// The same with any terminating signal. SIGTERM stops it gracefully.
    #[track_caller]
    pub fn stop_agent(&self, host: &str, signal: Signal) {
        let lab_host = self.host(host);
        // More than one: a child between fork and exec is still named after its parent.
        let ended = lab_host.signal("khad", signal);
        assert!(ended > 0, "{host} runs no agent");
        until(&format!("khad of {host} is dead"), SOON, || {
            // A process loses its name before its last thread closes its files.
            let listens = lab_host
                .run_dir()
                .is_ok_and(|run| UnixStream::connect(run.join("khad.sock")).is_ok());
            (lab_host.processes_named("khad").is_empty() && !listens).then_some(())
        });
    }

    /// Starts a host's `khad`; returns when it listens.
    #[track_caller]
    pub fn start_agent(&self, host: &str) {
        if let Err(error) = self.host(host).start_agent() {
            panic!("{error}");
        }
    }

    /// Kills a host's `khad` and restarts it with this host name, address and environment.
    #[track_caller]
    pub fn restart_agent_as(&self, host: &str, name: &str, address: &str, env: &[(&str, &str)]) {
        self.kill_agent(host);
        let lab_host = self.host(host);
        let mut start = match lab_host.exec("sh") {
            Ok(command) => command,
            Err(error) => panic!("{error}"),
        };
        start
            .args(["-c", khactl_lab::START_AGENT, "sh"])
            .arg(format!("{BINARIES_DIR}/khad"))
            .args(["--host-name", name, "--advertise-address", address])
            .envs(env.iter().copied())
            .stdin(Stdio::null());
        assert!(
            start.status().is_ok_and(|status| status.success()),
            "khad of {host} cannot be started"
        );
        until(&format!("khad of {host} listens"), SOON, || {
            let socket = lab_host.run_dir().ok()?.join("khad.sock");
            UnixStream::connect(socket).ok().map(drop)
        });
    }

    /// Kills a host's `khad` and restarts it with its normal identity.
    #[track_caller]
    pub fn restart_agent(&self, host: &str) {
        self.kill_agent(host);
        self.start_agent(host);
    }
}
