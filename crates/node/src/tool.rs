//! Small helpers for commands and files.

use std::ffi::OsStr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use khactl_errors::{Phrase, Quoted};

use crate::error::{self, Context, Result};

/// Long enough to import a large image on a slow disk.
const TIMEOUT: Duration = Duration::from_mins(5);

/// Runs a command and returns its output. Its error output is only logged, because errors reach the cluster's readers.
pub(crate) async fn run(binary: impl AsRef<OsStr>, args: &[&str]) -> Result<String> {
    let action = format!("run `{} {}`", binary.as_ref().display(), args.join(" "));
    let mut command = tokio::process::Command::new(binary);
    // runc would pass systemd's socket on to containers.
    command
        .args(args)
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let output = tokio::time::timeout(TIMEOUT, command.output())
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
