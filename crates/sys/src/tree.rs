//! Removal of a directory tree that stays on the tree's own mount.
//!
//! Mounts are read from the kernel's table. Device numbers would miss a bind mount of the same file
//! system, and `stat` blocks on a network share whose server is down.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The mount points at or below `path`, spelled with `path` as their prefix. A symbolic link at
/// `path` is not followed.
pub fn mounts_within(path: &Path) -> io::Result<Vec<PathBuf>> {
    let path = std::path::absolute(path)?;
    let resolved = match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) => fs::canonicalize(parent).map(|parent| parent.join(name)),
        _ => fs::canonicalize(&path),
    };
    let resolved = match resolved {
        Ok(resolved) => resolved,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    Ok(crate::mounts::read()?
        .iter()
        .filter_map(|mount| {
            let below = mount.point.strip_prefix(&resolved).ok()?;
            Some(path.components().chain(below.components()).collect())
        })
        .collect())
}

/// A mount point strictly below the directory `path`, if there is one.
pub fn nested_mount(path: &Path) -> io::Result<Option<PathBuf>> {
    let own = std::path::absolute(path)?;
    Ok(mounts_within(path)?.into_iter().find(|point| *point != own))
}

/// Removes a directory with its contents. Symbolic links are removed and never followed.
///
/// # Errors
/// With nothing removed, if a file system is mounted below `path`: the error names the mount point.
pub fn remove(path: &Path) -> io::Result<()> {
    match nested_mount(path)? {
        Some(point) => Err(io::Error::new(
            io::ErrorKind::CrossesDevices,
            format!(
                "a file system is mounted at {}; unmount it first",
                point.display()
            ),
        )),
        None => fs::remove_dir_all(path),
    }
}
