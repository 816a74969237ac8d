//! A member whose store is lost or rolled back has forgotten votes and entries that others rely on.
//!
//! ```text
//! voting --lost, damaged or rolled back--> quarantined --evicted, store set aside--> rejoining --caught up--> voting
//! ```
//!
//! A quarantined member answers nothing: even its acknowledgement of an entry could give a deposed leader a majority. That is
//! harmless once a majority of the others has committed its eviction. A rejoining member copies the log, but neither votes nor
//! campaigns, because an early part of the log may name it as the only voter. Both states are files in the store's directory.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::store::{CURRENT, make_private};
use crate::{Error, Raft};

pub(crate) const ROLLED_BACK: &str = "rolled-back";
pub(crate) const REJOINING: &str = "rejoining";
/// The store that was set aside last. It is inside the directory, which may be a mount point.
const DAMAGED: &str = "damaged";
const DAMAGED_PARTIAL: &str = "damaged.partial";

/// See the module's description.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Participation {
    Voting,
    Rejoining,
    Quarantined,
}

/// Whether the store of a running member was deleted or found to be rolled back.
pub fn needs_rebuild(directory: &Path) -> bool {
    let missing = matches!(directory.join(CURRENT).try_exists(), Ok(false));
    missing || directory.join(ROLLED_BACK).exists()
}

/// Where a store that was set aside is kept, if there is one.
pub fn kept_store(directory: &Path) -> Option<PathBuf> {
    let kept = directory.join(DAMAGED);
    let mut entries = fs::read_dir(&kept).ok()?;
    entries.next().map(|_| kept)
}

/// Moves a closed store aside, so that the next start begins with an empty one and rejoins. Call it only after the leader has
/// committed this member's eviction. It can be repeated after a crash.
pub fn set_aside(directory: &Path) -> Result<(), Error> {
    make_private(directory)?;
    let (partial, kept) = (directory.join(DAMAGED_PARTIAL), directory.join(DAMAGED));
    let move_all = || -> io::Result<()> {
        let repeated = directory.join(REJOINING).exists();
        fs::create_dir_all(&partial)?;
        let entries = fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name()));
        let mut names = entries.collect::<io::Result<Vec<_>>>()?;
        names.retain(|name| name != DAMAGED && name != DAMAGED_PARTIAL && name != REJOINING);
        // Without this file the directory is not a store, so it is moved first.
        names.sort_by_key(|name| name != CURRENT);
        for name in names {
            fs::rename(directory.join(&name), partial.join(&name))?;
        }
        // A store that never caught up is worth less than the one that it replaced.
        if repeated || fs::read_dir(&partial)?.next().is_none() {
            fs::remove_dir_all(&partial)?;
        } else {
            if kept.exists() {
                fs::remove_dir_all(&kept)?;
            }
            fs::rename(&partial, &kept)?;
        }
        mark(directory, REJOINING)
    };
    move_all().map_err(|source| Error::Open {
        path: directory.to_owned(),
        source: source.into(),
    })
}

pub(crate) fn mark(directory: &Path, name: &str) -> io::Result<()> {
    File::create(directory.join(name))?.sync_all()?;
    File::open(directory)?.sync_all()
}

impl Raft {
    /// Whether this member started with a store that [`set_aside`] emptied, and has not caught up yet. Its state machine then replays
    /// the whole history, and callers must not act on the intermediate states.
    pub fn is_rejoining(&self) -> bool {
        *self.inner.member.participation.borrow() == Participation::Rejoining
    }

    /// Lets a rejoining member take part in elections again. Call it after a linearizable read.
    pub fn caught_up_again(&self) -> Result<(), Error> {
        let member = &self.inner.member;
        let directory = &member.config.data_dir;
        match fs::remove_file(directory.join(REJOINING)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => File::open(directory).and_then(|directory| directory.sync_all()),
        }
        .map_err(|source| Error::Open {
            path: directory.clone(),
            source: source.into(),
        })?;
        member.participation.send_if_modified(|participation| {
            let rejoining = *participation == Participation::Rejoining;
            if rejoining {
                *participation = Participation::Voting;
            }
            rejoining
        });
        Ok(())
    }
}
