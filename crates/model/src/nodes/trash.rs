//! Where a node keeps its local volumes, and their trash. The provisioner's teardown script,
//! khanode and khactl share this layout:
//!
//! ```text
//! /opt/local-path-provisioner/VOLUME_NAMESPACE_CLAIM                  a live volume
//! /opt/local-path-provisioner/.trash/SECONDS/VOLUME_NAMESPACE_CLAIM   one that was deleted then
//! /opt/local-path-provisioner/.trash/active                           khanode tends this trash
//! ```
//!
//! A volume enters and leaves the trash by one rename, so a directory at such a path is complete.

/// SELinux policies label this path for containers. It is outside every directory that khactl
/// deletes.
pub const VOLUMES: &str = "/opt/local-path-provisioner";
/// The trash, in [`VOLUMES`].
pub const DIRECTORY: &str = ".trash";
/// The file in the trash without which the teardown script deletes a volume at once.
pub const MARKER: &str = "active";
/// A marker that khanode has not touched for this long no longer counts.
pub const MARKER_MINUTES: u64 = 24 * 60;
/// The feature level from which nodes have a trash.
pub const LEVEL: u32 = 7;
/// How long a volume stays in the trash, in khanode's running time.
pub const KEEP_MS: u64 = 7 * 24 * 3_600_000;
/// The most volumes that a node lists.
pub const LISTED_MAX: usize = 10_000;
/// The most volumes in one message from a node, whose size is limited.
pub const VOLUMES_PER_MESSAGE: usize = 100;

/// The PersistentVolume's name and the claim's `NAMESPACE/NAME`, from the path of a directory that
/// the provisioner has named.
pub fn names(path: &str) -> Option<(&str, String)> {
    let (volume, claim) = path.rsplit('/').next()?.split_once('_')?;
    let (namespace, name) = claim.split_once('_')?;
    Some((volume, format!("{namespace}/{name}")))
}
