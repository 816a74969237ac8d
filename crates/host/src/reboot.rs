//! Reboots the host. The command has no default, so that an agent outside its systemd unit cannot reboot a machine.

mod rpm;

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

const VARIABLE: &str = "KHACTL_REBOOT_COMMAND";
const TIMEOUT: Duration = Duration::from_mins(1);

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

/// Returns once the reboot has been requested.
pub async fn reboot() -> io::Result<()> {
    run(&command()).await
}

async fn run(line: &str) -> io::Result<()> {
    let mut words = line.split_whitespace();
    let binary = words
        .next()
        .ok_or_else(|| io::Error::other(format!("{VARIABLE} is not set")))?;
    let mut command = tokio::process::Command::new(binary);
    command.args(words).stdin(Stdio::null());
    let status = tokio::time::timeout(TIMEOUT, command.status()).await??;
    if status.success() {
        Ok(())
    } else {
        Err(io::Error::other(format!("`{line}` failed with {status}")))
    }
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
}
