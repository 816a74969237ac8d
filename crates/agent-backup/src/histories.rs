//! Backups that another cluster with this cluster's ID has written to a target, or that a restore has passed over: the problems
//! in `status`, and deleting them.

use khactl_agent_state::backup::Activity;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_backup::{Ancestry, Catalog, Cutoffs, Entry, History};
use khactl_errors::codes;
use khactl_model::spec::BackupSpec;
use khactl_model::status::Problem;
use khactl_plan::maintenance::backup::is_recent_restore;

use super::lineage;
use super::targets::BackupTarget;

pub const CONTEXT: &str = "delete a foreign backup history";
/// A history written within this period counts as active. A running cluster writes segments far more often.
const ACTIVE_MS: i64 = 120_000;

/// Sets or clears a target's foreign-history problem. A listing failure is reported separately.
pub(super) async fn report(
    member: &Member,
    spec: &BackupSpec,
    target: &BackupTarget,
    ancestry: &Ancestry,
) {
    let cluster_id = &member.cluster.record.cluster_id;
    // Former hosts that return ship only segments until their next full backup is due. Listing segments is expensive.
    let with_segments = is_recent_restore(spec, member.cluster.restored_at_ms, time::wall_ms())
        || member.backup.is_failing(&target.id, Activity::History);
    let former = ancestry
        .timelines
        .iter()
        .rfind(|ancestor| with_segments && ancestor.from_ms < member.cluster.restored_at_ms);
    let read = target.with(|backend| async move {
        let former = former.map(|former| former.timeline);
        Catalog::read_tail_of(&*backend, cluster_id, former).await
    });
    let Ok(catalog) = read.await else {
        return;
    };
    let foreign = catalog.foreign(ancestry);
    let ids: Vec<&str> = foreign.iter().map(|(history, _)| &*history.id).collect();
    let found = (!ids.is_empty()).then(|| {
        let text = format!(
            "target {} holds backups that another cluster with this ID wrote: history {}",
            target.id,
            ids.join(", ")
        );
        Problem::new(codes::FOREIGN_HISTORY, text)
            .on(&member.cluster.record.host_name)
            .about(&target.id)
    });
    member.backup.note(&target.id, Activity::History, found);
}

/// Sets or clears a target's problem about data that a restore has passed over. Returns whether it could tell.
pub(super) async fn report_newer(
    member: &Member,
    target: &BackupTarget,
    ancestry: &Ancestry,
) -> bool {
    let (record, cutoffs) = (
        &member.cluster.record,
        member.cluster.state().note::<Cutoffs>(),
    );
    let mut newest = None;
    if !cutoffs.is_empty() {
        let read = target
            .with(|backend| async move { Catalog::read(&*backend, &record.cluster_id).await });
        let Ok(catalog) = read.await else {
            return false;
        };
        newest = catalog.passed_over(ancestry, &cutoffs).newest();
    }
    let host = target
        .id
        .split_once('@')
        .map_or("a control-plane host", |(_, host)| host);
    let found = newest.map(|newest| {
        let text = format!(
            "target {} holds newer data than a restore has used, up to {newest}",
            target.id
        );
        Problem::new(codes::NEWER_BACKUPS, text)
            .on(&record.host_name)
            .about(&target.id)
            .fact("ID", &newest.id)
            .fact("LOCATION", &target.location)
            .fact("MEMBER", host)
    });
    member.backup.note(&target.id, Activity::Newer, found);
    true
}

