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
use crate::refused::{Refused, chain, host_refused};
use crate::state::agent::Agent;
use crate::state::removal::RemovalRecord;
use crate::time;

/// A component may take so long to end in order; etcd writes its state out.
const GRACE: Duration = Duration::from_secs(5);
/// `khavip gate remove` sends some netlink requests and starts `nft` at most.
const GATE_TIMEOUT: Duration = Duration::from_secs(10);
/// Between two tries.
const AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Refuses what a host must not begin that still has the rest of another membership on it.
///
/// # Errors
/// It was removed, and not reset since.
pub(crate) fn refuse(agent: &Agent, doing: &str) -> Result<(), Refused> {
    match agent.post_removal.known() {
        None => Ok(()),
        Some(removal) => Err(Refused::new(
            "KHA2092",
            doing,
            format!(
                "this host was one of cluster {}, and what it had of that is still here",
                removal.cluster_name()
            ),
            "take it away first: `khactl reset`",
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
                    "nothing of the cluster runs here any more, and its keys are gone"
                ),
                Err(refused) => {
                    tracing::warn!(code = refused.code, "{refused}");
                }
            }
        }
        time::pause(AGAIN_AFTER).await;
    }
}

async fn conclude(agent: &Agent, removal: &RemovalRecord) -> Result<(), Refused> {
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
                .map_err(|error| host_refused("end a removed host's component", &error))?;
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
pub(crate) async fn clear_kernel(run_dir: &Path) -> Result<(), Refused> {
    let khavip = beside_khad("khavip");
    let failed = |wrong: String| {
        Refused::new(
            "KHA3022",
            "take away what khavip left in the kernel",
            wrong,
            "mend what is named; it is tried again. By hand: `khavip gate remove`",
        )
    };
    let run = Command::new(&khavip)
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
        Err(_) => Err(failed(format!("{} did not end", khavip.display()))),
    }
}
