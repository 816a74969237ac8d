//! Deletes a node's directories without ever deleting through a mounted volume.
//!
//! No unmount is lazy or forced: a busy volume has a user whose writes could be lost.

use std::path::{Path, PathBuf};
use std::time::Duration;

use khactl_errors::codes;
use khactl_host::files;
use khactl_sys::tree::mounts_within;
use rustix::mount::{MountPropagationFlags, UnmountFlags, mount_change};

use crate::error::{Context, NodeError, Result};

/// An unmount blocks while the server of a network volume is down.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(45);

/// Unmounts everything below the absolute `paths`, and fails if any mount remains. One at a path itself is the operator's, and stays.
pub async fn unmount(paths: &[PathBuf]) -> Result<()> {
    let owned = paths.to_vec();
    let work = tokio::task::spawn_blocking(move || {
        for path in owned {
            while unmount_below(&path) {}
        }
    });
    // Only the kernel's table shows whether that succeeded.
    let _ = tokio::time::timeout(UNMOUNT_TIMEOUT, work).await;
    for path in paths {
        if let Some(point) = mounts_within(path).context("list the mounts")?.pop() {
            return Err(NodeError::new(
                codes::NODE_HOST_STILL_MOUNTED,
                "reset this node",
                format!("a file system is still mounted at {}", point.display()),
                "stop what uses it, unmount it, and run `khactl reset` again; no file was deleted",
            ));
        }
    }
    Ok(())
}

/// Returns whether anything was unmounted, which may have uncovered other mounts.
fn unmount_below(path: &Path) -> bool {
    let mut points = mounts_within(path).unwrap_or_default();
    if points.iter().any(|point| point == path) {
        return false;
    }
    points.sort();
    // Otherwise an unmount inside a bound host directory would propagate to the host's own mount.
    points.retain(|point| {
        mount_change(
            point,
            MountPropagationFlags::PRIVATE | MountPropagationFlags::REC,
        )
        .is_ok()
    });
    let mut progress = false;
    for point in points.iter().rev() {
        progress |= rustix::mount::unmount(point, UnmountFlags::NOFOLLOW).is_ok();
    }
    progress
}

/// Removes `paths` in order, and none of them unless all are free of mounts. Symbolic links are removed, not followed.
pub async fn remove(paths: &[PathBuf]) -> Result<()> {
    unmount(paths).await?;
    for path in paths {
        // This checks the mounts once more.
        files::remove_tree(path)
            .await
            .context("remove the node's files")?;
    }
    Ok(())
}
