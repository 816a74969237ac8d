//! Keeps a cluster's backups off the local disk when a share is not mounted, and out of the space that etcd and the kubelet need.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use khactl_model::spec::EvictionThresholds;
use khactl_sys::mounts;

use crate::{Error, Result, Usage};

/// For etcd's write-ahead log and the agent's own files.
const RESERVE_MIN: u64 = 512 << 20;
/// The same in inodes, unless that is more than a twentieth of all.
const RESERVE_INODES: u64 = 10_000;
/// How much the free space of one file system may differ between two consecutive `statvfs` calls.
const FREE_TOLERANCE: u64 = 16 << 20;

/// What a running cluster requires of a directory target.
#[derive(Debug, Clone)]
pub struct Safeguards {
    /// The cluster that writes to it.
    pub cluster_id: String,
    /// What must stay free if the target is on etcd's file system.
    pub reserve: Reserve,
    /// For a share: whether the cluster's directory is known to exist there. If so, it is never created, because its absence
    /// means that the share is not mounted. The target sets this when it sees the directory.
    pub established: Option<Arc<AtomicBool>>,
    /// The table of the file systems that the host should have mounted, normally `/etc/fstab`.
    pub fstab: PathBuf,
}

/// The space that backups leave free on etcd's file system.
#[derive(Debug, Clone)]
pub struct Reserve {
    /// etcd's data directory, which need not exist yet.
    pub etcd_directory: PathBuf,
    /// The limit of etcd's database.
    pub quota_bytes: u64,
    /// Where this host may have a kubelet's configuration. The first file with content counts.
    pub kubelet_files: Vec<PathBuf>,
    /// The flags that override that file.
    pub kubelet_flags: Vec<String>,
}

impl Reserve {
    /// What to keep free on that file system. The quota covers both the database's growth and the
    /// copy that a defragmentation or a restore makes. The cap keeps a large quota on a small disk
    /// from stopping all backups. There is always room to take the next one, which every other
    /// target needs too, without making the kubelet evict Pods.
    pub fn of(&self, space: Space) -> Usage {
        let (total, eviction) = (space.total, self.eviction(space));
        let wanted = self.quota_bytes.saturating_add(RESERVE_MIN);
        let database = fs::metadata(self.etcd_directory.join("member/snap/db"));
        let least = eviction.bytes + RESERVE_MIN + database.map_or(0, |found| found.len());
        Usage {
            bytes: wanted.min(total.bytes / 4).max(least),
            files: eviction.files + RESERVE_INODES.min(total.files / 20),
        }
    }

    /// The free space below which this host's kubelet evicts Pods; nothing without a kubelet.
    pub fn eviction(&self, space: Space) -> Usage {
        let mut texts = self.kubelet_files.iter().flat_map(fs::read_to_string);
        let text = texts.find(|text| !text.is_empty());
        let thresholds =
            text.map(|text| EvictionThresholds::parse(&text).with_flags(&self.kubelet_flags));
        thresholds.map_or(Usage::default(), |thresholds| Usage {
            bytes: thresholds.bytes(space.total.bytes),
            files: thresholds.inodes(space.total.files),
        })
    }
}

impl Safeguards {
    /// Fails if `own`, the cluster's directory, is not on the file system that it should be on.
    pub(super) fn require_mounted(&self, own: &Path) -> Result<()> {
        if let Some(point) = missing_mount(&self.fstab, own) {
            let (point, fstab) = (point.display(), self.fstab.display());
            return Err(Error::NotMounted {
                cause: format!("{point} is listed in {fstab}, but is not mounted"),
            });
        }
        let Some(established) = &self.established else {
            return Ok(());
        };
        match own.try_exists() {
            Ok(true) => established.store(true, Ordering::Relaxed),
            Ok(false) if established.load(Ordering::Relaxed) => {
                let own = own.display();
                return Err(Error::NotMounted {
                    cause: format!(
                        "{own} should hold this cluster's backups, but does not exist; the share may not be mounted"
                    ),
                });
            }
            Ok(false) => {}
            Err(cause) => return Err(super::failed("read", own)(cause)),
        }
        Ok(())
    }

    /// Fails unless `needed` more bytes fit into `directory`.
    pub(super) fn require_space(&self, directory: &Path, needed: u64) -> Result<()> {
        // Some file systems report no size. On those, only a failed write shows that they are full.
        let space = Space::of(directory).ok();
        let Some(space) = space.filter(|space| space.total.bytes > 0) else {
            return Ok(());
        };
        // If etcd has a disk of its own, the agent's files and the Pods are on that of its parent.
        let own = self.reserve.etcd_directory.ancestors().flat_map(Space::of);
        let shared = own.take(2).any(|own| own.is_shared_with(&space));
        let reserve = if shared {
            self.reserve.of(space)
        } else {
            Usage::default()
        };
        let (directory, free) = (directory.display(), space.free);
        let cause = if needed.saturating_add(reserve.bytes) > free.bytes {
            let besides = shared.then(|| {
                let mib = reserve.bytes >> 20;
                format!(" besides the {mib} MiB that are kept for etcd and Pods")
            });
            format!(
                "{directory} needs {} MiB{}, and {} MiB are free",
                needed.div_ceil(1 << 20),
                besides.unwrap_or_default(),
                free.bytes >> 20
            )
        } else if free.files < reserve.files {
            format!(
                "{directory} has {} free inodes, and {} are kept for etcd and Pods",
                free.files, reserve.files
            )
        } else {
            return Ok(());
        };
        Err(Error::TargetFull { cause })
    }
}

/// The size of a file system. One without a fixed number of inodes has a total of no files.
#[derive(Debug, Clone, Copy, Default)]
pub struct Space {
    pub device: u64,
    pub free: Usage,
    pub total: Usage,
}

impl Space {
    pub fn of(path: &Path) -> io::Result<Self> {
        let found = rustix::fs::statvfs(path)?;
        let usage = |blocks: u64, files| Usage {
            bytes: blocks.saturating_mul(found.f_frsize),
            files,
        };
        Ok(Self {
            device: fs::metadata(path)?.dev(),
            free: usage(found.f_bavail, found.f_favail),
            total: usage(found.f_blocks, found.f_files),
        })
    }

    /// Btrfs subvolumes and ZFS datasets have devices of their own, but share their free space.
    fn is_shared_with(&self, other: &Self) -> bool {
        self.device == other.device || self.free.bytes.abs_diff(other.free.bytes) <= FREE_TOLERANCE
    }
}

/// A mount point of `fstab` that contains `path` and has nothing mounted on it.
fn missing_mount(fstab: &Path, path: &Path) -> Option<PathBuf> {
    let table = fs::read_to_string(fstab).ok()?;
    let mut wanted = (table
        .lines()
        .filter(|line| !line.trim_start().starts_with('#')))
    .filter_map(|line| line.split_whitespace().nth(1))
    .map(|field| mounts::unescape(field.as_bytes()))
    .filter(|point| point.is_absolute() && point.parent().is_some() && path.starts_with(point));
    wanted.find(|point| {
        let real = fs::canonicalize(point).unwrap_or_else(|_| point.clone());
        mounts::read().is_ok_and(|all| all.iter().all(|mount| mount.point != real))
    })
}
