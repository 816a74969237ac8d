//! Deletes the backups of a target that the retention no longer keeps.
//!
//! This is the automatic action `prune`.

use khactl_backup::{Ancestry, Keys, Retention, read_archive};
use khactl_model::spec::BackupSpec;
use khactl_plan::maintenance::backup::is_recent_restore;
use std::fs::File;

use super::targets::BackupTarget;
use super::work::{WorkDir, require_space, usable_space};
use super::{backup_error, blocking, io_error, lineage, with_cluster_keys};
use crate::error::AgentError;
use crate::state::backup::Activity;
use crate::state::cluster::Cluster;
use crate::state::member::Member;
use crate::time;

const CONTEXT: &str = "prune a backup target";
/// Pruning pauses for this long after a restore on a clean host. The original cluster may still be running, which is only detectable
/// once it writes again.
const AFTER_RESTORE_MS: u64 = 5 * 60_000;

/// What is known of the newest full backup in a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Newest {
    /// This host has just stored it.
    JustStored,
    /// It may have been damaged since it was stored.
    Unverified,
}

/// Prunes a target, and sets or clears its problem. Returns whether that succeeded.
pub(super) async fn prune(
    member: &Member,
    spec: &BackupSpec,
    target: &BackupTarget,
    newest: Newest,
) -> bool {
    if member.cluster.restored_at_ms.abs_diff(time::wall_ms()) < AFTER_RESTORE_MS {
        return false;
    }
    // Without etcd's cluster ID, the newest history may look like another cluster's.
    let (ancestry, true) = lineage::known(&member.cluster).await else {
        return false;
    };
    let failure = delete_expired(&member.cluster, spec, target, &ancestry, newest)
        .await
        .err();
    target.set_problem(member, Activity::Prune, failure.as_ref());
    failure.is_none()
}

async fn delete_expired(
    cluster: &Cluster,
    spec: &BackupSpec,
    target: &BackupTarget,
    ancestry: &Ancestry,
    newest: Newest,
) -> Result<(), AgentError> {
    let cluster_id = &cluster.record.cluster_id;
    let (catalog, checked) = lineage::read_checked(cluster, target, ancestry).await?;
    lineage::replace_damaged(cluster, target, ancestry, &checked.damaged).await?;
    let (kept, unverified) = (spec.retention, newest == Newest::Unverified);
    // If the newest is on another host, or this disk is too full for a copy, it cannot be verified, so the one before it stays too.
    let largest = catalog.fulls.iter().map(|(_, size)| *size).max();
    let verifiable =
        target.readable && largest.unwrap_or(0) <= usable_space(&cluster.config.data_dir);
    let least = if unverified && !verifiable { 2 } else { 1 };
    let retention = Retention {
        count: kept.count.max(least),
        hourly: kept.hourly,
        daily: kept.daily,
        weekly: kept.weekly,
        monthly: kept.monthly,
    };
    let is_recent = is_recent_restore(spec, cluster.restored_at_ms, time::wall_ms());
    let catalog = catalog
        .without_undecided(ancestry, &cluster.state().note())
        .without_shared(ancestry, cluster.restored_at_ms, is_recent)
        .without_unconfirmed(ancestry, &checked);
    let expired = &catalog.prunable(&retention, cluster_id, ancestry);
    if unverified && verifiable && !expired.is_empty() {
        let fulls = catalog.own(ancestry).fulls.into_iter();
        let mut fulls = fulls.map(|(full, size)| (full.path(cluster_id), size));
        if let Some((path, size)) = fulls.rfind(|(path, _)| !expired.contains(path)) {
            verify(cluster, target, &path, size).await?;
        }
    }
    target
        .with(|backend| async move { backend.delete(expired).await })
        .await
}

/// Reads a whole archive.
async fn verify(
    cluster: &Cluster,
    target: &BackupTarget,
    path: &str,
    size: u64,
) -> Result<(), AgentError> {
    let work = WorkDir::new(&cluster.config)?;
    require_space(CONTEXT, &work.path(""), size)?;
    let copy = &work.path("archive");
    target
        .with(|backend| async move { backend.get(path, copy, &|_| ()).await })
        .await?;
    let input = File::open(copy).map_err(|error| io_error(CONTEXT, copy, &error))?;
    let keys = with_cluster_keys(cluster, Keys::default());
    let read = blocking(move || read_archive(input, &keys, None, &mut std::io::sink(), u64::MAX));
    read.await.map(drop).map_err(|error| AgentError {
        cause: format!("the newest one, {path}, cannot be verified: {error}"),
        advice: "run `khactl backup create`; if the target has no room for it, move that file elsewhere first".to_owned(),
        ..backup_error(CONTEXT, &error)
    })
}
