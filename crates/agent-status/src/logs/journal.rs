//! Reads an agent's log from the systemd journal. A child process does the reading, so a hung disk does not block khad.

use khactl_host::logs::LINES_MAX;
use serde_json::Value;
use std::io;
use std::process::Stdio;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

const TAIL_TIMEOUT: Duration = Duration::from_secs(5);

/// Holds one entry at a time. Dropping it stops journalctl.
pub(super) struct Reader {
    child: Child,
    entries: Lines<BufReader<ChildStdout>>,
    /// Since the Unix epoch.
    since: Duration,
}

impl Reader {
    pub(super) fn start(
        unit: &str,
        lines: usize,
        since: Option<SystemTime>,
        follow: bool,
    ) -> io::Result<Self> {
        let since = since.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        // Given both limits, some versions of journalctl print the first lines instead of the last.
        let seek = since.filter(|_| lines >= LINES_MAX);
        let mut child = Command::new("journalctl")
            .arg(format!("--unit={unit}"))
            .args([
                "--quiet",
                "--all",
                "--output=json",
                "--output-fields=MESSAGE",
            ])
            .arg(format!("--lines={}", lines.min(LINES_MAX)))
            .args(seek.map(|at| format!("--since=@{}", at.as_secs())))
            .args(follow.then_some("--follow"))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        let stdout = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(Self {
            child,
            entries: BufReader::new(stdout).lines(),
            since: since.unwrap_or_default(),
        })
    }

    /// The next message with its newline; `None` at the end.
    pub(super) async fn next_line(&mut self) -> io::Result<Option<String>> {
        while let Some(entry) = self.entries.next_line().await? {
            if let Some(text) = message(&entry, self.since) {
                return Ok(Some(text + "\n"));
            }
        }
        let status = self.child.wait().await?;
        if status.success() {
            Ok(None)
        } else {
            Err(io::Error::other(status.to_string()))
        }
    }
}

/// The last lines, or why they cannot be read.
pub(crate) async fn tail(unit: &str, lines: usize) -> Result<String, String> {
    let read = async {
        let mut reader = Reader::start(unit, lines, None, false)?;
        let mut text = String::new();
        while let Some(line) = reader.next_line().await? {
            text.push_str(&line);
        }
        Ok::<_, io::Error>(text)
    };
    tokio::time::timeout(TAIL_TIMEOUT, read)
        .await
        .map_err(|_| "journalctl timed out".to_owned())?
        .map_err(|error| format!("journalctl: {error}"))
}

/// The text of an entry, unless it is older than `since`.
fn message(entry: &str, since: Duration) -> Option<String> {
    let entry: Value = serde_json::from_str(entry).ok()?;
    let at_us: u64 = entry["__REALTIME_TIMESTAMP"].as_str()?.parse().ok()?;
    if Duration::from_micros(at_us) < since {
        return None;
    }
    if let Some(text) = entry["MESSAGE"].as_str() {
        return Some(text.to_owned());
    }
    // A message with unprintable characters is an array of bytes.
    let bytes: Vec<u8> = serde_json::from_value(entry["MESSAGE"].clone()).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_entries_are_decoded_and_filtered_by_age() {
        let read = |text: &str, since_s| {
            let entry = format!(r#"{{"__REALTIME_TIMESTAMP":"2000000","MESSAGE":{text}}}"#);
            message(&entry, Duration::from_secs(since_s))
        };
        assert_eq!(read("\"started\"", 2).as_deref(), Some("started"));
        assert_eq!(read("\"started\"", 3), None);
        assert_eq!(read("[97,255]", 0).as_deref(), Some("a\u{fffd}"));
        assert_eq!(read("null", 0), None);
    }
}
