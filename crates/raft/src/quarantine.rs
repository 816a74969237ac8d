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

use crate::Error;
use crate::store::{CURRENT, REJOINING, ROLLED_BACK, make_private};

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
