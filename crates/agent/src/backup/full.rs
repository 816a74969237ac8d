//! Stores a full backup in targets, and prunes them.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use khactl_backup::{Catalog, FullName, Manifest, Retention};
use khactl_host::files::Owner;
use khactl_model::command::Command;
use khactl_model::spec::BackupSpec;
use khactl_model::state::BackupRecord;

use super::create::{self, DOING};
use super::targets::Place;
use super::work::{WorkDir, require_room};
use crate::refused::Refused;
use crate::state::backup::Activity;
use crate::state::node::Node;

const ARCHIVE: &str = "archive";

/// A backup that has reached at least one place.
#[derive(Debug)]
pub(crate) struct Stored {
    pub manifest: Manifest,
    /// Where it is.
    pub locations: Vec<String>,
    pub warnings: Vec<String>,
}

/// Takes a backup and stores it in `places`. With `record`, it becomes the cluster's newest as soon as one place has it.
///
/// # Errors
/// It could not be taken, or reached no place.
pub(crate) async fn store(
    node: &Node,
    spec: &BackupSpec,
    places: &[Place],
    record: bool,
    progress: &(dyn Fn(u64, u64) + Send + Sync),
) -> Result<Stored, Refused> {
    let _one = node.backup.full.lock().await;
    let work = WorkDir::new(&node.config)?;
    // The archive shares a disk with etcd, and may not compress at all.
    let size = create::etcd(DOING, node)?
        .status()
        .await
        .map_or(0, |status| status.db_size);
    require_room(DOING, &work.path(""), size)?;
    let recipients = create::recipients(&spec.recipients)?;
    let taken = create::take(
        node,
        Some(recipients),
        work.create(ARCHIVE, Owner::ROOT)?,
        progress,
    )
    .await?;
    let description = &taken.manifest.description;
    let (path, file) = (
        FullName::of(description).path(&description.cluster_id),
        work.path(ARCHIVE),
    );
    let mut unrecorded = record.then(|| BackupRecord {
        created_at_ms: description.created_at_ms,
        host_name: description.host.clone(),
        revision: description.revision,
        inputs: taken.inputs.clone(),
    });
    let (mut outcomes, mut warnings) = (Vec::new(), taken.warnings.clone());
    let mut uploads = FuturesUnordered::new();
    for place in places {
        uploads.push(upload(node, spec, place, &path, &file));
    }
    while let Some((id, outcome)) = uploads.next().await {
        if let Some(record) = unrecorded.take_if(|_| outcome.is_ok()) {
            let actor = format!("host:{}", node.member.host_name);
            match node.propose(&actor, Command::RecordBackup(record)).await {
                Ok(_) => drop(node.barrier().await),
                Err(refused) => warnings.push(format!(
                    "the backup is stored, but `status` will not show it: {}",
                    refused.wrong
                )),
            }
        }
        outcomes.push((id, outcome));
    }
    drop(uploads);
    let failures: Vec<_> = outcomes
        .iter()
        .filter_map(|(id, outcome)| Some((id, outcome.as_ref().err()?)))
        .collect();
    let lines: Vec<_> = failures
        .iter()
        .map(|(id, failure)| format!("target {id}: {}", failure.wrong))
        .collect();
    if let Some((_, first)) = failures.first().filter(|_| failures.len() == places.len()) {
        return Err(Refused::new(
            &first.code,
            DOING,
            lines.join("\n"),
            first.advice.clone(),
        ));
    }
    warnings.extend(lines);
    tracing::info!(path, "a full backup was stored");
    Ok(Stored {
        manifest: taken.manifest,
        locations: outcomes
            .into_iter()
            .filter_map(|(id, outcome)| Some(format!("{id}: {}", outcome.ok()?)))
            .collect(),
        warnings,
    })
}

/// Prunes only after a success, so a failing target keeps what it has.
async fn upload(
    node: &Node,
    spec: &BackupSpec,
    place: &Place,
    path: &str,
    file: &std::path::Path,
) -> (String, Result<String, Refused>) {
    let stored = place
        .with(|target| async move { target.put(path, file).await })
        .await;
    place.note(node, Activity::Full, stored.as_ref().err());
    if stored.is_ok() {
        let kept = spec.retention;
        let retention = Retention {
            count: kept.count,
            hourly: kept.hourly,
            daily: kept.daily,
            weekly: kept.weekly,
            monthly: kept.monthly,
        };
        let cluster_id = &node.member.cluster_id;
        let pruned = place.with(|target| async move {
            let old = Catalog::read(&*target, cluster_id)
                .await?
                .prunable(&retention, cluster_id);
            target.delete(&old).await
        });
        place.note(node, Activity::Prune, pruned.await.err().as_ref());
    }
    (
        place.id.clone(),
        stored.map(|()| format!("{}/{path}", place.location)),
    )
}
