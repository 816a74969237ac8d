//! Cleans up a host that was removed from its cluster: stops the components, clears khavip's kernel state, and deletes the cluster's
//! keys. The removal is persisted across restarts.
//!
//! ```text
//! removed (KHA3021) ─ state/departed.json ─ stop components ─ remove VIP and gate ─ delete keys ─ reset khanode ─▶ complete
//!                     └ a restarted khad resumes here instead of starting as a member
//! ```
//!
//! etcd's data, the Raft log and files written by others are not touched here; see `khactl reset`.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use khactl_agent_state::agent::Agent;
use khactl_agent_state::config::sibling_binary;
use khactl_agent_state::error::{AgentError, host_error};
use khactl_agent_state::removal::RemovalRecord;
use khactl_agent_state::time;
use khactl_backup::key_file;
use khactl_errors::{chain, codes};
use khactl_host::files;
use khactl_model::component::ComponentName;
use khactl_proto::KHAVIP_LOCK;
use tokio::process::Command;

/// The grace period for each component; etcd flushes its state.
const GRACE: Duration = Duration::from_secs(5);
/// `khavip gate remove` sends some netlink requests and starts `nft` at most.
const GATE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long `khavip gate remove` is retried while another khavip holds the lock. `khavip release` is killed after 2 s.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const LOCK_RETRY: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Refuses an operation on a host that still has data from a previous membership.
///
/// # Errors
/// The host was removed, and has not been reset since.
pub fn refuse(agent: &Agent, context: &str) -> Result<(), AgentError> {
    match agent.post_removal.known() {
        None => Ok(()),
        Some(removal) => Err(AgentError::new(
            codes::OLD_CLUSTER_DATA,
            context,
            format!(
                "this host was a member of cluster {} and still has data from it",
                removal.cluster_name()
            ),
            "run `khactl reset` first. If a recovery or a restore removed this host, it may have newer data than the cluster: before \
             the reset, copy /var/lib/khactl/etcd to a safe place",
        )),
    }
}

/// Retries the cleanup until it succeeds, then keeps checking that no component runs. Never returns.
pub async fn clean_up(agent: &Agent, removal: RemovalRecord) {
    agent.post_removal.set(removal.clone());
    loop {
        let outcome = try_clean_up(agent, &removal).await;
        if agent.post_removal.record_attempt(&outcome) {
            match &outcome {
                Ok(()) => tracing::info!(
                    cluster = removal.cluster_name(),
                    "all components on this host are stopped, and the cluster's keys are deleted"
                ),
                Err(error) => {
                    tracing::warn!(code = error.code, "{error}");
                }
            }
        }
        time::pause(RETRY_INTERVAL).await;
    }
}

async fn try_clean_up(agent: &Agent, removal: &RemovalRecord) -> Result<(), AgentError> {
    // Saving fails on a full disk, but the components must be stopped regardless, so the error is returned later.
    let saved = if agent.post_removal.is_complete() {
        Ok(())
    } else {
        agent.store.save_removal(removal).await
    };
    // khavip stops first.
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
                .map_err(|error| host_error("stop a removed host's component", &error))?;
        }
    }
    if !agent.post_removal.is_complete() {
        clear_kernel(&agent.config.run_dir).await?;
        // Delete the keys only once the record is saved, or the next start would try to load them.
        saved?;
        agent.store.forget_keys().await?;
        files::remove_tree(key_file::path(&agent.config.data_dir, removal.cluster_id()))
            .await
            .map_err(|error| host_error("delete the key file of the backups", &error))?;
        khactl_agent_nodes::local::reset(&agent.config, removal.cluster_id()).await?;
    }
    Ok(())
}

/// Removes the kernel state of a stopped khavip: the VIP, the gate and its neighbour entries.
///
/// # Errors
/// Some of that state could not be removed.
pub(crate) async fn clear_kernel(run_dir: &Path) -> Result<(), AgentError> {
    remove_gate_when_unlocked(&sibling_binary("khavip"), run_dir, LOCK_TIMEOUT).await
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
                if error.cause.contains(KHAVIP_LOCK)
                    && khactl_sys::clock::boottime() < deadline =>
            {
                time::pause(LOCK_RETRY).await;
            }
            outcome => return outcome,
        }
    }
}

async fn remove_gate(khavip: &Path, run_dir: &Path) -> Result<(), AgentError> {
    let failed = |cause: String| {
        AgentError::new(
            codes::VIP_CLEANUP_FAILED,
            "remove khavip's kernel state",
            cause,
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
            let stderr = String::from_utf8_lossy(&output.stderr);
            Err(failed(stderr.lines().last().unwrap_or_default().to_owned()))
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
