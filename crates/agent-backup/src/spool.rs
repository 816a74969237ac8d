//! Queues encrypted segments for upload, in one directory per target. A failing target does not block the others, and catches up later,
//! even if this host is no longer the backup host.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use khactl_agent_state::backup::Activity;
use khactl_agent_state::config::{BACKUP_SPOOL, Config};
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_backup::{Keys, Reserve, Segment, SegmentName, Space};
use khactl_errors::codes;
use tokio::sync::watch;

use super::targets::BackupTarget;
use super::work::{remove, require_space_with_reserve};
use super::{blocking, gaps, io_error, lineage, with_cluster_keys};

const CONTEXT: &str = "spool a backup segment";
/// Beyond this the oldest segments are dropped. The target then has a gap, and gets a full backup.
const BYTES_MAX: u64 = 1 << 30;
/// The limit while the disk is down to etcd's reserve: enough for a target that keeps up.
const BYTES_MAX_WHEN_SHORT: u64 = 64 << 20;
/// Room for etcd's next log file. Segments may use the rest of the reserve, because after a recovery on a full disk they are the
/// only backup.
const FREE_BYTES_MIN: u64 = 96 << 20;
/// Inodes for etcd's next log files and snapshots.
const FREE_INODES_MIN: u64 = 1_000;
const BLOCK_BYTES: u64 = 4096;
const CONCURRENT_UPLOADS: usize = 8;
const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(super) struct Spool {
    root: PathBuf,
    queues: Vec<PathBuf>,
    added: watch::Sender<()>,
    reserve: Reserve,
    /// An upper bound on the longest queue's disk usage, so that most additions need no scan.
    bytes: AtomicU64,
}

impl Spool {
    /// Deletes the queues of targets that are no longer configured.
    pub(super) fn new(config: &Config, targets: &[BackupTarget], reserve: Reserve) -> Self {
        let root = config.data(BACKUP_SPOOL);
        let queue = |target: &BackupTarget| root.join(&target.id);
        let queues: Vec<PathBuf> = targets.iter().map(queue).collect();
        for entry in fs::read_dir(&root).into_iter().flatten().flatten() {
            if !queues.contains(&entry.path()) {
                remove(&entry.path());
            }
        }
        let continuous = targets.iter().filter(|target| target.is_continuous);
        Self {
            queues: continuous.map(queue).collect(),
            root,
            added: watch::Sender::default(),
            reserve,
            bytes: BYTES_MAX.into(),
        }
    }

    /// Queues the segment with that object path for every target. The queues share one hard-linked copy.
    pub(super) async fn add(
        &self,
        member: &Member,
        path: &str,
        bytes: Vec<u8>,
    ) -> Result<(), AgentError> {
        let space = Space::of(&member.cluster.config.data_dir).unwrap_or_default();
        let is_short = !self.reserve.of(space).fits(space.free) && space.total.bytes > 0;
        self.trim_backlog(member, bytes.len() as u64, is_short)
            .await;
        if space.free.files < FREE_INODES_MIN.min(space.total.files / 40) {
            return Err(AgentError::new(
                codes::INSUFFICIENT_DISK_SPACE,
                CONTEXT,
                format!(
                    "{} has only {} free inodes",
                    self.root.display(),
                    space.free.files
                ),
                "delete files on that file system; `df -i` shows its inodes",
            ));
        }
        require_space_with_reserve(CONTEXT, &self.root, bytes.len() as u64 + FREE_BYTES_MIN)?;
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
            .map_err(|error| io_error(CONTEXT, &self.root, &error))?;
        self.added.send_replace(());
        Ok(())
    }

    /// Trims the backlog of lagging targets, to preserve disk space for etcd and the other targets.
    async fn trim_backlog(&self, member: &Member, size: u64, is_short: bool) {
        let limit = if is_short {
            BYTES_MAX_WHEN_SHORT
        } else {
            BYTES_MAX
        };
        let size = size.next_multiple_of(BLOCK_BYTES);
        if self.bytes.fetch_add(size, Ordering::Relaxed) + size > limit {
            let queues = self.queues.clone();
            let trim_all = move || {
                queues
                    .iter()
                    .map(|queue| trim(queue, size, limit))
                    .collect()
            };
            let (trimmed, mut longest): (Vec<_>, _) = (blocking(trim_all).await, 0);
            for (queue, (bytes, dropped_after)) in self.queues.iter().zip(trimmed) {
                longest = bytes.max(longest);
                if let Some(revision) = dropped_after {
                    let target = queue.file_name().unwrap_or_default().to_string_lossy();
                    let cause =
                        "the target did not keep up, so its oldest waiting segments were dropped";
                    gaps::report_gap(member, &target, revision, cause);
                }
            }
            self.bytes.store(longest + size, Ordering::Relaxed);
        }
    }

