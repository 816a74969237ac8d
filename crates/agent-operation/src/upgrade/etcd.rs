//! Prepares an upgrade of etcd's minor version: see [`etcd_log`]. Nothing changes for clients.

use std::time::Duration;

use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use khactl_agent_backup::etcd_data::trial;
use khactl_agent_backup::{ProgressText, cluster_etcd};
use khactl_agent_state::agent::Agent;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::etcd_client;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_errors::{chain, codes};
use khactl_model::spec::{KubernetesVersion, ValidSpec};
use khactl_model::state::{Host, minor_of};
use khactl_model::upgrade_plan::UpgradePlan;
use khactl_plan::maintenance::upgrade::etcd_log::{self, MemberLog, STEP};

use super::CONTEXT;
use crate::progress::Progress;

/// Entries that are appended together share an fsync.
const CONCURRENT_ENTRIES: usize = 32;
const ENTRIES_PER_ROUND: u64 = 1_000;
const STALL_MS: u64 = 60_000;
const POLL_EVERY: Duration = Duration::from_millis(200);

/// Does nothing unless the plan changes etcd's minor version.
///
/// # Errors
/// A member may replay older entries, or the new version does not start on this host's data.
pub(super) async fn prepare(
    agent: &Agent,
    member: &Member,
    spec: &ValidSpec,
    plan: &UpgradePlan,
    progress: &Progress<'_>,
) -> Result<(), AgentError> {
    let version = KubernetesVersion::parse(&plan.to.kubernetes);
    let Some(version) = version.filter(|_| minor_of(&plan.from.etcd) != minor_of(&plan.to.etcd))
    else {
        return Ok(());
    };
    let (detail, next) = (
        ProgressText::default(),
        spec.clone().with_bundle(&plan.to.bundle, version),
    );
    let work = async {
        let taken = take_snapshots(&member.cluster, &plan.from.etcd, &detail).await;
        taken.map_err(|cause| refusal(cause, "fix that first; nothing was changed"))?;
        detail.send_replace(format!(
            "starting etcd {} on a copy of this host's data",
            plan.to.etcd
        ));
        Ok(trial::start_on_copy(agent, &member.cluster, &next).await)
    };
    match progress.during(STEP, &detail, work).await? {
        Ok(()) => {}
        Err(error) if error.code == codes::INSUFFICIENT_DISK_SPACE => {
            let text = format!(
                "etcd {} was not tried on a copy of the data: {}",
                plan.to.etcd, error.cause
            );
            progress.warn(STEP, &text).await;
        }
        Err(error) if error.code == codes::PRIVATE_PROCESS_FAILED => {
            let cause = format!(
                "etcd {} does not start on a copy of this host's data: {}",
                plan.to.etcd, error.cause
            );
            return Err(refusal(
                cause,
                "remove the cause that etcd names, or use another release of it; nothing was changed",
            ));
        }
        Err(error) => return Err(error),
    }
    progress.finish(STEP).await;
    Ok(())
}

fn refusal(cause: String, advice: &str) -> AgentError {
    AgentError::new(codes::UPGRADE_CHECKS_FAILED, CONTEXT, cause, advice)
}

/// Appends empty entries until every member has taken a Raft snapshot.
async fn take_snapshots(
    cluster: &Cluster,
    from: &str,
    detail: &ProgressText,
) -> Result<(), String> {
    let etcd = cluster_etcd(CONTEXT, cluster).map_err(|error| error.cause)?;
    let goal = etcd_log::goal(&cluster.state(), from, &logs(cluster).await?)?;
    let (mut least, mut progress_ms) = (u64::MAX, 0);
    loop {
        let members = logs(cluster).await?;
        let Some((host, missing)) = etcd_log::behind(goal, &members) else {
            return Ok(());
        };
        if missing < least {
            (least, progress_ms) = (missing, time::boot_ms());
        } else if time::boot_ms() > progress_ms + STALL_MS {
            return Err(format!(
                "etcd on {host} applies no entries, so it cannot take a Raft snapshot"
            ));
        }
        detail.send_replace(format!(
            "{missing} entries until every member has taken a Raft snapshot"
        ));
        let appended = members.iter().map(|member| member.index).max().unwrap_or(0);
        let count = goal.saturating_sub(appended).min(ENTRIES_PER_ROUND);
        if count == 0 {
            time::pause(POLL_EVERY).await;
        }
        let entries = stream::iter(0..count).map(|_| etcd.append_empty_entry());
        let done = entries
            .buffer_unordered(CONCURRENT_ENTRIES)
            .try_collect::<()>();
        done.await.map_err(|error| chain(&error))?;
    }
}

async fn logs(cluster: &Cluster) -> Result<Vec<MemberLog>, String> {
    let state = cluster.state();
    let reads: Vec<_> = state
        .hosts
        .values()
        .map(|host| log_of(cluster, host))
        .collect();
    try_join_all(reads).await
}

async fn log_of(cluster: &Cluster, host: &Host) -> Result<MemberLog, String> {
    let client = etcd_client::connect(&cluster.config, &[host.etcd_client_url()], CONTEXT);
    let status = client.map_err(|error| error.cause)?.status().await;
    let status = status
        .map_err(|error| format!("etcd on {} does not answer: {}", host.name, chain(&error)))?;
    Ok(MemberLog {
        host: host.name.clone(),
        version: status.version,
        index: status.index,
        applied: status.applied,
    })
}
