//! Runs the host's commands, and writes small files.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use khactl_errors::{Phrase, Quoted};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// Names the subject of an error, and keeps its kind.
pub(crate) fn context(subject: &str) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{subject}: {error}"))
}

pub(crate) fn locate(binary: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain(["/usr/sbin", "/sbin"].map(PathBuf::from))
        .map(|directory| directory.join(binary))
        .find(|file| file.is_file())
}

/// Returns the output of a command that succeeds. `arguments` is split at spaces.
pub(crate) async fn run(binary: &str, arguments: &str, input: &str) -> io::Result<String> {
    let result =
        tokio::time::timeout(COMMAND_TIMEOUT, Box::pin(output(binary, arguments, input))).await;
    result
        .unwrap_or_else(|elapsed| Err(elapsed.into()))
        .map_err(context(binary))
}

async fn output(binary: &str, arguments: &str, input: &str) -> io::Result<String> {
    let path = locate(binary)
        .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "it is not installed"))?;
    let mut child = Command::new(path)
        .args(arguments.split_whitespace())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut stdin = child.stdin.take().expect("it is piped");
    let write = async move { stdin.write_all(input.as_bytes()).await };
    let (written, output) = futures::future::join(write, child.wait_with_output()).await;
    let output = output?;
    if output.status.success() {
        return written.map(|()| String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(match stderr.lines().next() {
        Some(line) => Quoted::new(Phrase::Exit(output.status), line).to_string(),
        None => output.status.to_string(),
    }))
}

/// Netlink calls wait for kernel locks, and must not hold up khanode's only thread.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

/// Replaces the file atomically, unless it has that text. Returns whether it changed.
pub(crate) fn write_file(path: &Path, text: &str) -> io::Result<bool> {
    if fs::read(path).is_ok_and(|present| present == text.as_bytes()) {
        return Ok(false);
    }
    let replace = || -> io::Result<bool> {
        let directory = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
        fs::create_dir_all(directory)?;
        let temporary = path.with_extension("tmp");
        let mut file = fs::File::create(&temporary)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, path)?;
        fs::File::open(directory)?.sync_all()?;
        Ok(true)
    };
    replace().map_err(context(&path.to_string_lossy()))
}

/// Returns whether the file existed.
pub(crate) fn remove_file(path: &Path) -> io::Result<bool> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        result => result
            .map(|()| true)
            .map_err(context(&path.to_string_lossy())),
    }
}

#[cfg(test)]
mod tests {
    #[tokio::test]
    async fn the_error_output_of_a_command_is_quoted() {
        for (script, message) in [
            ("echo wombat >&2; exit 3", "sh: exit status: 3: wombat"),
            ("exit 3", "sh: exit status: 3"),
        ] {
            let error = super::run("sh", "", script).await.unwrap_err();
            assert_eq!(error.to_string(), message);
        }
    }
}
