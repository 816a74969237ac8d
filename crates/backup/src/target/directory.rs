//! A directory on a local or network file system.

mod safeguards;
mod threads;

use std::fs::{self, DirBuilder, File, ReadDir, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::mpsc;

use super::{TOO_LARGE, Target, check_directory, check_path, relative};
use crate::files::{self, read_error, write_error};
use crate::names::{FULL_DIRECTORY, SEGMENT_DIRECTORY, is_cluster_id};
use crate::{Catalog, Error, Result, SEGMENT_BYTES_MAX};
use threads::{Progress, Threads};

pub use safeguards::{Reserve, Safeguards, Space};

/// Holds a cluster's unfinished copies, so that finding stale ones does not scan the segments.
const TEMPORARY_DIRECTORY: &str = ".tmp";
const TEMPORARY_SUFFIX: &str = ".partial";
const STALE_AFTER: Duration = Duration::from_hours(1);
const LIST_BATCH: usize = 1024;
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const CHUNK_BYTES: usize = 256 << 10;
/// A copy is synced in steps of this size, so that no single call to a slow share looks like a stall.
const SYNC_BYTES: u64 = 8 << 20;

/// Stores backups under a root directory, with modes 0700 and 0600. A call fails after 30 s without progress.
#[derive(Debug, Clone)]
pub struct Directory {
    root: PathBuf,
    threads: Arc<Threads>,
    stall: Duration,
    safeguards: Option<Safeguards>,
}

impl Directory {
    /// `root` is created by the first write. A root named after a cluster's ID is that cluster's own directory.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        let root = root.into();
        let root = std::path::absolute(&root).unwrap_or(root);
        Self {
            threads: Threads::of(&root),
            root,
            stall: STALL_TIMEOUT,
            safeguards: None,
        }
    }

    /// The same directory as a target of a running cluster.
    #[must_use]
    pub fn with_safeguards(mut self, safeguards: Safeguards) -> Self {
        self.safeguards = Some(safeguards);
        self
    }

    /// The same directory with another limit on the time without progress.
    #[must_use]
    pub fn with_stall_timeout(mut self, stall: Duration) -> Self {
        self.stall = stall;
        self
    }

    /// [`Target::put`] for content that is still arriving. Nothing is stored unless `chunks` ends after exactly `size` bytes.
    pub async fn put_chunks(
        &self,
        path: &str,
        size: u64,
        mut chunks: mpsc::Receiver<Bytes>,
    ) -> Result<()> {
        let object = self.object(path)?;
        self.run(move |this, progress| {
            this.store(&object, size, progress, || Ok(chunks.blocking_recv()))
        })
        .await
    }

    /// Runs `work` on another thread, if the share is mounted.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self, &Progress) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.run_reporting(&|_| (), work).await
    }

    async fn run_reporting<T: Send + 'static>(
        &self,
        report: &(dyn Fn(u64) + Send + Sync),
        work: impl FnOnce(&Self, &Progress) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let this = self.clone();
        let guarded = move |progress: &Progress| {
            this.require_mounted()?;
            work(&this, progress)
        };
        self.threads.run(self.stall, report, guarded).await
    }

    fn require_mounted(&self) -> Result<()> {
        self.safeguards.as_ref().map_or(Ok(()), |safeguards| {
            let own = self.resolve(&format!("{}/", safeguards.cluster_id));
            safeguards.require_mounted(own.components().as_path())
        })
    }

    fn require_space(&self, needed: u64) -> Result<()> {
        let safeguards = self.safeguards.as_ref();
        safeguards.map_or(Ok(()), |found| found.require_space(&self.root, needed))
    }

    fn temporary(
        &self,
        directory: &Path,
        failed: &dyn Fn(io::Error) -> Error,
    ) -> Result<Temporary> {
        let temporary = Temporary::beside(directory).map_err(failed)?;
        // This may have created the cluster's directory, which has to exist from now on.
        self.require_mounted().map(|()| temporary)
    }

    /// Writes the chunks that `next` returns to a temporary file, syncs it and renames it to `object`.
    fn store(
        &self,
        object: &Path,
        size: u64,
        progress: &Progress,
        mut next: impl FnMut() -> Result<Option<Bytes>>,
    ) -> Result<()> {
        let unwritable = failed("write", object);
        let directory = object.parent().expect("an object has a directory");
        let mut out = self.temporary(directory, &unwritable)?;
        self.require_space(size)?;
        create_directory(directory).map_err(&unwritable)?;
        let (mut written, mut synced) = (0, 0);
        while written <= size
            && let Some(chunk) = next()?
        {
            out.file.write_all(&chunk).map_err(&unwritable)?;
            written += chunk.len() as u64;
            progress.add(chunk.len() as u64).map_err(&unwritable)?;
            if written >= synced + SYNC_BYTES {
                out.file.sync_data().map_err(&unwritable)?;
                synced = written;
                // etcd and other targets may be writing to the same disk.
                self.require_space(size.saturating_sub(written))?;
            }
        }
        if written != size {
            let cause = format!("received {written} bytes, but expected {size}");
            return Err(unwritable(io::Error::other(cause)));
        }
        out.file
            .sync_all()
            .and_then(|()| fs::rename(&out.path, object))
            .and_then(|()| File::open(directory)?.sync_all())
            .map_err(unwritable)
    }

    fn root_name(&self) -> &str {
        let name = self.root.file_name().and_then(|name| name.to_str());
        name.unwrap_or_default()
    }

    fn resolve(&self, path: &str) -> PathBuf {
        self.root.join(relative(self.root_name(), path))
    }

    fn object(&self, path: &str) -> Result<PathBuf> {
        check_path(path).map(|()| self.resolve(path))
    }
}