/// Deletes the foreign history or the newer data with the timeline `id` from every target, and returns a line for each.
///
/// # Errors
/// etcd does not answer, no target has it, a target has no backup of this cluster, it is not `confirmed`, or a target fails.
pub async fn delete(
    cluster: &Cluster,
    targets: &[BackupTarget],
    id: &str,
    confirmed: bool,
) -> Result<Vec<String>, AgentError> {
    let (cluster_id, (ancestry, complete)) =
        (&cluster.record.cluster_id, lineage::known(cluster).await);
    if !complete {
        let cause = "etcd does not answer, so this cluster's own history is not known for certain";
        let advice = "run the command again once etcd serves; nothing was changed";
        return Err(AgentError::new(
            codes::HISTORY_NOT_DELETED,
            CONTEXT,
            cause,
            advice,
        ));
    }
    let (mut found, mut unlisted) = (Vec::new(), Vec::new());
    for target in targets {
        match lineage::read_checked(cluster, target, &ancestry).await {
            Ok((catalog, _)) => {
                let part = deletable(&catalog, &ancestry, &cluster.state().note(), id, &target.id)?;
                found.extend(part.map(|(history, objects)| (target, history, objects)));
            }
            Err(error) => unlisted.push(format!(
                "target {} cannot be listed: {}",
                target.id, error.cause
            )),
        }
    }
    if found.is_empty() {
        unlisted.insert(0, format!("no target has a foreign history {id:?}"));
        let advice = "`khactl backup list` shows the foreign histories; this cluster's own cannot be deleted";
        return Err(AgentError::new(
            codes::HISTORY_NOT_DELETED,
            CONTEXT,
            unlisted.join("; "),
            advice,
        ));
    }
    let lines = found
        .iter()
        .map(|(target, history, _)| format!("history {history} from target {}", target.id));
    let lines: Vec<String> = lines.collect();
    if !confirmed {
        let now_ms = time::wall_ms();
        let is_active = found.iter().any(|(_, h, _)| h.to_ms + ACTIVE_MS > now_ms);
        let cause = format!(
            "this would delete {}. They may be the only backups of the cluster that wrote them{}",
            lines.join(", and "),
            if is_active {
                ", which was running less than two minutes ago"
            } else {
                ""
            }
        );
        let advice = "run the command again with `--yes`; nothing was changed";
        return Err(AgentError::new(
            codes::RESTORE_NOT_CONFIRMED,
            CONTEXT,
            cause,
            advice,
        ));
    }
    for (target, _, objects) in found {
        // Full backups last: `status` reports the history until they are gone.
        let segments = objects.segments.iter().rev().map(|s| s.path(cluster_id));
        let fulls = objects.fulls.iter().map(|(f, _)| f.path(cluster_id));
        let own_writers = ancestry.records.iter().map(|record| record.branch.writer);
        let (own_writers, timelines): (Vec<_>, _) = (own_writers.collect(), objects.timelines());
        let records = objects.records().filter(|record| {
            timelines.contains(&record.timeline) && !own_writers.contains(&record.branch.writer)
        });
        let records = records.map(|record| Entry::Record(record).path(cluster_id));
        let paths: Vec<String> = segments.chain(fulls).chain(records).collect();
        target
            .with(|backend| async move { backend.delete(&paths).await })
            .await?;
    }
    let deleted = lines.into_iter().map(|line| format!("deleted {line}"));
    Ok(deleted.chain(unlisted).collect())
}

/// The foreign history or the newer data with the timeline `id`, provided that the target keeps a backup of this cluster without it.
fn deletable(
    catalog: &Catalog,
    ancestry: &Ancestry,
    cutoffs: &Cutoffs,
    id: &str,
    target: &str,
) -> Result<Option<(History, Catalog)>, AgentError> {
    let timeline = u64::from_str_radix(id, 16).ok();
    let found = catalog
        .foreign(ancestry)
        .into_iter()
        .find(|(history, objects)| {
            let mut fulls = objects.fulls.iter();
            history.id == id || fulls.any(|(full, _)| Some(full.timeline) == timeline)
        });
    let newer = catalog.passed_over(ancestry, cutoffs);
    // Data that was passed over goes only once the restored cluster has a full backup of its own.
    let own = catalog.own(ancestry).without_undecided(ancestry, cutoffs);
    let is_newer = newer.newest().is_some_and(|newest| newest.id == id);
    let found = found.or_else(|| is_newer.then(|| (newer.describe(false), newer)));
    if found.is_some() && own.fulls.is_empty() {
        let cause = format!("target {target} would be left without a backup of this cluster");
        let advice = "run `khactl backup create` first; nothing was changed";
        return Err(AgentError::new(
            codes::HISTORY_NOT_DELETED,
            CONTEXT,
            cause,
            advice,
        ));
    }
    Ok(found)
}