    /// Whether a target's queue holds more than the latest segment.
    pub(super) fn has_backlog(&self, target: &BackupTarget) -> bool {
        fs::read_dir(self.root.join(&target.id)).is_ok_and(|mut entries| entries.nth(1).is_some())
    }

    /// The segments that wait for a target.
    pub(super) async fn queued(&self, target: &BackupTarget) -> Vec<SegmentName> {
        let queue = self.root.join(&target.id);
        let waiting = blocking(move || waiting(&queue)).await;
        waiting.into_iter().map(|(name, _)| name).collect()
    }

    /// Uploads a target's queue, oldest first. Never returns.
    pub(super) async fn upload(&self, member: &Member, target: &BackupTarget) {
        let (mut added, mut delay) = (self.added.subscribe(), RETRY_FIRST);
        loop {
            added.mark_unchanged();
            let queue = self.root.join(&target.id);
            let waiting = blocking(move || waiting(&queue)).await;
            if waiting.is_empty() {
                let _ = added.changed().await;
                continue;
            }
            let outcome = drain(member, target, &waiting).await;
            target.set_problem(member, Activity::Upload, outcome.as_ref().err());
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
    member: &Member,
    target: &BackupTarget,
    waiting: &[(SegmentName, PathBuf)],
) -> Result<(), AgentError> {
    for batch in waiting.chunks(CONCURRENT_UPLOADS) {
        let mut uploads = Vec::new();
        for (name, file) in batch {
            publish_record(member, target, name, file).await?;
            uploads.push(target.with(move |backend| async move {
                backend
                    .put(&name.path(&member.cluster.record.cluster_id), file)
                    .await?;
                remove(file);
                if !target.is_extra {
                    member.backup.shipped(name.to_ms);
                }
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

/// Uploads the record of a timeline before its first segment. The segment has it, even if the cluster has since left that timeline.
async fn publish_record(
    member: &Member,
    target: &BackupTarget,
    name: &SegmentName,
    file: &Path,
) -> Result<(), AgentError> {
    if target.published.lock().await.contains(&name.timeline) {
        return Ok(());
    }
    let (file, keys) = (
        file.to_owned(),
        with_cluster_keys(&member.cluster, Keys::default()),
    );
    let repeated = blocking(move || Segment::lineage(&fs::read(file).ok()?, &keys).ok()).await;
    lineage::publish(&member.cluster, target, &repeated.unwrap_or_default()).await?;
    // A segment that an older agent left has no record.
    target.published.lock().await.insert(name.timeline);
    Ok(())
}

/// The segments of a queue, oldest first.
fn waiting(queue: &Path) -> Vec<(SegmentName, PathBuf)> {
    let entries = fs::read_dir(queue).into_iter().flatten().flatten();
    let mut found: Vec<_> = entries
        .filter_map(|entry| {
            Some((
                SegmentName::parse(entry.file_name().to_str()?)?,
                entry.path(),
            ))
        })
        .collect();
    found.sort_unstable_by_key(|(name, _)| (name.last, name.to_ms));
    found
}

/// If `size` more bytes would take a queue beyond `limit`, drops its oldest segments down to half of that. Returns the disk space
/// of the rest, and the revision before the dropped ones.
fn trim(queue: &Path, size: u64, limit: u64) -> (u64, Option<i64>) {
    let files = waiting(queue).into_iter().filter_map(|(name, file)| {
        let space = file.metadata().ok()?.len().next_multiple_of(BLOCK_BYTES);
        Some((name, file, space))
    });
    let files: Vec<_> = files.collect();
    let (mut total, mut dropped_after) = (files.iter().map(|(.., space)| space).sum::<u64>(), None);
    if total + size > limit {
        for (name, file, space) in files {
            if total <= limit / 2 {
                break;
            }
            remove(&file);
            total -= space;
            dropped_after.get_or_insert(name.first - 1);
        }
    }
    (total, dropped_after)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_at_its_limit_loses_its_oldest_segments() {
        let queue = tempfile::tempdir().unwrap();
        for revision in 1..=8 {
            let name = SegmentName {
                timeline: 1,
                first: revision,
                last: revision,
                from_ms: revision,
                to_ms: revision,
            };
            fs::write(queue.path().join(name.file_name()), "small").unwrap();
        }
        let trimmed = |limit| trim(queue.path(), BLOCK_BYTES, limit * BLOCK_BYTES);
        assert_eq!(trimmed(9), (8 * BLOCK_BYTES, None));
        assert_eq!(trimmed(8), (4 * BLOCK_BYTES, Some(0)));
        let left: Vec<_> = waiting(queue.path())
            .iter()
            .map(|(name, _)| name.last)
            .collect();
        assert_eq!(left, [5, 6, 7, 8]);
    }
}
