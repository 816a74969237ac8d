//! The timelines that this cluster has had, which distinguish its backups from those of a clone with the same cluster ID.
//!
//! The list is stored as a sealed secret because every version preserves those, even through a restore on a clean host.

use khactl_backup::{Ancestor, Description};
use khactl_model::command::Command;
use khactl_model::state::ClusterState;
use khactl_pki::SealingKey;
use std::time::Duration;
use tokio::time::timeout;

use super::contents::Contents;
use super::create;
use crate::error::AgentError;
use crate::pki::issue;
use crate::state::cluster::Cluster;
use crate::time;

/// The name of the secret.
pub(crate) const TIMELINES: &str = "backup-timelines";
const CONTEXT: &str = "record the backups' timeline";
/// A rotation of all keys adds three timelines.
const RECORDED_MAX: usize = 256;
const ETCD_TIMEOUT: Duration = Duration::from_secs(5);

/// The timelines recorded in `state`, oldest first.
pub(super) fn recorded(state: &ClusterState, sealing: &SealingKey) -> Vec<Ancestor> {
    let text = issue::secret(state, sealing, TIMELINES).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

/// The recorded timelines, and the current one if etcd answers. Empty if neither is known.
pub(crate) async fn current(cluster: &Cluster) -> Vec<Ancestor> {
    known(cluster).await.0
}

/// Like `current`, but also returns whether etcd responded. If not, the newest timelines may be missing, because 0.2.0 records none.
pub(crate) async fn known(cluster: &Cluster) -> (Vec<Ancestor>, bool) {
    let position = async { create::etcd(CONTEXT, cluster).ok()?.position().await.ok() };
    let position = timeout(ETCD_TIMEOUT, position).await.ok().flatten();
    let state = cluster.state();
    let mut ancestors = recorded(&state, &cluster.sealing());
    if let Some(position) = &position {
        let timeline = create::timeline(&state, position.cluster_id);
        append(&mut ancestors, timeline, position.revision, time::wall_ms());
    }
    (ancestors, position.is_some())
}

/// Records the current timeline if it is new. A failure is only logged, because a backup must not depend on a leader.
pub(super) async fn update(cluster: &Cluster) {
    let ancestors = current(cluster).await;
    if ancestors != recorded(&cluster.state(), &cluster.sealing())
        && let Err(error) = record(cluster, &ancestors).await
    {
        tracing::warn!(refused = %error, "the backups' timeline was not recorded");
    }
}

async fn record(cluster: &Cluster, ancestors: &[Ancestor]) -> Result<(), AgentError> {
    let record = &cluster.record;
    let text = encode(ancestors);
    let secret = issue::seal(&cluster.sealing(), &record.cluster_id, TIMELINES, &text)?;
    let actor = format!("host:{}", record.host_name);
    cluster.propose(&actor, Command::SetSecret(secret)).await?;
    cluster.barrier().await
}

/// The content of the secret for a cluster that is restored from this backup on a clean host.
pub(crate) fn inherited(contents: &Contents, backup: &Description) -> Vec<u8> {
    let mut ancestors = recorded(&contents.state, &contents.sealing);
    append(
        &mut ancestors,
        backup.timeline,
        backup.revision,
        backup.created_at_ms,
    );
    encode(&ancestors)
}

fn append(ancestors: &mut Vec<Ancestor>, timeline: u64, revision: i64, from_ms: i64) {
    if ancestors.last().is_none_or(|a| a.timeline != timeline) {
        ancestors.drain(..ancestors.len().saturating_sub(RECORDED_MAX - 1));
        ancestors.push(Ancestor {
            timeline,
            revision,
            from_ms,
        });
    }
}

fn encode(ancestors: &[Ancestor]) -> Vec<u8> {
    serde_json::to_vec(ancestors).expect("it has only numbers")
}
