//! The bundles of a host: one directory for each, under the name that a spec gives.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use serde::Serialize;

use crate::archive;
use crate::create::{Order, gather};
use crate::digest;
use crate::download::Progress;
use crate::error::BundleError;
use crate::manifest::{MANIFEST, Manifest, is_plain_name};
use crate::staging::{Staging, is_whole, make_directory, taken};

/// Lies, empty, in a bundle that khad fetched by itself and may take away again; what somebody imports is theirs.
pub const FETCHED: &str = ".fetched-by-khad";

/// The directory in a store that holds an unfinished download.
const DOWNLOAD: &str = ".download";

/// A directory of bundles.
#[derive(Debug, Clone)]
pub struct Store(PathBuf);

/// A bundle in its place.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Imported {
    /// Its directory: `controlPlane.bundle` of a spec.
    pub path: PathBuf,
    /// SHA-256 of its manifest, and by it of everything.
    pub digest: String,
    /// Version of Kubernetes.
    pub kubernetes: String,
    /// Version of etcd.
    pub etcd: String,
    /// Processor in Debian's words.
    pub arch: String,
    /// It was there before.
    pub already: bool,
}

impl Store {
    /// The one in that directory, which need not be there yet.
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        Self(directory.into())
    }

    /// Takes a bundle's file in, under `name` or the version of Kubernetes. The same bundle again is no error.
    ///
    /// # Errors
    /// It is damaged, altered, for another processor or not the one with the digest `wanted`; another one has
    /// the name; the disk. Nothing is in its place then.
    pub fn import(
        &self,
        file: &Path,
        name: Option<&str>,
        wanted: Option<&str>,
    ) -> Result<Imported, BundleError> {
        let mut reader = archive::Reader::open(file)?;
        let text = reader.manifest()?;
        let digest = digest::of_bytes(&text);
        if let Some(expected) = wanted
            && !expected.eq_ignore_ascii_case(&digest)
        {
            return Err(BundleError::WrongDigest {
                expected: expected.to_owned(),
                found: digest,
            });
        }
        let manifest = Manifest::parse_for_travel(&text)?;
        let name = name.unwrap_or(&manifest.kubernetes);
        if !is_plain_name(name) {
            return Err(BundleError::Argument {
                what: "the bundle's name",
                value: name.to_owned(),
                advice: "use letters, digits, dots and dashes, for example v1.34.3",
            });
        }
        let target = self.0.join(name);
        let _alone = self.lock(FlockOperation::LockExclusive)?;
        let imported = |already| Imported {
            path: target.clone(),
            digest: digest.clone(),
            kubernetes: manifest.kubernetes.clone(),
            etcd: manifest.etcd.clone(),
            arch: manifest.arch.clone(),
            already,
        };
        // An empty directory is in nobody's use.
        if fs::symlink_metadata(&target).is_ok() && fs::remove_dir(&target).is_err() {
            let there = fs::read(target.join(MANIFEST)).ok();
            return match there {
                Some(there) if there == text => {
                    let whole = is_whole(&target, &manifest);
                    if !whole {
                        let staging = Staging::begin(&target, &text)?;
                        if let Err(error) = reader.unpack(&staging) {
                            let _ = staging.discard();
                            return Err(error);
                        }
                        staging.mend()?;
                    }
                    keep(&target)?;
                    Ok(imported(whole))
                }
                _ => Err(taken(&target)),
            };
        }
        let staging = Staging::begin(&target, &text)?;
        keep(&staging.path(""))?;
        match reader.unpack(&staging) {
            Ok(()) => staging.commit()?,
            Err(error) => {
                // The first error is the one to tell; what is left is cleared by the next import.
                let _ = staging.discard();
                return Err(error);
            }
        }
        Ok(imported(false))
    }

    /// The bundles that are there, by name. What has no manifest that makes sense is none.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn list(&self) -> Result<Vec<Imported>, BundleError> {
        let entries = match fs::read_dir(&self.0) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(BundleError::file("read", &self.0)(error)),
        };
        let mut found: Vec<_> = entries
            .flatten()
            .filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'))
            .filter_map(|entry| {
                let text = fs::read(entry.path().join(MANIFEST)).ok()?;
                let manifest = Manifest::parse(&text).ok()?;
                Some(Imported {
                    path: entry.path(),
                    digest: digest::of_bytes(&text),
                    kubernetes: manifest.kubernetes,
                    etcd: manifest.etcd,
                    arch: manifest.arch,
                    already: true,
                })
            })
            .collect();
        found.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(found)
    }

    /// Keeps everybody else from bringing a bundle into this directory for as long as what it gives lives; `None` while
    /// somebody does.
    ///
    /// # Errors
    /// The disk.
    pub fn reserve(&self) -> Result<Option<File>, BundleError> {
        match self.lock(FlockOperation::NonBlockingLockExclusive) {
            Err(BundleError::File { source, .. }) if source.kind() == io::ErrorKind::WouldBlock => {
                Ok(None)
            }
            locked => locked.map(Some),
        }
    }

    /// Removes what an interrupted [`install`] left, unless another one is running.
    ///
    /// # Errors
    /// The disk.
    pub fn discard_download(&self) -> Result<(), BundleError> {
        let parts = self.0.join(DOWNLOAD);
        if parts.is_dir()
            && let Some(_alone) = self.reserve()?
        {
            khactl_sys::tree::remove(&parts).map_err(BundleError::file("remove", &parts))?;
        }
        Ok(())
    }

    /// One at a time; the kernel lets go when the process ends.
    fn lock(&self, how: FlockOperation) -> Result<File, BundleError> {
        make_directory(&self.0)?;
        let directory = File::open(&self.0).map_err(BundleError::file("read", &self.0))?;
        flock(&directory, how).map_err(|error| BundleError::file("lock", &self.0)(error.into()))?;
        Ok(directory)
    }
}

/// Creates the bundle directory `order.out` as creating and importing an archive would, but without the archive. Downloads stay in
/// the store until the bundle is complete, so that another run resumes them.
///
/// # Errors
/// Those of [`crate::create()`]; the directory is not empty. No bundle is installed then.
pub fn install(order: &Order, tell: &mut dyn FnMut(Progress<'_>)) -> Result<(), BundleError> {
    let target = &order.out;
    let store = Store::new(target.parent().unwrap_or(target));
    let alone = store.lock(FlockOperation::LockExclusive)?;
    if fs::symlink_metadata(target).is_ok() && fs::remove_dir(target).is_err() {
        return Err(taken(target));
    }
    let (directory, manifest) = gather(order, &store.0.join(DOWNLOAD), tell)?;
    let staging = Staging::begin(target, &manifest.bytes())?;
    keep(&staging.path(""))?;
    for program in manifest.programs.keys() {
        let path = staging.path(program);
        if let Err(error) = fs::copy(directory.join(program), &path) {
            // The first error is the one to report; the next run clears what is left.
            let _ = staging.discard();
            return Err(BundleError::file("write", &path)(error));
        }
    }
    staging.commit()?;
    drop(alone);
    store.discard_download()
}

/// From now on this directory is somebody's own.
fn keep(bundle: &Path) -> Result<(), BundleError> {
    let mark = bundle.join(FETCHED);
    match fs::remove_file(&mark) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(BundleError::file("remove", &mark)(error))
        }
        _ => Ok(()),
    }
}
