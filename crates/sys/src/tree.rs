//! Removal of a directory tree that stays on the tree's own mount.
//!
//! Mounts are read from the kernel's table. Device numbers would miss a bind mount of the same file system, and `stat` blocks
//! on a network share whose server is down.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// The mount points at or below `path`, spelled with `path` as their prefix. A symbolic link at `path` is not followed.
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
    let table = fs::read("/proc/thread-self/mountinfo")?;
    Ok(mount_points(&table)
        .filter_map(|point| {
            let below = point.strip_prefix(&resolved).ok()?;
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

/// The fifth field of each line (proc_pid_mountinfo(5)).
fn mount_points(table: &[u8]) -> impl Iterator<Item = PathBuf> {
    table
        .split(|byte| *byte == b'\n')
        .filter_map(|line| line.split(|byte| *byte == b' ').nth(4))
        .map(unescape)
}

/// The kernel writes a space, a tab, a line break and a backslash as a backslash and three octal digits.
fn unescape(mut field: &[u8]) -> PathBuf {
    let mut bytes = Vec::with_capacity(field.len());
    while let Some((&first, rest)) = field.split_first() {
        let escaped = rest
            .get(..3)
            .filter(|_| first == b'\\')
            .and_then(|digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 8).ok());
        bytes.push(escaped.unwrap_or(first));
        field = if escaped.is_some() { &rest[3..] } else { rest };
    }
    OsString::from_vec(bytes).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_points_are_unescaped() {
        let table =
            b"21 1 0:5 / /a\\040b/c\\134040 rw - tmpfs x rw\n22 1 0:6 /src /d rw - ext4 y rw\n";
        let points: Vec<_> = mount_points(table).collect();
        assert_eq!(points, [Path::new("/a b/c\\040"), Path::new("/d")]);
    }
}
