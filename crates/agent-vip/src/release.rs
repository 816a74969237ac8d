//! Cleans up after a khavip that is confirmed dead. The one-shot `khavip release` closes the gate, removes the address and releases the
//! lease, so that the other hosts need not wait for it to expire (docs/internals/lease.md, K1 to K5).
//!
//! The thread that waits for the exit and the one-shot both have real-time priority. On a busy host either could otherwise wait tens of
//! milliseconds for a CPU while no host holds the VIP.

use khactl_sys::readable::readable;
use khactl_sys::realtime::{Privilege, fifo_thread_and_children};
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

pub type Outcome = io::Result<()>;

/// khavip's configuration in protobuf encoding.
type EncodedConfig = Arc<Zeroizing<Vec<u8>>>;

/// The prepared input for cleaning up after khavip. Not `Debug`, because it contains the lease key.
pub struct ExitCleanup {
    khavip: PathBuf,
    run_dir: PathBuf,
    /// Keyed by the plan's digest of the configuration.
    config: Mutex<Option<(String, EncodedConfig)>>,
}

impl ExitCleanup {
    /// `run_dir` holds khavip's records, and `khavip` is the binary that performs the release.
    pub fn new(khavip: PathBuf, run_dir: PathBuf) -> Arc<Self> {
        Arc::new(Self {
            khavip,
            run_dir,
            config: Mutex::default(),
        })
    }

    /// Stores the result of `encode` if `digest` has changed. `encode` returns `None` if the lease key is unavailable; the lease of a
    /// dead khavip then has to expire.
    pub fn prepare(&self, digest: &str, encode: impl FnOnce() -> Option<Zeroizing<Vec<u8>>>) {
        if self.config().is_some_and(|(known, _)| known == digest) {
            return;
        }
        // Encode outside the lock, so that a release is not delayed.
        if let Some(encoded) = encode() {
            let config = Some((digest.to_owned(), Arc::new(encoded)));
            *self.config.lock().unwrap_or_else(PoisonError::into_inner) = config;
        }
    }

    /// Releases as soon as khavip's `pidfd` becomes readable. Without a pidfd it releases immediately, so the caller must have other
    /// proof that khavip is dead (K1).
    pub fn on_exit(self: &Arc<Self>, pidfd: Option<OwnedFd>) -> oneshot::Receiver<Outcome> {
        let (sender, receiver) = oneshot::channel();
        let cleanup = Arc::clone(self);
        // If the thread cannot start, the sender is dropped and the receiver gets an error.
        let _started = std::thread::Builder::new()
            .name("khavip's exit".to_owned())
            .spawn(move || {
                if let Privilege::Refused(reason) = fifo_thread_and_children(PRIORITY) {
                    tracing::debug!(%reason, "cleanup after khavip exits will run without real-time priority");
                }
                let _unsent = sender.send(cleanup.run(pidfd));
            });
        receiver
    }

    fn run(&self, pidfd: Option<OwnedFd>) -> Outcome {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(async {
            if let Some(pidfd) = pidfd {
                let _exited = readable(pidfd)?.readable().await?;
            }
            match self.config() {
                Some((_, config)) => release_dead(&self.khavip, &self.run_dir, &config).await,
                None => Ok(()),
            }
        })
    }

    fn config(&self) -> Option<(String, EncodedConfig)> {
        let config = self.config.lock().unwrap_or_else(PoisonError::into_inner);
        config.clone()
    }
}

/// Runs `khavip release` with an encoded configuration that lists the peers. It need not be the one that the dead process used, because
/// a release only ever names the ballot recorded in `run_dir`. If the one-shot fails or cannot start, nothing is released and the lease
/// expires.
async fn release_dead(khavip: &Path, run_dir: &Path, config: &[u8]) -> Outcome {
    let mut child = Command::new(khavip)
        .arg("release")
        .arg("--run-dir")
        .arg(run_dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    let stdin = child.stdin.take();
    // The timeout covers the write too, which blocks on a full pipe if the child stalls before reading.
    let exited = async {
        if let Some(mut stdin) = stdin {
            stdin.write_all(config).await?;
        }
        child.wait().await
    };
    match tokio::time::timeout(TIMEOUT, exited).await {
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

    /// Writes a script that stands in for khavip.
    fn fake_khavip(directory: &Path, script: &str) -> PathBuf {
        let fake_khavip = directory.join("khavip");
        std::fs::write(&fake_khavip, format!("#!/bin/sh\n{script}\n")).unwrap();
        std::fs::set_permissions(&fake_khavip, std::fs::Permissions::from_mode(0o755)).unwrap();
        fake_khavip
    }

    #[tokio::test]
    async fn exit_triggers_a_release_with_the_latest_config() {
        let directory = tempfile::tempdir().unwrap();
        let khavip = fake_khavip(directory.path(), "cat >\"$3/released\"");
        let released = directory.path().join("released");
        let cleanup = ExitCleanup::new(khavip, directory.path().to_owned());
        let (pidfd, alive) = io::pipe().unwrap();
        let receiver = cleanup.on_exit(Some(pidfd.into()));
        for config in ["first", "second"] {
            cleanup.prepare(config, || Some(Zeroizing::new(config.into())));
        }
        cleanup.prepare("second", || panic!("it is there"));
        assert!(!released.exists());
        drop(alive);
        receiver.await.unwrap().unwrap();
        assert_eq!(std::fs::read_to_string(released).unwrap(), "second");
    }

    #[tokio::test]
    async fn a_one_shot_that_reads_nothing_is_not_waited_for() {
        let directory = tempfile::tempdir().unwrap();
        let fake_khavip = fake_khavip(directory.path(), "exec sleep 60");
        // More than a pipe holds.
        let config = vec![0; 1 << 20];
        let error = release_dead(&fake_khavip, directory.path(), &config)
            .await
            .unwrap_err();
        assert_eq!(error.to_string(), "it did not finish in time");
    }
}