#[async_trait]
impl Target for Directory {
    async fn list(
        &self,
        directory: &str,
        after: &str,
        visit: &mut (dyn for<'a> FnMut(&'a str, u64) + Send),
    ) -> Result<()> {
        let directory = self.resolve(check_directory(directory)?);
        let path = directory.clone();
        let mut next = self.run(move |_, _| open_directory(&path)).await?;
        while let Some(mut entries) = next.take() {
            let (path, after) = (directory.clone(), after.to_owned());
            let (batch, entries) = self
                .run(move |_, progress| {
                    let batch = next_files(&mut entries, &after, progress);
                    Ok((batch.map_err(failed("list", &path))?, entries))
                })
                .await?;
            next = (batch.len() == LIST_BATCH).then_some(entries);
            for (name, size) in batch {
                visit(&name, size);
            }
        }
        Ok(())
    }

    async fn clusters(&self) -> Result<Vec<String>> {
        self.run(|this, _| {
            let mut ids = vec![this.root_name().to_owned()];
            for entry in open_directory(&this.root)?.into_iter().flatten() {
                let entry = entry.map_err(failed("list", &this.root))?;
                ids.extend(entry.file_name().into_string());
            }
            ids.retain(|id| {
                let exists = |kind| this.resolve(&format!("{id}/{kind}")).is_dir();
                is_cluster_id(id) && (exists(FULL_DIRECTORY) || exists(SEGMENT_DIRECTORY))
            });
            ids.sort_unstable();
            ids.dedup();
            Ok(ids)
        })
        .await
    }

    async fn put(&self, path: &str, file: &Path) -> Result<()> {
        let (object, file) = (self.object(path)?, file.to_owned());
        self.run(move |this, progress| {
            let unreadable = read_error(&file);
            let source = File::open(&file).map_err(&unreadable)?;
            let size = source.metadata().map_err(&unreadable)?.len();
            let next = || next_chunk(&source).map_err(&unreadable);
            this.store(&object, size, progress, next)
        })
        .await
    }

    async fn get(
        &self,
        path: &str,
        into: &Path,
        progress: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<()> {
        let object = self.object(path)?;
        let mut out = files::create_output(into).await?.into_std().await;
        let output = into.to_owned();
        let copy = self.run_reporting(progress, move |_, progress| {
            let unreadable = failed("read", &object);
            let source = File::open(&object).map_err(&unreadable)?;
            while let Some(chunk) = next_chunk(&source).map_err(&unreadable)? {
                progress.add(chunk.len() as u64).map_err(&unreadable)?;
                out.write_all(&chunk).map_err(write_error(&output))?;
            }
            Ok(())
        });
        files::remove_on_error(into, copy.await).await
    }

    async fn read(&self, path: &str) -> Result<Vec<u8>> {
        let object = self.object(path)?;
        let read = |object: &Path| {
            let file = File::open(object)?;
            let size = file.metadata()?.len();
            if size > SEGMENT_BYTES_MAX as u64 {
                return Err(io::Error::other(TOO_LARGE));
            }
            let mut bytes = Vec::new();
            file.take(size).read_to_end(&mut bytes)?;
            Ok(bytes)
        };
        self.run(move |_, _| read(&object).map_err(failed("read", &object)))
            .await
    }

    async fn delete(&self, paths: &[String]) -> Result<()> {
        for batch in paths.chunks(LIST_BATCH) {
            let objects = batch.iter().map(|path| self.object(path));
            let objects = objects.collect::<Result<Vec<_>>>()?;
            self.run(move |_, progress| {
                objects.iter().try_for_each(|object| {
                    let removed = progress
                        .add(1)
                        .and_then(|()| files::remove_if_present(object));
                    removed.map_err(failed("delete", object))
                })
            })
            .await?;
        }
        Ok(())
    }

    /// Writes, because a frozen or read-only file system still answers reads. The next backup is taken to be as large as the newest.
    async fn probe(&self, cluster_id: &str) -> Result<()> {
        let fulls = Catalog::read_fulls(self, cluster_id).await?.fulls;
        let needed = fulls.last().map_or(0, |(_, size)| *size);
        let directory = self.resolve(&format!("{cluster_id}/{FULL_DIRECTORY}"));
        self.run(move |this, _| {
            let unwritable = failed("write to", &this.root);
            let mut out = this.temporary(&directory, &unwritable)?;
            this.require_space(needed)?;
            let written = out.file.write_all(b"probe");
            written
                .and_then(|()| out.file.sync_data())
                .map_err(unwritable)
        })
        .await
    }

    /// A running cluster copies the object instead, because a read in place has no time limit.
    fn local_path(&self, path: &str) -> Option<PathBuf> {
        self.object(path).ok().filter(|_| self.safeguards.is_none())
    }
}

