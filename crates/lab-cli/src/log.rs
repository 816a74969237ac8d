//! The log of a lab's steps, which would bury the result on the terminal.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;

use khactl::failure::Failure;
use khactl_lab::Lab;

use crate::cluster::cache;

/// It is in the cache, because a lab's own directory is deleted with the lab.
fn path(lab: &Lab) -> Option<PathBuf> {
    Some(cache().ok()?.join(format!("logs/lab-{}.log", lab.name())))
}

/// Runs `work` with an empty log, and names that in a failure. The lab also runs if the log cannot be written.
pub(crate) fn during<T>(
    lab: &Lab,
    work: impl FnOnce() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let created = path(lab).filter(|path| {
        path.parent()
            .is_some_and(|directory| fs::create_dir_all(directory).is_ok())
            && File::create(path).is_ok()
    });
    work().map_err(|mut failure| {
        if let Some(path) = created {
            failure.advice = format!(
                "{}; the steps so far are in {}",
                failure.advice,
                path.display()
            );
        }
        failure
    })
}

pub(crate) fn record(lab: &Lab, text: &str) {
    if let Some(Ok(mut file)) = path(lab).map(|path| File::options().append(true).open(path)) {
        // One write, because several hosts join at the same time.
        let _ = file.write_all(format!("{text}\n").as_bytes());
    }
}
