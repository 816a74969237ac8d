//! What a component's user can read and write.
//!
//! A child process runs as that user, so that ACLs, read-only mounts and root-squashed shares count as they do for the component,
//! and a share that hangs costs a timeout and no thread.

use std::process::{Output, Stdio};
use std::time::Duration;

use tokio::process::Command;

use crate::users;

const TIMEOUT: Duration = Duration::from_secs(5);
/// Stands in for a user that does not exist yet: like that user, it owns nothing and is in no group.
const NOBODY: (u32, u32) = (65_534, 65_534);

/// `$1` is the path; `$2` is `directory` if it is to be one.
const WRITABLE: &str = r#"
if [ -e "$1" ] && [ "$2" != directory ]; then
  [ ! -d "$1" ] || { echo "it is a directory" >&2; exit 1; }
  [ -w "$1" ] || { echo "the file is not writable" >&2; exit 1; }
  exit
fi
at=$1
while [ ! -e "$at" ]; do at=$(dirname -- "$at"); done
[ -d "$at" ] || { echo "$at is not a directory" >&2; exit 1; }
[ -w "$at" ] && [ -x "$at" ] || { echo "the directory $at is not writable" >&2; exit 1; }
"#;

/// Reads the first `limit` bytes of a file as `user`. The error is a user-facing message.
pub async fn read_as(user: &str, path: &str, limit: usize) -> Result<Vec<u8>, String> {
    let read = run(user, "head", &["-c", &limit.to_string(), "--", path]).await;
    read.map_err(|why| format!("user {user} cannot read it: {why}"))
}

/// Checks, without writing, that `user` can write a file or create files in a directory. A missing path passes if the user can create
/// it. The error is a user-facing message.
pub async fn writable_as(user: &str, path: &str, directory: bool) -> Result<(), String> {
    let kind = if directory { "directory" } else { "file" };
    let tested = run(user, "sh", &["-c", WRITABLE, "sh", path, kind]).await;
    tested
        .map(drop)
        .map_err(|why| format!("user {user} cannot write it: {why}"))
}

async fn run(user: &str, binary: &str, arguments: &[&str]) -> Result<Vec<u8>, String> {
    let found = users::lookup(user).await.map_err(|e| e.to_string())?;
    let (uid, gid) = found.map_or(NOBODY, |user| (user.uid, user.gid));
    let mut command = Command::new(binary);
    khactl_sys::confine::run_as(command.as_std_mut(), uid, gid, users::groups_of(user));
    let child = command
        .args(arguments)
        .env_clear()
        .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
        .current_dir("/")
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    let Output {
        status,
        stdout,
        stderr,
    } = tokio::time::timeout(TIMEOUT, child)
        .await
        .map_err(|_| format!("no answer within {} s", TIMEOUT.as_secs()))?
        .map_err(|error| format!("running {binary}: {error}"))?;
    if status.success() {
        return Ok(stdout);
    }
    // The message has the form `command: path: reason`.
    let message = String::from_utf8_lossy(&stderr);
    Err(message
        .trim()
        .rsplit(": ")
        .next()
        .unwrap_or_default()
        .to_owned())
}
