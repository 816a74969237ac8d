//! A block device of the host's own at `/var/lib/khactl`.
//!
//! Its image lies on a second file system, the storage. Freezing the storage stalls the device as a failing disk does, and affects no
//! file system of the machine.

use std::fs::File;
use std::path::PathBuf;

use super::LabHost;
use crate::directories::{directory, remove};
use crate::error::{LabError, Result};
use crate::tool;

/// Where the host mounts the storage. The directory above it is a tmpfs, which cannot be frozen.
pub(super) const STORAGE: &str = "/opt/khactl/storage";
/// Both images are sparse.
const STORAGE_BYTES: u64 = 7 << 30;

/// The storage's image is below the log directory, which is visible on every kind of host.
const MOUNT: &str = r#"set -e
mkdir "$1"
mount -o loop /var/log/khactl/disk/storage "$1"
[ -e "$1/image" ] || { truncate -s 6G "$1/new"; mkfs.ext4 -q -m 0 -E lazy_journal_init=1 "$1/new"; mv "$1/new" "$1/image"; }
mount -o loop "$1/image" /var/lib/khactl
chmod 711 /var/lib/khactl"#;

impl LabHost {
    /// Powers the host off, and gives it an empty disk of 6 GiB that every later boot mounts. Its files are below
    /// [`LabHost::root_dir`], and not in [`LabHost::data_dir`].
    pub fn replace_disk(&self) -> Result<()> {
        self.kill()?;
        self.directories.create()?;
        let (parent, image) = (self.log_dir().join("disk"), self.storage_image());
        remove(&parent)?;
        directory(&parent, 0o700)?;
        File::create(&image)
            .and_then(|file| file.set_len(STORAGE_BYTES))
            .map_err(LabError::file("make", &image))?;
        let path = image.to_string_lossy();
        tool::run(
            "mkfs.ext4",
            &["-q", "-m", "0", "-N", "64", "-O", "^has_journal", &path],
        )
        .map(drop)
    }

    pub(crate) fn has_own_disk(&self) -> bool {
        self.storage_image().exists()
    }

    pub(super) fn mount_disk(&self) -> Result<()> {
        if !self.has_own_disk() {
            return Ok(());
        }
        let mut bash = self.exec("bash")?;
        bash.args(["-c", MOUNT, "lab-disk", STORAGE]);
        tool::run_script(bash, |output| LabError::Boot {
            host: self.name().to_owned(),
            output,
        })
    }

    /// Runs `fsfreeze` from the machine, so that it also works on a paused host.
    pub(super) fn fsfreeze(&self, option: &str) -> Result<()> {
        let storage = self.root_dir()?.join(&STORAGE[1..]);
        tool::run("fsfreeze", &[option, &storage.to_string_lossy()]).map(drop)
    }

    fn storage_image(&self) -> PathBuf {
        self.log_dir().join("disk/storage")
    }
}