fn failed(verb: &'static str, path: &Path) -> impl Fn(io::Error) -> Error {
    move |cause| {
        let what = format!("cannot {verb} {}", path.display());
        match cause.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Error::TargetFull {
                cause: format!("{what}: {cause}"),
            },
            _ => Error::target(what, cause),
        }
    }
}

fn next_chunk(file: &File) -> io::Result<Option<Bytes>> {
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    let count = file.take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
    Ok((count > 0).then(|| chunk.into()))
}

fn open_directory(path: &Path) -> Result<Option<ReadDir>> {
    match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some).map_err(failed("list", path)),
    }
}

/// The next [`LIST_BATCH`] files, or fewer at the end of the directory.
fn next_files(
    entries: &mut ReadDir,
    after: &str,
    progress: &Progress,
) -> io::Result<Vec<(String, u64)>> {
    let mut batch = Vec::new();
    while batch.len() < LIST_BATCH
        && let Some(entry) = entries.next().transpose()?
    {
        progress.add(1)?;
        let name = entry.file_name().into_string().unwrap_or_default();
        if name.as_str() <= after {
            continue;
        }
        match fs::metadata(entry.path()) {
            Ok(metadata) if metadata.is_file() => batch.push((name, metadata.len())),
            // A concurrent prune may have deleted the file.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(batch)
}

/// A locked file that is removed unless it has been renamed.
struct Temporary {
    path: PathBuf,
    file: File,
}

impl Temporary {
    /// Creates one for an object in `directory`, and removes those whose writers are gone.
    fn beside(directory: &Path) -> io::Result<Self> {
        let temporaries = directory.with_file_name(TEMPORARY_DIRECTORY);
        create_directory(&temporaries)?;
        let path = temporaries.join(files::random_name()? + TEMPORARY_SUFFIX);
        let file = files::create_private(&path)?;
        let this = Self { path, file };
        // Where locks are unsupported, `is_stale` falls back to the file's age.
        let _ = this.file.lock();
        let now = this.file.metadata()?.modified()?;
        for entry in fs::read_dir(&temporaries)?.flatten() {
            let path = entry.path();
            if path != this.path && is_stale(&path, now).unwrap_or(false) {
                files::remove_if_present(&path)?;
            }
        }
        Ok(this)
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Whether `path` is a temporary file whose writer is gone. `now` is the file system's time.
fn is_stale(path: &Path, now: SystemTime) -> io::Result<bool> {
    if !path.to_string_lossy().ends_with(TEMPORARY_SUFFIX) {
        return Ok(false);
    }
    let file = File::options().write(true).open(path)?;
    let metadata = file.metadata()?;
    let old = metadata.modified()? + STALE_AFTER < now;
    Ok(match file.try_lock() {
        // A writer takes the lock after it creates the file and before it writes.
        Ok(()) => old || metadata.len() > 0,
        Err(TryLockError::WouldBlock) => false,
        Err(TryLockError::Error(_)) => old,
    })
}

/// Creates `path` and its parents durably, with mode 0700.
fn create_directory(path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|_| !path.is_dir()) else {
        return Ok(());
    };
    create_directory(parent)?;
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    File::open(parent)?.sync_all()
}
