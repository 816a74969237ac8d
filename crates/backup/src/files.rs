//! Private files, and blocking work off the async runtime.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use crate::{Error, Result};

/// Runs `work` on tokio's blocking pool.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(error) => Err(Error::io("a file operation was cancelled", error.into())),
    }
}

/// Creates an empty file with mode 0600. An existing file or symbolic link is replaced, not followed.
pub(crate) fn create_private(path: &Path) -> io::Result<File> {
    remove_if_present(path)?;
    File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
}

/// [`create_private`] for async callers.
pub(crate) async fn create_output(path: &Path) -> Result<tokio::fs::File> {
    let path = path.to_owned();
    let file = blocking(move || create_private(&path).map_err(write_error(&path))).await?;
    Ok(file.into())
}

/// Removes the partial output of a failed operation.
pub(crate) async fn remove_on_error<T>(path: &Path, result: Result<T>) -> Result<T> {
    if result.is_err() {
        // The operation's own error is the one to report.
        let _ = tokio::fs::remove_file(path).await;
    }
    result
}

/// A name for a temporary file.
pub(crate) fn random_name() -> io::Result<String> {
    let mut random = [0; 8];
    aws_lc_rs::rand::fill(&mut random).map_err(|_| io::Error::other("no random numbers"))?;
    Ok(hex::encode(random))
}

pub(crate) fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

pub(crate) fn write_error(path: &Path) -> impl Fn(io::Error) -> Error {
    move |cause| Error::io(format!("cannot write {}", path.display()), cause)
}

pub(crate) fn read_error(path: &Path) -> impl Fn(io::Error) -> Error {
    move |cause| Error::io(format!("cannot read {}", path.display()), cause)
}
