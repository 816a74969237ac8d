//! Keeps a cluster's backups off the local disk when a share is not mounted, and out of the space that etcd needs.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::{Error, Result};

/// For etcd's write-ahead log and the agent's own files.
const RESERVE_MIN: u64 = 512 << 20;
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

/// The space that backups leave to etcd.
#[derive(Debug, Clone)]
pub struct Reserve {
    /// etcd's data directory, which need not exist yet.
    pub etcd_directory: PathBuf,
    /// The limit of etcd's database.
    pub quota_bytes: u64,
}

impl Reserve {
    /// The bytes to keep free on a file system of that size. The quota covers both the database's growth and the copy that a
    /// defragmentation or a restore makes. The cap keeps a large quota on a small disk from stopping all backups, but always
    /// leaves room to take the next one, which every other target needs too.
    pub fn bytes(&self, total_bytes: u64) -> u64 {
        let wanted = self.quota_bytes.saturating_add(RESERVE_MIN);
        let database = std::fs::metadata(self.etcd_directory.join("member/snap/db"));
        let least = RESERVE_MIN + database.map_or(0, |found| found.len());
        wanted.min(total_bytes / 4).max(least)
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
        let Some(space) = Space::of(directory).ok().filter(|space| space.total > 0) else {
            return Ok(());
        };
        let mut etcd = self.reserve.etcd_directory.ancestors();
        let etcd = etcd.find_map(|path| Space::of(path).ok());
        let shared = etcd.is_some_and(|etcd| etcd.is_shared_with(&space));
        let reserve = if shared {
            self.reserve.bytes(space.total)
        } else {
            0
        };
        if needed.saturating_add(reserve) <= space.free {
            return Ok(());
        }
        let besides = if shared {
            format!(" besides the {} MiB that are kept for etcd", reserve >> 20)
        } else {
            String::new()
        };
        Err(Error::TargetFull {
            cause: format!(
                "{} needs {} MiB{besides}, and {} MiB are free",
                directory.display(),
                needed.div_ceil(1 << 20),
                space.free >> 20
            ),
        })
    }
}

struct Space {
    device: u64,
    free: u64,
    total: u64,
}

impl Space {
    fn of(path: &Path) -> io::Result<Self> {
        let found = rustix::fs::statvfs(path)?;
        Ok(Self {
            device: fs::metadata(path)?.dev(),
            free: found.f_bavail.saturating_mul(found.f_frsize),
            total: found.f_blocks.saturating_mul(found.f_frsize),
        })
    }

    /// Btrfs subvolumes and ZFS datasets have devices of their own, but share their free space.
    fn is_shared_with(&self, other: &Self) -> bool {
        self.device == other.device || self.free.abs_diff(other.free) <= FREE_TOLERANCE
    }
}

/// A mount point of `fstab` that contains `path` and has nothing mounted on it.
fn missing_mount(fstab: &Path, path: &Path) -> Option<PathBuf> {
    let table = fs::read_to_string(fstab).ok()?;
    let mut wanted = column(&table, 1)
        .filter(|point| point.is_absolute() && point.parent().is_some() && path.starts_with(point));
    wanted.find(|point| {
        let real = fs::canonicalize(point).unwrap_or_else(|_| point.clone());
        fs::read("/proc/self/mountinfo")
            .is_ok_and(|all| column(&String::from_utf8_lossy(&all), 4).all(|found| found != real))
    })
}

/// The paths in one column of a mount table.
fn column(table: &str, index: usize) -> impl Iterator<Item = PathBuf> {
    let entries = table.lines().map(str::trim_start);
    entries
        .filter(|line| !line.starts_with('#'))
        .filter_map(move |line| line.split_whitespace().nth(index))
        .map(|field| field.replace("\\040", " ").into())
}
