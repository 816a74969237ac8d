//! The bundles of a host: one directory for each, under the name that a spec gives.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use serde::Serialize;

use crate::archive;
use crate::create::{BundleOptions, gather};
use crate::digest;
use crate::download::Progress;
use crate::error::BundleError;
use crate::manifest::{MANIFEST, Manifest, host_arch, is_plain_name};
use crate::node;
use crate::staging::{Staging, is_intact, make_directory, taken};

/// An empty marker file in a bundle that khad fetched itself and may therefore delete. Imported bundles belong to the operator.
pub const FETCHED: &str = ".fetched-by-khad";

/// The directory in a store that holds an unfinished download.
const DOWNLOAD: &str = ".download";

/// A directory of bundles.
#[derive(Debug, Clone)]
pub struct Store(PathBuf);

/// An installed bundle.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Imported {
    /// Its directory: `controlPlane.bundle` or `nodes.bundle` of a spec.
    pub path: PathBuf,
    /// SHA-256 of its manifest, which covers every binary.
    pub digest: String,
    /// Version of Kubernetes.
    pub kubernetes: String,
    /// Version of etcd; empty for a node bundle.
    pub etcd: String,
    /// The Debian architecture name.
    pub arch: String,
    /// The bundle was already installed.
    pub already: bool,
}

impl Imported {
    pub fn is_for_nodes(&self) -> bool {
        self.etcd.is_empty()
    }
}

impl Store {
    /// The directory need not exist yet.
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        Self(directory.into())
    }

    /// Imports an archive under `name`, by default its Kubernetes version or [`node::directory_name`]. A node bundle may be for
    /// another architecture, which its default name then ends with. Idempotent.
    ///
    /// # Errors
    /// The bundle is damaged, altered, for another architecture or lacks the digest `wanted`; the name is taken; an I/O error. Nothing
    /// is installed then.
    pub fn import(
        &self,
        file: &Path,
        name: Option<&str>,
        wanted: Option<&str>,
    ) -> Result<Imported, BundleError> {
        if file.is_dir() {
            return Err(BundleError::Argument {
                what: "the bundle file",
                value: file.display().to_string(),
                advice: "it is a directory. Pass the .tar.gz file that `khactl bundle create` writes; a directory with a \
                         manifest.json needs no import, so name it in the spec",
            });
        }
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
        let manifest = Manifest::parse_strict(&text)?;
        let usual = match node::directory_name(&manifest.kubernetes) {
            _ if !manifest.is_for_nodes() => manifest.kubernetes.clone(),
            name if manifest.arch == host_arch() => name,
            name => format!("{name}-{}", manifest.arch),
        };
        let name = name.unwrap_or(&usual);
        if !is_plain_name(name) {
            return Err(BundleError::Argument {
                what: "the bundle's name",
                value: name.to_owned(),
                advice: "use letters, digits, dots and dashes, for example v1.34.3",
            });
        }
        let target = self.0.join(name);
        let _guard = self.lock(FlockOperation::LockExclusive)?;
        let imported = |already| Imported {
            path: target.clone(),
            digest: digest.clone(),
            kubernetes: manifest.kubernetes.clone(),
            etcd: manifest.etcd.clone(),
            arch: manifest.arch.clone(),
            already,
        };
        // An empty directory is unused and may be replaced.
        if fs::symlink_metadata(&target).is_ok() && fs::remove_dir(&target).is_err() {
            let there = fs::read(target.join(MANIFEST)).ok();
            return match there {
                Some(there) if there == text => {
                    let intact = is_intact(&target, &manifest);
                    if !intact {
                        let staging = Staging::begin_on_member(&target, &text)?;
                        if let Err(error) = reader.unpack(&staging) {
                            let _ = staging.discard();
                            return Err(error);
                        }
                        staging.repair()?;
                    }
                    mark_operator_owned(&target)?;
                    Ok(imported(intact))
                }
                _ => Err(taken(&target)),
            };
        }
        let staging = Staging::begin_on_member(&target, &text)?;
        mark_operator_owned(&staging.path(""))?;
        match reader.unpack(&staging) {
            Ok(()) => staging.commit()?,
            Err(error) => {
                // Report the first error. The next import cleans up.
                let _ = staging.discard();
                return Err(error);
            }
        }
        Ok(imported(false))
    }

    /// Lists the bundles by name, node bundles last, skipping directories without a valid manifest.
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
        found.sort_by_key(|bundle| (bundle.is_for_nodes(), bundle.path.clone()));
        Ok(found)
    }

    /// Locks the store against other imports until the returned file is dropped. `None` if it is already locked.
    ///
    /// # Errors
    /// An I/O error.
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
    /// An I/O error.
    pub fn discard_download(&self) -> Result<(), BundleError> {
        let parts = self.0.join(DOWNLOAD);
        if parts.is_dir()
            && let Some(_guard) = self.reserve()?
        {
            khactl_sys::tree::remove(&parts).map_err(BundleError::file("remove", &parts))?;
        }
        Ok(())
    }

    /// Locks the store. The kernel releases the lock when the process exits.
    fn lock(&self, how: FlockOperation) -> Result<File, BundleError> {
        make_directory(&self.0)?;
        let directory = File::open(&self.0).map_err(BundleError::file("read", &self.0))?;
        flock(&directory, how).map_err(|error| BundleError::file("lock", &self.0)(error.into()))?;
        Ok(directory)
    }
}

/// Creates the bundle directory `options.out` as creating and importing an archive would, but without the archive. Downloads stay in
/// the store until the bundle is complete, so that another run resumes them.
///
/// # Errors
/// Those of [`crate::create()`]; the directory is not empty. No bundle is installed then.
pub fn install(
    options: &BundleOptions,
    on_progress: &mut (dyn FnMut(Progress<'_>) + Send),
) -> Result<(), BundleError> {
    let target = &options.out;
    let store = Store::new(target.parent().unwrap_or(target));
    let guard = store.lock(FlockOperation::LockExclusive)?;
    if fs::symlink_metadata(target).is_ok() && fs::remove_dir(target).is_err() {
        return Err(taken(target));
    }
    let (paths, manifest) = gather(options, &store.0.join(DOWNLOAD), on_progress)?;
    let staging = Staging::begin_on_member(target, &manifest.bytes())?;
    mark_operator_owned(&staging.path(""))?;
    for (binary, from) in &paths {
        let path = staging.path(binary);
        if let Err(error) = fs::copy(from, &path) {
            // The first error is the one to report; the next run clears what is left.
            let _ = staging.discard();
            return Err(BundleError::file("write", &path)(error));
        }
    }
    staging.commit()?;
    drop(guard);
    store.discard_download()
}

/// Removes the `FETCHED` marker, so that khad never deletes this bundle.
fn mark_operator_owned(bundle: &Path) -> Result<(), BundleError> {
    let mark = bundle.join(FETCHED);
    match fs::remove_file(&mark) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(BundleError::file("remove", &mark)(error))
        }
        _ => Ok(()),
    }
}
