//! The directories and buckets that may hold a cluster's backups.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use khactl_agent_state::cluster::Cluster;
use khactl_backup::key_file::BUILT_IN_DIRECTORY;
use khactl_backup::{Catalog, Directory, SegmentName, Target};
use khactl_model::spec::{S3Spec, TargetSpec, ValidSpec};
use tokio::time::timeout;

use crate::blocking;
use crate::contents::Contents;
use crate::targets::{credentials_in, open_s3, open_targets};

/// The cluster is down meanwhile, so a target that does not answer gets little time.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
const LIST_TIMEOUT: Duration = Duration::from_mins(2);

/// A target, or why it cannot be opened.
type Opened = Result<Arc<dyn Target>, String>;

pub(super) struct Places<'a> {
    cluster_id: &'a str,
    /// Each with its path or URL.
    targets: Vec<(String, Opened)>,
    known: BTreeSet<String>,
    warnings: Vec<String>,
}

impl<'a> Places<'a> {
    pub(super) fn new(cluster_id: &'a str) -> Self {
        Self {
            cluster_id,
            targets: Vec::new(),
            known: BTreeSet::new(),
            warnings: Vec::new(),
        }
    }

    fn add(&mut self, place: &str, target: Opened) {
        if self.known.insert(place.trim_end_matches('/').to_owned()) {
            self.targets.push((place.to_owned(), target));
        }
    }

    /// The targets of a running cluster, with the copies on its other hosts. Their built-in backups
    /// are left out unless they `may_answer`.
    pub(super) fn add_own(&mut self, cluster: &Cluster, spec: &ValidSpec, may_answer: bool) {
        let Some(backup) = cluster.state().backups_under(spec) else {
            return;
        };
        let mut targets = open_targets(cluster, &backup);
        targets.retain(|target| may_answer || target.readable || !target.is_built_in);
        for target in targets {
            let place = match target.id.split_once('@').filter(|_| !target.readable) {
                Some((_, host)) => format!("{} on {host}", target.location),
                None => backup
                    .targets
                    .get(&target.id)
                    .map_or(target.location, place_of),
            };
            self.add(&place, target.backend.map_err(|error| error.cause));
        }
    }

    /// The built-in backup in that data directory, if it has this cluster's.
    pub(super) fn add_built_in(&mut self, data_dir: &Path) {
        let root = data_dir.join(BUILT_IN_DIRECTORY);
        if root.join(self.cluster_id).is_dir() {
            let place = root.display().to_string();
            self.add(&place, Ok(Arc::new(Directory::new(root))));
        }
    }

    /// The targets of `spec`, with the backup's credentials. Anyone can forge an archive, so this host's own credentials go only to
    /// the endpoints of one that `is_trusted`.
    pub(super) fn add_of_backup(&mut self, backup: &Contents, spec: &ValidSpec, is_trusted: bool) {
        for (name, entry) in spec.backup.iter().flat_map(|backup| &backup.targets) {
            let target: Opened = match entry {
                TargetSpec::Directory(_) => Ok(Arc::new(Directory::new(entry.location()))),
                TargetSpec::S3(bucket) if bucket.instance_credentials && !is_trusted => {
                    Err("instance credentials are used only with `--signer`".to_owned())
                }
                TargetSpec::S3(bucket) => {
                    credentials_in(&backup.state, &backup.sealing, name, bucket)
                        .and_then(|credentials| open_s3(bucket, credentials))
                        .map_err(|error| error.cause)
                }
            };
            self.add(&place_of(entry), target);
        }
    }

    /// The target that an archive lies in or beside, or else the other files of its directory.
    pub(super) async fn add_around(&mut self, archive: &Path) {
        let mut above = archive.ancestors().skip(1).take(3);
        if let Some(root) = above.find(|root| root.join(self.cluster_id).is_dir()) {
            self.add(
                &root.display().to_string(),
                Ok(Arc::new(Directory::new(root))),
            );
            if archive.starts_with(root.join(self.cluster_id)) {
                return;
            }
        }
        let archive = archive.to_owned();
        self.warnings
            .extend(blocking(move || newer_neighbor(&archive)).await);
    }

    /// The catalogs, and a warning for each place that has none.
    pub(super) async fn list(mut self) -> (Vec<(String, Catalog)>, Vec<String>) {
        let reads = self
            .targets
            .iter()
            .map(|(_, target)| read(target, self.cluster_id));
        let (catalogs, mut listed) = (join_all(reads).await, Vec::new());
        for ((place, _), catalog) in self.targets.into_iter().zip(catalogs) {
            match catalog {
                Ok(catalog) => listed.push((place, catalog)),
                Err(cause) => self.warnings.push(format!(
                    "the backups in {place} were not compared with this data: {cause}"
                )),
            }
        }
        (listed, self.warnings)
    }
}

/// Two services can have buckets of the same name.
fn place_of(target: &TargetSpec) -> String {
    match target {
        TargetSpec::S3(S3Spec {
            url,
            endpoint: Some(endpoint),
            ..
        }) => format!("{url} at {endpoint}"),
        _ => target.location().to_owned(),
    }
}

async fn read(target: &Opened, cluster_id: &str) -> Result<Catalog, String> {
    let target = &**target.as_ref()?;
    let answer = timeout(ANSWER_TIMEOUT, Catalog::read_fulls(target, cluster_id)).await;
    answer
        .map_err(|_| "it does not answer")?
        .map_err(|error| error.to_string())?;
    let listed = timeout(LIST_TIMEOUT, Catalog::read(target, cluster_id)).await;
    let catalog = listed
        .map_err(|_| "listing them takes too long")?
        .map_err(|error| error.to_string())?;
    if catalog.timelines().is_empty() {
        return Err("this host finds none there".to_owned());
    }
    Ok(catalog)
}

/// An archive's manifest is at its end, so only the first bytes and the time of such files are compared.
fn newer_neighbor(archive: &Path) -> Option<String> {
    let describe = |path: &Path| -> Option<([u8; 4], SystemTime)> {
        let (file, mut magic) = (
            path.metadata().ok().filter(std::fs::Metadata::is_file)?,
            [0; 4],
        );
        File::open(path).ok()?.read_exact(&mut magic).ok()?;
        Some((magic, file.modified().ok()?))
    };
    let (own_magic, own_time) = describe(archive)?;
    let newer = archive
        .parent()?
        .read_dir()
        .ok()?
        .flatten()
        .filter_map(|entry| {
            let (magic, time) = describe(&entry.path())?;
            let is_backup =
                magic == own_magic || SegmentName::parse(entry.file_name().to_str()?).is_some();
            (is_backup && time > own_time).then(|| (time, entry.path()))
        });
    Some(format!(
        "the archive's directory has newer files that look like backups, such as {}; `khactl backup show FILE` describes an archive",
        newer.max()?.1.display().to_string().escape_debug()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_file_of_the_same_format_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        for (name, text, seconds) in [
            ("monday", "age-1", 1),
            ("tuesday", "age-2", 2),
            ("notes", "text", 3),
        ] {
            std::fs::write(at(name), text).unwrap();
            let time = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
            File::open(at(name)).unwrap().set_modified(time).unwrap();
        }
        assert!(newer_neighbor(&at("monday")).unwrap().contains("/tuesday;"));
        assert_eq!(newer_neighbor(&at("tuesday")), None);
    }
}
