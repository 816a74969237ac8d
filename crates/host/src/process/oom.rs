//! Makes supervised processes the OOM killer's last choice. -1000 would exempt them, even if they leak.

use std::fs::OpenOptions;
use std::io::Write as _;

use khactl_sys::pidfd::PidFd;

use super::ProcessName;

/// Upstream's scores: that of a node-critical Pod for a component, and that of `containerd.service`, to which its shims add one. The
/// kubelet sets its own, from its configuration.
fn score(name: ProcessName) -> Option<&'static str> {
    match name {
        ProcessName::Component(_) => Some("-997"),
        ProcessName::Containerd => Some("-999"),
        ProcessName::Kubelet => None,
    }
}

/// Sets the score of a started or adopted process. Best effort: it needs CAP_SYS_RESOURCE.
pub(super) fn protect(name: ProcessName, process: &PidFd) {
    let Some(score) = score(name) else { return };
    let path = format!("/proc/{}/oom_score_adj", process.pid());
    // If the process still runs after the file was opened, the file is its own and not that of a reused PID.
    if let Ok(mut file) = OpenOptions::new().write(true).open(path)
        && process.has_exited().is_ok_and(|exited| !exited)
        && let Err(error) = file.write_all(score.as_bytes())
    {
        tracing::debug!(component = %name, %error, "cannot set the OOM score");
    }
}
