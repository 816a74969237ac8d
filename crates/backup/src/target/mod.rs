//! Backup targets: the storage backends for archives and segments.

mod directory;
mod s3;
mod supervised;

use std::fmt::Debug;
use std::path::{Path, PathBuf};

use async_trait::async_trait;

use crate::names::{FULL_DIRECTORY, split_directory};
use crate::{Error, Result, is_object_path};

pub use directory::{Directory, Reserve, Safeguards, Space};
pub use s3::{S3, S3Credentials, S3Options};
pub use supervised::Supervised;

/// A store of immutable objects. Every `path` must satisfy [`is_object_path`].
#[async_trait]
pub trait Target: Debug + Send + Sync {
    /// Visits the name and size of each file in `directory` (such as `CLUSTER_ID/full`) whose name
    /// is greater than `after`, in any order. A missing directory is empty.
    async fn list(
        &self,
        directory: &str,
        after: &str,
        visit: &mut (dyn for<'a> FnMut(&'a str, u64) + Send),
    ) -> Result<()>;

    /// The IDs of the clusters that have backups here, sorted.
    async fn clusters(&self) -> Result<Vec<String>>;

    /// Stores a copy of `file`. The object appears completely or not at all.
    async fn put(&self, path: &str, file: &Path) -> Result<()>;

    /// Copies an object to the new 0600 file `into`. `progress` receives the total of bytes copied so far.
    async fn get(
        &self,
        path: &str,
        into: &Path,
        progress: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<()>;

    /// Reads an object of at most [`SEGMENT_BYTES_MAX`](crate::SEGMENT_BYTES_MAX) bytes.
    async fn read(&self, path: &str) -> Result<Vec<u8>>;

    /// Deletes objects in the order given and stops at the first failure. A missing object is not an error.
    async fn delete(&self, paths: &[String]) -> Result<()>;

    /// Checks, cheaply and without storing anything, that the target could take the cluster's next backup.
    async fn probe(&self, cluster_id: &str) -> Result<()> {
        // No name sorts after this one, so the answer is short.
        let directory = format!("{cluster_id}/{FULL_DIRECTORY}");
        self.list(&directory, "z", &mut |_, _| ()).await
    }

    /// The file that holds the object, if it can be read in place.
    fn local_path(&self, _path: &str) -> Option<PathBuf> {
        None
    }
}

const TOO_LARGE: &str = "it is larger than any segment";

fn check_path(path: &str) -> Result<()> {
    if is_object_path(path) {
        return Ok(());
    }
    let what = format!("cannot use {path:?}");
    Err(Error::target(what, "it is not the path of a backup"))
}

/// Returns `directory` without a trailing slash.
fn check_directory(directory: &str) -> Result<&str> {
    let trimmed = directory.trim_end_matches('/');
    split_directory(trimmed).map(|_| trimmed).ok_or_else(|| {
        let what = format!("cannot list {directory:?}");
        Error::target(what, "it is not a directory of backups")
    })
}

/// `path` relative to a root whose last component is `root_name`. A root named after a cluster's ID is that cluster's
/// own directory.
fn relative<'a>(root_name: &str, path: &'a str) -> &'a str {
    match path.split_once('/') {
        Some((id, rest)) if id == root_name => rest,
        _ => path,
    }
}
