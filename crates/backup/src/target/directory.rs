//! A directory on a local or network file system.

use std::fs::{self, DirBuilder, File, ReadDir, TryLockError};
use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{TOO_LARGE, Target, check_directory, check_path, relative};
use crate::files::{self, blocking, read_error, write_error};
use crate::names::{FULL_DIRECTORY, SEGMENT_DIRECTORY, is_cluster_id};
use crate::{Error, Result, SEGMENT_BYTES_MAX};

/// Holds a cluster's unfinished copies, so that finding stale ones does not scan the segments.
const TEMPORARY_DIRECTORY: &str = ".tmp";
const TEMPORARY_SUFFIX: &str = ".partial";
const STALE_AFTER: Duration = Duration::from_hours(1);
const LIST_BATCH: usize = 1024;

/// Stores backups under a root directory, with modes 0700 and 0600.
#[derive(Debug, Clone)]
pub struct Directory {
    root: PathBuf,
}

impl Directory {
    /// `root` is created by the first write. A root named after a cluster's ID is that cluster's own directory.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        let root = root.into();
        Self {
            root: std::path::absolute(&root).unwrap_or(root),
        }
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
        let mut next = blocking(move || open_directory(&path)).await?;
        while let Some(mut entries) = next.take() {
            let (path, after) = (directory.clone(), after.to_owned());
            let (batch, entries) = blocking(move || {
                let batch = next_files(&mut entries, &after).map_err(failed("list", &path))?;
                Ok((batch, entries))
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
        let this = self.clone();
        blocking(move || {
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
        blocking(move || {
            let source = File::open(&file).map_err(read_error(&file))?;
            store(source, &object).map_err(failed("write", &object))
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
        let unreadable = failed("read", &object);
        let mut source = tokio::fs::File::open(&object).await.map_err(&unreadable)?;
        let mut out = files::create_output(into).await?;
        let copy = async {
            let mut buffer = vec![0; 1 << 20];
            let mut copied = 0;
            loop {
                let count = source.read(&mut buffer).await.map_err(&unreadable)?;
                if count == 0 {
                    return out.flush().await.map_err(write_error(into));
                }
                let part = &buffer[..count];
                out.write_all(part).await.map_err(write_error(into))?;
                copied += count as u64;
                progress(copied);
            }
        };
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
        blocking(move || read(&object).map_err(failed("read", &object))).await
    }

    async fn delete(&self, paths: &[String]) -> Result<()> {
        for batch in paths.chunks(LIST_BATCH) {
            let objects = batch.iter().map(|path| self.object(path));
            let objects = objects.collect::<Result<Vec<_>>>()?;
            blocking(move || {
                objects.iter().try_for_each(|object| {
                    files::remove_if_present(object).map_err(failed("delete", object))
                })
            })
            .await?;
        }
        Ok(())
    }

    fn local_path(&self, path: &str) -> Option<PathBuf> {
        self.object(path).ok()
    }
}

fn failed(verb: &'static str, path: &Path) -> impl Fn(io::Error) -> Error {
    move |cause| Error::target(format!("cannot {verb} {}", path.display()), cause)
}

fn open_directory(path: &Path) -> Result<Option<ReadDir>> {
    match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some).map_err(failed("list", path)),
    }
}

/// The next [`LIST_BATCH`] files, or fewer at the end of the directory.
fn next_files(entries: &mut ReadDir, after: &str) -> io::Result<Vec<(String, u64)>> {
    let mut batch = Vec::new();
    while batch.len() < LIST_BATCH
        && let Some(entry) = entries.next().transpose()?
    {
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

/// Copies `source` to a locked temporary file, syncs it and renames it to `object`.
fn store(mut source: File, object: &Path) -> io::Result<()> {
    let directory = object.parent().expect("an object has a directory");
    let temporaries = directory.with_file_name(TEMPORARY_DIRECTORY);
    create_directory(directory)?;
    create_directory(&temporaries)?;
    let mut random = [0; 8];
    aws_lc_rs::rand::fill(&mut random).map_err(|_| io::Error::other("no random numbers"))?;
    let temporary = temporaries.join(hex::encode(random) + TEMPORARY_SUFFIX);
    let mut out = files::create_private(&temporary)?;
    let mut write = || {
        // Where locks are unsupported, `is_stale` goes by age.
        let _ = out.lock();
        let now = out.metadata()?.modified()?;
        for entry in fs::read_dir(&temporaries)?.flatten() {
            let path = entry.path();
            if path != temporary && is_stale(&path, now).unwrap_or(false) {
                files::remove_if_present(&path)?;
            }
        }
        io::copy(&mut source, &mut out)?;
        out.sync_all()?;
        fs::rename(&temporary, object)?;
        File::open(directory)?.sync_all()
    };
    write().inspect_err(|_| drop(fs::remove_file(&temporary)))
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
