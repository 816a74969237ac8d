//! Fetches a backup and verifies all of it. Nothing but a temporary directory is written.

use khactl_backup::{Catalog, Keys, Manifest, Point, Target, fold, read_archive};
use khactl_model::component::ComponentName;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::contents::Contents;
use super::rebuild::{CHANGES, Data, SNAPSHOT};
use super::work::{self, WorkDir, require_room};
use super::{Note, blocking, io_refused, refused};
use crate::config::Config;
use crate::refused::Refused;

const DOING: &str = "verify the backup";
const DOWNLOAD: &str = "archive";

/// Where a backup comes from.
#[derive(Debug)]
pub(crate) enum Source {
    /// One archive.
    File(PathBuf),
    /// Archives and segments.
    Target(Arc<dyn Target>),
}

/// Which backup is wanted, and what opens it.
pub(crate) struct Wanted {
    /// `None`: whichever cluster the source has.
    pub cluster_id: Option<String>,
    /// `None`: the newest that can be restored, also if a gap follows it.
    pub point: Option<Point>,
    pub keys: Keys,
    /// The fingerprint that must have signed it.
    pub signer: Option<String>,
}

/// A backup that is whole and authentic.
pub(crate) struct Verified {
    pub manifest: Manifest,
    pub contents: Contents,
    pub data: Data,
    /// The revision and the time that the data stands at.
    pub revision: i64,
    pub at_ms: i64,
}

/// Unpacks and verifies the archive, and folds the segments up to the point.
///
/// # Errors
/// By name: the key, the signer, damage, a missing segment, a point outside the range, another cluster, or disk space.
pub(crate) async fn verify(
    config: &Config,
    source: &Source,
    wanted: Wanted,
    note: &Note,
) -> Result<Verified, Refused> {
    let failed = |error: khactl_backup::Error| refused(DOING, &error);
    let work = WorkDir::new(config)?;
    let (archive, chain) = match source {
        Source::File(_)
            if wanted
                .point
                .is_some_and(|point| !matches!(point, Point::Latest)) =>
        {
            let advice =
                "specify the directory or bucket that contains the archive and its segments";
            return Err(Refused::new(
                "KHA2508",
                DOING,
                "a single archive can be restored only to the time at which it was taken",
                advice,
            ));
        }
        Source::File(path) => (path.clone(), None),
        Source::Target(target) => {
            let cluster_id = cluster_in(&**target, wanted.cluster_id.as_deref()).await?;
            let catalog = Catalog::read(&**target, &cluster_id)
                .await
                .map_err(failed)?;
            let chain = wanted.point.map_or_else(
                || catalog.choose_restorable(),
                |point| catalog.choose(point),
            );
            let chain = chain.map_err(failed)?;
            let path = chain.full.path(&cluster_id);
            let archive = target
                .local_path(&path)
                .unwrap_or_else(|| work.path(DOWNLOAD));
            if archive == work.path(DOWNLOAD) {
                require_room(DOING, &work.path(""), chain.size)?;
                let told = |done: u64| {
                    drop(note.send_replace(format!(
                        "downloaded {} of {} MiB",
                        done >> 20,
                        chain.size >> 20
                    )));
                };
                target.get(&path, &archive, &told).await.map_err(failed)?;
            }
            (archive, Some((target, chain, catalog.highest_revision())))
        }
    };
    let (manifest, contents) = unpack(&work, &archive, &wanted, note).await?;
    work::remove(&work.path(DOWNLOAD));
    let description = &manifest.description;
    let (mut revision, mut at_ms, mut highest) = (
        description.revision,
        description.created_at_ms,
        description.revision,
    );
    if let Some((target, chain, highest_listed)) = chain {
        let told =
            |done, all| drop(note.send_replace(format!("verified {done} of {all} segments")));
        let folded = fold(
            &**target,
            &chain,
            &manifest,
            &wanted.keys,
            &work.path(CHANGES),
            &told,
        )
        .await;
        let folded = folded.map_err(failed)?;
        (revision, at_ms, highest) = (folded.revision, folded.at_ms, highest_listed);
    }
    let data = Data {
        work,
        snapshot_revision: description.revision_from,
        highest_revision: highest,
    };
    Ok(Verified {
        manifest,
        contents,
        data,
        revision,
        at_ms,
    })
}

async fn cluster_in(target: &dyn Target, wanted: Option<&str>) -> Result<String, Refused> {
    let found = target
        .clusters()
        .await
        .map_err(|error| refused(DOING, &error))?;
    match (wanted, found.as_slice()) {
        (_, []) => Err(Refused::new(
            "KHA2509",
            DOING,
            "the source holds no backup",
            "check the path or URL, including its prefix",
        )),
        (Some(id), _) if found.iter().any(|other| other == id) => Ok(id.to_owned()),
        (Some(id), _) => Err(other_cluster(&found.join(", "), id)),
        (None, [only]) => Ok(only.clone()),
        (None, _) => Err(Refused::new(
            "KHA2510",
            DOING,
            format!(
                "the source holds backups of several clusters: {}",
                found.join(", ")
            ),
            "select one with `--cluster ID`; `khactl backup list SOURCE` shows them",
        )),
    }
}

async fn unpack(
    work: &WorkDir,
    archive: &Path,
    wanted: &Wanted,
    note: &Note,
) -> Result<(Manifest, Contents), Refused> {
    let input = File::open(archive).map_err(|error| io_refused(DOING, archive, &error))?;
    let mut snapshot = work.create(SNAPSHOT, work::owner_of(ComponentName::Etcd).await?)?;
    // etcd's data directory is made from a copy of the snapshot.
    let (room, keys) = (work::room(&work.path("")) / 2, wanted.keys.clone());
    note.send_replace("unpacking the archive".to_owned());
    let opened = blocking(move || read_archive(input, &keys, None, &mut snapshot, room))
        .await
        .map_err(|error| refused(DOING, &error))?;
    let manifest = opened.manifest;
    let description = &manifest.description;
    // Before the signer, which differs too and would explain less.
    if let Some(id) = wanted
        .cluster_id
        .as_ref()
        .filter(|id| **id != description.cluster_id)
    {
        return Err(other_cluster(
            &format!("{} ({})", description.cluster_name, description.cluster_id),
            id,
        ));
    }
    let digits = |fingerprint: &str| {
        fingerprint
            .trim_start_matches("sha256:")
            .to_ascii_lowercase()
    };
    if let Some(signer) = wanted
        .signer
        .as_ref()
        .filter(|signer| digits(signer) != digits(&manifest.signer))
    {
        return Err(Refused::new(
            "KHA2506",
            DOING,
            format!(
                "the archive is signed by {}, and not by {signer}",
                manifest.signer
            ),
            "do not restore it unless you know where it comes from; `--signer` names the expected fingerprint",
        ));
    }
    Ok((manifest, Contents::parse(DOING, opened.entries)?))
}

pub(crate) fn other_cluster(found: &str, wanted: &str) -> Refused {
    Refused::new(
        "KHA2521",
        DOING,
        format!("the backup belongs to another cluster: {found}, not {wanted}"),
        "use a backup of this cluster, or restore the other one on a clean host; nothing was changed",
    )
}
