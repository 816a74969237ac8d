//! Small helpers for commands and files.

use std::ffi::OsStr;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use khactl_errors::{Phrase, Quoted};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::error::{self, Context, Result};

/// Long enough to import a large image on a slow disk.
const TIMEOUT: Duration = Duration::from_mins(5);
/// Enough for the stacks that a Go program prints when it crashes at its start.
const LOG_BYTES_MAX: u32 = 256 << 10;

/// Runs a command and returns its output. Its error output is only logged, because errors reach the cluster's readers.
pub(crate) async fn run(binary: impl AsRef<OsStr>, args: &[&str]) -> Result<String> {
    let mut command = Command::new(binary);
    command.args(args);
    run_with(command, "").await
}

/// Like [`run`], for a command that reads all of `input` before it writes.
pub(crate) async fn run_with(mut command: Command, input: &str) -> Result<String> {
    let words = std::iter::once(command.as_std().get_program()).chain(command.as_std().get_args());
    let words: Vec<_> = words.map(OsStr::to_string_lossy).collect();
    let action = format!("run `{}`", words.join(" "));
    // runc would pass systemd's socket on to containers.
    command
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    let mut child = command.spawn().context(&action)?;
    let finished = async move {
        if let Some(mut stdin) = child.stdin.take() {
            // The exit status shows whether the command missed its input.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
        child.wait_with_output().await
    };
    let output = tokio::time::timeout(TIMEOUT, finished)
        .await
        .context(&action)?
        .context(&action)?;
    if !output.status.success() {
        // Logs are redacted line by line.
        let stderr = String::from_utf8_lossy(&output.stderr)
            .trim()
            .replace('\n', "; ");
        let stderr = Quoted::new(Phrase::Exit(output.status), stderr);
        tracing::warn!("cannot {action}: {stderr}");
        return Err(error::failed(&action, output.status));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Empty if the file cannot be read.
pub(crate) fn text(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// Empty if the directory cannot be read.
pub(crate) fn names_in(directory: impl AsRef<Path>) -> Vec<String> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect()
}

/// False if the path cannot be examined.
pub(crate) fn is_missing(path: impl AsRef<Path>) -> bool {
    let found = path.as_ref().symlink_metadata();
    found.is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

/// Zero if the file cannot be examined.
pub(crate) fn size(path: &Path) -> u64 {
    path.metadata().map_or(0, |file| file.len())
}

/// The last complete lines of a log after `position`, and where they end. A log that is shorter has been rotated.
pub(crate) fn lines_after(log: &Path, position: u64) -> (String, u64) {
    let end = size(log);
    let start = if position > end { 0 } else { position };
    let start = start.max(end.saturating_sub(LOG_BYTES_MAX.into()));
    let mut bytes = vec![0; usize::try_from(end - start).unwrap_or_default()];
    let read = |bytes: &mut [u8]| File::open(log)?.read_exact_at(bytes, start);
    if bytes.is_empty() || read(&mut bytes).is_err() {
        return (String::new(), start);
    }
    let length = bytes
        .iter()
        .rposition(|byte| *byte == b'\n')
        .map_or(0, |last| last + 1);
    let text = String::from_utf8_lossy(&bytes[..length]).into_owned();
    (text, start + length as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_read_by_whole_lines_and_from_its_start_after_a_rotation() {
        let log = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&log, "one\ntwo\nthr").unwrap();
        assert_eq!(lines_after(log.path(), 4), ("two\n".to_owned(), 8));
        assert_eq!(lines_after(log.path(), 8), (String::new(), 8));
        std::fs::write(&log, "new\n").unwrap();
        assert_eq!(lines_after(log.path(), 8), ("new\n".to_owned(), 4));
    }
}
