//! Runs file system calls that may never return, as on a hard NFS mount without its server.
//!
//! Each call has a thread of its own, because a runtime waits for its blocking pool when it shuts down.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use crate::{Error, Result};

/// Bounds the threads that one directory can block, even if callers give up before a call counts as stalled.
const THREADS_MAX: usize = 16;
/// How often progress is sampled within the stall limit.
const SAMPLES: u32 = 120;

/// Global and keyed by root directory, because a blocked thread outlives the target that started it.
static ALL: Mutex<BTreeMap<PathBuf, Arc<Threads>>> = Mutex::new(BTreeMap::new());

/// The threads that work in one directory.
#[derive(Debug)]
pub(super) struct Threads {
    root: PathBuf,
    permits: Arc<Semaphore>,
    /// The calls that stalled. An entry expires when its thread exits.
    stalled: Mutex<Vec<Weak<AtomicU64>>>,
}

/// How a call shows that it is not stalled.
pub(super) struct Progress(Arc<AtomicU64>);

impl Progress {
    /// Counts bytes or files. Fails once the caller has given up, so that a call that resumes late changes nothing more.
    pub(super) fn add(&self, count: u64) -> io::Result<()> {
        self.0.fetch_add(count, Ordering::Relaxed);
        if Arc::strong_count(&self.0) == 1 {
            return Err(io::Error::other("the caller has given up"));
        }
        Ok(())
    }
}

impl Threads {
    pub(super) fn of(root: &Path) -> Arc<Self> {
        let new = || Self {
            root: root.to_owned(),
            permits: Arc::new(Semaphore::new(THREADS_MAX)),
            stalled: Mutex::default(),
        };
        let mut all = lock(&ALL);
        Arc::clone(all.entry(root.to_owned()).or_insert_with(|| new().into()))
    }

    /// Fails if `work` makes no progress for `limit`, and at once while an earlier call is still stalled. `report` receives
    /// the progress so far.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        limit: Duration,
        report: &(dyn Fn(u64) + Send + Sync),
        work: impl FnOnce(&Progress) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let stalled = || Error::Stalled {
            what: self.root.display().to_string(),
            limit,
        };
        if self.has_stalled_call() {
            return Err(stalled());
        }
        let Ok(Ok(permit)) = timeout(limit, Arc::clone(&self.permits).acquire_owned()).await else {
            return Err(stalled());
        };
        let (count, (sender, mut result)) = (Arc::new(AtomicU64::new(0)), oneshot::channel());
        let progress = Progress(Arc::clone(&count));
        let thread = std::thread::Builder::new().name("backup-target".to_owned());
        let started = thread.spawn(move || {
            let _ = sender.send(work(&progress));
            drop(permit);
        });
        started.map_err(|cause| Error::io("cannot start a thread", cause))?;
        let (mut seen, mut idle) = (0, 0);
        while idle < SAMPLES {
            let outcome = timeout(limit / SAMPLES, &mut result).await;
            let now = count.load(Ordering::Relaxed);
            report(now);
            if let Ok(outcome) = outcome {
                return outcome.expect("the thread of a backup target panicked");
            }
            idle = if now == seen { idle + 1 } else { 0 };
            seen = now;
        }
        lock(&self.stalled).push(Arc::downgrade(&count));
        Err(stalled())
    }

    fn has_stalled_call(&self) -> bool {
        let mut calls = lock(&self.stalled);
        calls.retain(|call| call.strong_count() > 0);
        !calls.is_empty()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
