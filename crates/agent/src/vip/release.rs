//! Gives up, for a khavip that is proven dead, what it held: the gate is closed, the address removed and the lease
//! released, so that the others need not wait it out (docs/lease.md, K1 to K5). The one-shot `khavip release` does it.
//!
//! Whoever waits for the end, and the one-shot that follows, have real-time priority: on a busy host either would wait for
//! tens of milliseconds among all that wants the processor, and nobody has the VIP meanwhile.

use khactl_sys::readable::readable;
use khactl_sys::realtime::{Permit, fifo_thread_and_started};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::sync::oneshot;
use zeroize::Zeroizing;

/// The one-shot sends a few datagrams and some netlink requests.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Below the lease threads of this host and of others on the same machine.
const PRIORITY: i32 = 49;

/// How a release ended.
pub(crate) type Outcome = io::Result<()>;

/// As it is encoded.
type Feed = Arc<Zeroizing<Vec<u8>>>;

/// With what a dead khavip is released, ready to be sent. Not `Debug`: it has the lease's key.
pub(crate) struct LastWill {
    khavip: PathBuf,
    run_dir: PathBuf,
    /// Under the plan's digest of the same.
    feed: Mutex<Option<(String, Feed)>>,
}

impl LastWill {
    /// Of the khavip that has its records in `run_dir`; `khavip` is the program that releases for it.
    pub(crate) fn new(khavip: PathBuf, run_dir: PathBuf) -> Arc<Self> {
        Arc::new(Self {
            khavip,
            run_dir,
            feed: Mutex::default(),
        })
    }

    /// Takes over what `encode` makes, if what is there is of another digest. It gives `None` where there is no key to
    /// release with: then the lease of a dead khavip runs out.
    pub(crate) fn prepare(
        &self,
        digest: &str,
        encode: impl FnOnce() -> Option<Zeroizing<Vec<u8>>>,
    ) {
        if self.feed().is_some_and(|(known, _)| known == digest) {
            return;
        }
        // Not under the lock, for which whoever releases would wait.
        if let Some(encoded) = encode() {
            let feed = Some((digest.to_owned(), Arc::new(encoded)));
            *self.feed.lock().unwrap_or_else(PoisonError::into_inner) = feed;
        }
    }

    /// Releases as soon as `end` is readable, a descriptor of khavip's process; at once without one, which takes another
    /// proof of its death (K1).
    pub(crate) fn at_end(self: &Arc<Self>, end: Option<OwnedFd>) -> oneshot::Receiver<Outcome> {
        let (tell, told) = oneshot::channel();
        let will = Arc::clone(self);
        // A thread that cannot be started drops the sender, which the receiver tells.
        let _started = std::thread::Builder::new()
            .name("khavip's exit".to_owned())
            .spawn(move || {
                if let Permit::Refused(reason) = fifo_thread_and_started(PRIORITY) {
                    tracing::debug!(%reason, "cleanup after khavip exits will run without real-time priority");
                }
                let _unheard = tell.send(will.carry_out(end));
            });
        told
    }

    fn carry_out(&self, end: Option<OwnedFd>) -> Outcome {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(async {
            if let Some(end) = end {
                let _ended = readable(end)?.readable().await?;
            }
            match self.feed() {
                Some((_, feed)) => release_dead(&self.khavip, &self.run_dir, &feed).await,
                None => Ok(()),
            }
        })
    }

    fn feed(&self) -> Option<(String, Feed)> {
        let feed = self.feed.lock().unwrap_or_else(PoisonError::into_inner);
        feed.clone()
    }
}

/// Runs `khavip release` with the encoded feed that says who the others are. It needs not be the one that the dead
/// process worked with: a release names the ballot that the record in `run_dir` has, and no other.
/// If the one-shot cannot be run or fails, nothing was released, and the lease runs out.
async fn release_dead(khavip: &Path, run_dir: &Path, feed: &[u8]) -> Outcome {
    let mut child = Command::new(khavip)
        .arg("release")
        .arg("--run-dir")
        .arg(run_dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    let stdin = child.stdin.take();
    // One that stands still before it reads takes no more than a pipe holds.
    let ended = async {
        if let Some(mut stdin) = stdin {
            stdin.write_all(feed).await?;
        }
        child.wait().await
    };
    match tokio::time::timeout(TIMEOUT, ended).await {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(io::Error::other(format!("it exited with {status}"))),
        Ok(Err(error)) => Err(error),
        Err(_) => Err(io::Error::other("it did not finish in time")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    /// A program in khavip's place.
    fn program(directory: &Path, script: &str) -> PathBuf {
        let program = directory.join("khavip");
        std::fs::write(&program, format!("#!/bin/sh\n{script}\n")).unwrap();
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
        program
    }

    #[tokio::test]
    async fn the_end_is_followed_by_a_release_with_what_was_prepared_last() {
        let directory = tempfile::tempdir().unwrap();
        let khavip = program(directory.path(), "cat >\"$3/released\"");
        let released = directory.path().join("released");
        let will = LastWill::new(khavip, directory.path().to_owned());
        let (end, alive) = io::pipe().unwrap();
        let told = will.at_end(Some(end.into()));
        for feed in ["first", "second"] {
            will.prepare(feed, || Some(Zeroizing::new(feed.into())));
        }
        will.prepare("second", || panic!("it is there"));
        assert!(!released.exists());
        drop(alive);
        told.await.unwrap().unwrap();
        assert_eq!(std::fs::read_to_string(released).unwrap(), "second");
    }

    #[tokio::test]
    async fn a_one_shot_that_reads_nothing_is_not_waited_for() {
        let directory = tempfile::tempdir().unwrap();
        let program = program(directory.path(), "exec sleep 60");
        // More than a pipe holds.
        let feed = vec![0; 1 << 20];
        let error = release_dead(&program, directory.path(), &feed)
            .await
            .unwrap_err();
        assert_eq!(error.to_string(), "it did not finish in time");
    }
}
