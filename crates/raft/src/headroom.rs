//! Free space on the store's disk.
//!
//! If the disk fills up during a write, RocksDB and openraft both stop until the agent restarts. New entries are therefore rejected
//! long before that, so that the agent keeps running, reports the cause, and resumes once space is free.

use std::path::{Path, PathBuf};

use crate::Error;

/// Watches the file system under one directory.
#[derive(Debug, Clone)]
pub(crate) struct Headroom {
    path: PathBuf,
    reserve: u64,
}

impl Headroom {
    pub(crate) fn new(path: &Path, reserve: u64) -> Self {
        Self {
            path: path.to_owned(),
            reserve,
        }
    }

    /// Refuses unless `bytes` more fit and the reserve stays free. One system call.
    pub(crate) fn check(&self, bytes: usize) -> Result<(), Error> {
        let stat = rustix::fs::statvfs(&self.path).map_err(|source| Error::Headroom {
            path: self.path.clone(),
            source: source.into(),
        })?;
        let free = stat.f_bavail.saturating_mul(stat.f_frsize);
        let need = self.reserve.saturating_add(bytes as u64);
        if free < need {
            return Err(Error::DiskFull {
                path: self.path.clone(),
                free,
                need,
            });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_would_use_the_reserve_is_rejected() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        assert!(Headroom::new(dir.path(), 0).check(1).is_ok());
        let full = Headroom::new(dir.path(), u64::MAX).check(1);
        assert!(
            matches!(full, Err(Error::DiskFull { need: u64::MAX, .. })),
            "{full:?}"
        );
    }

    #[test]
    fn a_missing_directory_is_named() {
        let gone = Headroom::new(Path::new("/nonexistent/raft"), 0).check(1);
        let text = gone.expect_err("there is no such directory").to_string();
        assert!(text.contains("/nonexistent/raft"), "{text}");
    }
}
