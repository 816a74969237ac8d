//! What a host does once it is no host of its cluster any more: nothing of it runs on, nothing of it stays in the
//! kernel, and no key of the cluster stays on the disk. Being removed survives a restart.
//!
//! ```text
//! removed (KHA3021) ─ state/departed.json ─ components ended ─ VIP and gate gone ─ keys gone ─▶ concluded
//!                     └ a later start of khad goes on from here, and starts no member
//! ```
//!
//! It never touches etcd's data, the log of consensus, or what others wrote: that is `khactl reset`'s.

use khactl_model::component::ComponentName;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

use crate::config::beside_khad;
use crate::error::{AgentError, chain, host_refused};
use crate::state::agent::Agent;
use crate::state::removal::RemovalRecord;
use crate::time;

/// A component may take so long to end in order; etcd writes its state out.
const GRACE: Duration = Duration::from_secs(5);
/// `khavip gate remove` sends some netlink requests and starts `nft` at most.
const GATE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long `khavip gate remove` is retried while another khavip holds the lock. `khavip release` is killed after 2 s.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const LOCK_RETRY: Duration = Duration::from_millis(50);
/// The lock's file, which khavip's error names.
const LOCK: &str = "khavip.lock";
/// Between two tries.
const AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Refuses what a host must not begin that still has the rest of another membership on it.
///
/// # Errors
/// It was removed, and not reset since.
pub(crate) fn refuse(agent: &Agent, doing: &str) -> Result<(), AgentError> {
    match agent.post_removal.known() {
        None => Ok(()),
        Some(removal) => Err(AgentError::new(
            "KHA2092",
            doing,
            format!(
                "this host was a member of cluster {} and still has data from it",
                removal.cluster_name()
            ),
            "run `khactl reset` first. If a recovery or a restore removed this host, it may have newer data than the cluster: before \
             the reset, copy /var/lib/khactl/etcd to a safe place",
        )),
    }
}

/// Tries until nothing is left to do, and then once in a while whether that is still so.
pub(crate) async fn clean_up(agent: &Agent, removal: RemovalRecord) {
    agent.post_removal.set(removal.clone());
    loop {
        let outcome = conclude(agent, &removal).await;
        if agent.post_removal.tried(&outcome) {
            match &outcome {
                Ok(()) => tracing::info!(
                    cluster = removal.cluster_name(),
                    "all components on this host are stopped, and the cluster's keys are deleted"
                ),
                Err(refused) => {
                    tracing::warn!(code = refused.code, "{refused}");
                }
            }
        }
        time::pause(AGAIN_AFTER).await;
    }
}

async fn conclude(agent: &Agent, removal: &RemovalRecord) -> Result<(), AgentError> {
    // On a full disk it cannot be written down, and all the same nothing of the cluster may run on.
    let kept = if agent.post_removal.is_concluded() {
        Ok(())
    } else {
        agent.store.save_removal(removal).await
    };
    // khavip is the first of them.
    for name in ComponentName::ALL {
        let running = agent
            .processes
            .facts()
            .get(&name)
            .is_some_and(|process| process.running);
        if running {
            agent
                .processes
                .stop(name, GRACE)
                .await
                .map_err(|error| host_refused("stop a removed host's component", &error))?;
        }
    }
    if !agent.post_removal.is_concluded() {
        clear_kernel(&agent.config.run_dir).await?;
        // Without the record the next start would look for them.
        kept?;
        agent.store.forget_keys().await?;
    }
    Ok(())
}

/// Takes away what this host's khavip, which has ended, left in the kernel: the VIP, the gate, its neighbour entries.
///
/// # Errors
/// Some of it is there still.
pub(crate) async fn clear_kernel(run_dir: &Path) -> Result<(), AgentError> {
    remove_gate_when_unlocked(&beside_khad("khavip"), run_dir, LOCK_TIMEOUT).await
}

/// The lock can outlive khavip: `khavip release` takes it when khavip exits, and so does a `khavip gate remove` that a
/// reset has just interrupted.
async fn remove_gate_when_unlocked(
    khavip: &Path,
    run_dir: &Path,
    timeout: Duration,
) -> Result<(), AgentError> {
    let deadline = khactl_sys::clock::boottime() + timeout;
    loop {
        match remove_gate(khavip, run_dir).await {
            Err(error)
                if error.wrong.contains(LOCK) && khactl_sys::clock::boottime() < deadline =>
            {
                time::pause(LOCK_RETRY).await;
            }
            outcome => return outcome,
        }
    }
}

async fn remove_gate(khavip: &Path, run_dir: &Path) -> Result<(), AgentError> {
    let failed = |wrong: String| {
        AgentError::new(
            "KHA3022",
            "remove khavip's kernel state",
            wrong,
            "fix the error above; khad retries automatically. To clean up manually, run `khavip gate remove`",
        )
    };
    let run = Command::new(khavip)
        .args(["gate", "remove", "--run-dir"])
        .arg(run_dir)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .output();
    match tokio::time::timeout(GATE_TIMEOUT, run).await {
        Ok(Ok(output)) if output.status.success() => Ok(()),
        Ok(Ok(output)) => {
            let said = String::from_utf8_lossy(&output.stderr);
            Err(failed(said.lines().last().unwrap_or_default().to_owned()))
        }
        Ok(Err(error)) => Err(failed(format!("{}: {}", khavip.display(), chain(&error)))),
        Err(_) => Err(failed(format!("{} did not stop", khavip.display()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    /// Runs a khavip that fails three times with `error`. Returns the outcome and the number of attempts.
    async fn attempts(error: &str, timeout: Duration) -> (Result<(), AgentError>, usize) {
        let directory = tempfile::tempdir().unwrap();
        let (khavip, run_dir) = (directory.path().join("khavip"), directory.path());
        let script = format!(
            "#!/bin/sh\necho >>\"$4/attempts\"\n[ $(wc -l <\"$4/attempts\") -gt 3 ] && exit\necho '{error}' >&2\nexit 1\n"
        );
        std::fs::write(&khavip, script).unwrap();
        std::fs::set_permissions(&khavip, std::fs::Permissions::from_mode(0o755)).unwrap();
        let outcome = remove_gate_when_unlocked(&khavip, run_dir, timeout).await;
        let attempts = std::fs::read(run_dir.join("attempts")).unwrap().len();
        (outcome, attempts)
    }

    #[tokio::test]
    async fn only_a_held_lock_is_waited_for_and_not_forever() {
        let held = "another khavip holds /run/khactl/khavip.lock: stop it first";
        let (outcome, count) = attempts(held, Duration::from_mins(1)).await;
        assert!(outcome.is_ok() && count == 4, "{outcome:?} after {count}");
        for (error, timeout) in [(held, Duration::ZERO), ("no netlink", LOCK_TIMEOUT)] {
            let (outcome, count) = attempts(error, timeout).await;
            assert_eq!((outcome.unwrap_err().code.as_str(), count), ("KHA3022", 1));
        }
    }
}
