//! Encrypted segments that wait for their targets, in one directory for each. A target that fails holds up no other, and catches
//! up later, also if this host no longer takes the backups.

use futures::future::join_all;
use khactl_backup::SegmentName;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::watch;

use super::targets::Place;
use super::work::{remove, require_room};
use super::{blocking, io_refused};
use crate::config::{BACKUP_SPOOL, Config};
use crate::refused::Refused;
use crate::state::backup::Activity;
use crate::state::node::Node;
use crate::time;

const DOING: &str = "spool a backup segment";
/// Beyond this the oldest segments are dropped. The target then has a gap, and gets a full backup.
const BYTES_MAX: u64 = 1 << 30;
const UPLOADS_AT_ONCE: usize = 8;
const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(super) struct Spool {
    root: PathBuf,
    queues: Vec<PathBuf>,
    added: watch::Sender<()>,
}

impl Spool {
    /// Drops the queues of places that are gone.
    pub(super) fn new(config: &Config, places: &[Place]) -> Self {
        let root = config.data(BACKUP_SPOOL);
        let queues: Vec<PathBuf> = places.iter().map(|place| root.join(&place.id)).collect();
        for entry in fs::read_dir(&root).into_iter().flatten().flatten() {
            if !queues.contains(&entry.path()) {
                remove(&entry.path());
            }
        }
        Self {
            root,
            queues,
            added: watch::Sender::default(),
        }
    }

    /// Queues the segment with that object path for every place. The queues share one copy.
    pub(super) async fn add(&self, path: &str, bytes: Vec<u8>) -> Result<(), Refused> {
        require_room(DOING, &self.root, bytes.len() as u64)?;
        let name = path.rsplit('/').next().unwrap_or_default().to_owned();
        let (root, queues) = (self.root.clone(), self.queues.clone());
        let written = blocking(move || -> io::Result<()> {
            for queue in &queues {
                fs::DirBuilder::new()
                    .recursive(true)
                    .mode(0o700)
                    .create(queue)?;
            }
            let fresh = root.join(format!(".{name}"));
            let mut file = OpenOptions::new()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(&fresh)?;
            let linked = file
                .write_all(&bytes)
                .and_then(|()| file.sync_data())
                .and_then(|()| {
                    queues
                        .iter()
                        .try_for_each(|queue| fs::hard_link(&fresh, queue.join(&name)))
                });
            fs::remove_file(fresh).and(linked)
        });
        written
            .await
            .map_err(|error| io_refused(DOING, &self.root, &error))?;
        self.added.send_replace(());
        Ok(())
    }

    /// Whether more is waiting for a place than the segment that has just been cut.
    pub(super) fn has_backlog(&self, place: &Place) -> bool {
        fs::read_dir(self.root.join(&place.id)).is_ok_and(|mut entries| entries.nth(1).is_some())
    }

    /// Uploads a place's queue, oldest first. Never returns.
    pub(super) async fn upload(&self, node: &Node, place: &Place) {
        let (mut added, mut delay) = (self.added.subscribe(), RETRY_FIRST);
        loop {
            added.mark_unchanged();
            let queue = self.root.join(&place.id);
            let waiting = blocking(move || waiting(&queue)).await;
            if waiting.is_empty() {
                let _ = added.changed().await;
                continue;
            }
            let outcome = drain(node, place, &waiting).await;
            place.note(node, Activity::Upload, outcome.as_ref().err());
            if outcome.is_ok() {
                delay = RETRY_FIRST;
            } else {
                time::pause(delay).await;
                delay = (delay * 2).min(RETRY_MAX);
            }
        }
    }
}

async fn drain(
    node: &Node,
    place: &Place,
    waiting: &[(SegmentName, PathBuf)],
) -> Result<(), Refused> {
    for batch in waiting.chunks(UPLOADS_AT_ONCE) {
        let mut uploads = Vec::new();
        for (name, file) in batch {
            uploads.push(place.with(move |target| async move {
                target
                    .put(&name.path(&node.member.cluster_id), file)
                    .await?;
                remove(file);
                node.backup.shipped(name.to_ms);
                Ok(())
            }));
        }
        join_all(uploads)
            .await
            .into_iter()
            .collect::<Result<(), _>>()?;
    }
    Ok(())
}

/// The segments of a queue, oldest first, after those beyond its limit have been dropped.
fn waiting(queue: &Path) -> Vec<(SegmentName, PathBuf)> {
    let entries = fs::read_dir(queue).into_iter().flatten().flatten();
    let mut found: Vec<_> = entries
        .filter_map(|entry| {
            let name = SegmentName::parse(entry.file_name().to_str()?)?;
            Some((name, entry.path(), entry.metadata().ok()?.len()))
        })
        .collect();
    found.sort_unstable_by_key(|(name, ..)| (name.last, name.to_ms));
    let mut total: u64 = found.iter().map(|(.., size)| size).sum();
    found.retain(|(_, file, size)| {
        let keep = total <= BYTES_MAX;
        if !keep {
            remove(file);
            total -= size;
        }
        keep
    });
    found
        .into_iter()
        .map(|(name, file, _)| (name, file))
        .collect()
}
