//! Reboots the host. The command has no default, so that an agent outside its systemd unit cannot reboot a machine.

mod rpm;

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use khactl_errors::{Phrase, Quoted, codes};
use khactl_model::status::Problem;
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;

const VARIABLE: &str = "KHACTL_REBOOT_COMMAND";
const TIMEOUT: Duration = Duration::from_mins(1);
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);
const OUTPUT_BYTES_MAX: u64 = 300;

fn command() -> String {
    std::env::var(VARIABLE).unwrap_or_default()
}

/// Whether this process has a reboot command, and a boot id: without one, a request would match again after every boot.
pub fn is_possible() -> bool {
    !command().trim().is_empty() && khactl_sys::boot::id().is_ok_and(|id| !id.is_empty())
}

/// Whether the operating system asks for a reboot. It does not block, so an update by rpm shows only in a later call.
pub fn is_required() -> bool {
    Path::new("/run/reboot-required").exists() || rpm::needs_reboot()
}

/// Returns once the reboot has been requested. The error is for the host's report, and does not name the host.
pub async fn reboot() -> Result<(), Problem> {
    run(&command()).await.map_err(|error| {
        let text = format!("its reboot command {error}");
        Problem::new(codes::REBOOT_COMMAND_FAILED, text)
    })
}

async fn run(line: &str) -> io::Result<()> {
    let mut words = line.split_whitespace();
    let binary = words
        .next()
        .ok_or_else(|| io::Error::other(format!("{VARIABLE} is not set")))?;
    let mut command = tokio::process::Command::new(binary);
    command
        .args(words)
        .stdin(Stdio::null())
        .stderr(Stdio::piped());
    let failed = |cause: &dyn Display| io::Error::other(format!("`{line}` failed with {cause}"));
    let mut child = command.spawn().map_err(|error| failed(&error))?;
    let (stderr, mut printed) = (child.stderr.take(), Vec::new());
    let mut stderr = stderr.expect("it is piped").take(OUTPUT_BYTES_MAX);
    let status = timeout(TIMEOUT, child.wait()).await;
    let status = status.map_err(|_| failed(&"a timeout"))??;
    if status.success() {
        // A process that the command has left in the background must be able to write, so the pipe stays open until the reboot.
        std::mem::forget(stderr.into_inner().into_owned_fd());
        return Ok(());
    }
    // The exit status is reported even if the output is incomplete.
    let _ = timeout(OUTPUT_TIMEOUT, stderr.read_to_end(&mut printed)).await;
    let printed = String::from_utf8_lossy(&printed).replace(char::is_control, " ");
    Err(match printed.trim() {
        "" => failed(&status),
        printed => failed(&Quoted::new(Phrase::Exit(status), printed)),
    })
}

#[cfg(test)]
mod tests {
    use super::run;

    #[tokio::test]
    async fn a_missing_or_failing_command_is_an_error() {
        run("test a  = a").await.unwrap();
        for line in [" ", "test a = b", "/nonexistent/command"] {
            assert!(run(line).await.is_err(), "{line}");
        }
    }

    #[tokio::test]
    async fn the_error_quotes_what_the_command_printed() {
        let script = tempfile::NamedTempFile::new().unwrap();
        let text = "echo 'Operation inhibited by \"backup\"' >&2; echo Retry later >&2; exit 1";
        std::fs::write(&script, text).unwrap();
        let error = run(&format!("sh {}", script.path().display())).await;
        let error = error.unwrap_err().to_string();
        assert!(
            error.ends_with("exit status: 1: Operation inhibited by \"backup\" Retry later"),
            "{error}"
        );
    }
}
