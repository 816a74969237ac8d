//! Identifies a process's binary by device and inode, since its path may refer to another file after an upgrade. It is only compared
//! with the binary recorded at the start; the file now on disk matters only for the next start.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// A file identity, valid until reboot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BinaryFile {
    device: u64,
    inode: u64,
}

impl BinaryFile {
    /// Returns the binary that `pid` runs; `None` if the process has exited or is not accessible.
    pub(crate) fn of(pid: u32) -> Option<Self> {
        Self::at(&link(pid))
    }

    /// Like `of`, but `None` unless the process runs `binary` itself. For a script or a wrapper that execs, the expected file is
    /// unknown.
    pub(crate) fn started(pid: u32, binary: &Path) -> Option<Self> {
        let runs = Self::of(pid)?;
        (Self::at(binary)? == runs).then_some(runs)
    }

    /// The binary's path according to the kernel, for display.
    pub(crate) fn name(pid: u32) -> PathBuf {
        fs::read_link(link(pid)).unwrap_or_default()
    }

    fn at(path: &Path) -> Option<Self> {
        let metadata = fs::metadata(path).ok()?;
        Some(Self {
            device: metadata.dev(),
            inode: metadata.ino(),
        })
    }
}

fn link(pid: u32) -> PathBuf {
    PathBuf::from(format!("/proc/{pid}/exe"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_binary_is_identified_by_inode_and_not_by_path() {
        let directory = tempfile::tempdir().unwrap();
        let own = std::env::current_exe().unwrap();
        let pid = std::process::id();
        let runs = BinaryFile::started(pid, &own).unwrap();
        assert_eq!(BinaryFile::of(pid), Some(runs));
        assert_eq!(BinaryFile::name(pid), own.canonicalize().unwrap());

        // Another name of the same file, and another file.
        let (same, copy) = (directory.path().join("same"), directory.path().join("copy"));
        std::os::unix::fs::symlink(&own, &same).unwrap();
        fs::copy("/bin/sh", &copy).unwrap();
        assert_eq!(BinaryFile::started(pid, &same), Some(runs));
        assert_eq!(BinaryFile::started(pid, &copy), None);
        assert_eq!(
            BinaryFile::started(pid, Path::new("/no/such/program")),
            None
        );
    }
}
