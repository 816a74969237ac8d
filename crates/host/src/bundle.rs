//! A bundle: a directory of binaries with a manifest of their digests.
//!
//! Every binary is verified right before it runs. Digests are cached until the file changes, which keeps that cheap. This module never
//! writes to a bundle.

use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use futures::future::join_all;
use rustix::fs::{StatVfsMountFlags, statvfs};

use crate::digest;
use crate::error::HostError;
use crate::files;
use crate::offload::offload;

pub use khactl_bundle::{BinaryEntry, MANIFEST, MANIFEST_BYTES_MAX, Manifest, host_arch};

/// A binary that matches its manifest entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedBinary {
    pub path: PathBuf,
    /// SHA-256, 64 hexadecimal digits.
    pub sha256: String,
    pub version: String,
}

/// File metadata that invalidates a cached digest when it changes.
type Identity = (PathBuf, u64, u64, (i64, i64), (i64, i64));

/// Digests of files by path, inode, size, modification and change time. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct DigestCache(Arc<Mutex<HashMap<Identity, String>>>);

impl DigestCache {
    fn digest(&self, path: &Path) -> io::Result<String> {
        let file = File::open(path)?;
        let key = identity(path, &file.metadata()?);
        if let Some(known) = self
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&key)
        {
            return Ok(known.clone());
        }
        let digest = digest::of_reader(&file)?;
        // Do not cache the digest of a file that was modified while it was hashed.
        if identity(path, &file.metadata()?) == key {
            let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            known.retain(|(other, ..), _| other != path);
            known.insert(key, digest.clone());
        }
        Ok(digest)
    }
}

fn identity(path: &Path, found: &Metadata) -> Identity {
    (
        path.to_owned(),
        found.ino(),
        found.size(),
        (found.mtime(), found.mtime_nsec()),
        (found.ctime(), found.ctime_nsec()),
    )
}

#[derive(Debug, Clone)]
pub struct Bundle {
    directory: PathBuf,
    manifest: Manifest,
    digests: DigestCache,
}

impl Bundle {
    /// Reads the manifest in `directory` and validates it for this host. Does not verify the binaries.
    pub async fn open(
        directory: impl Into<PathBuf>,
        digests: &DigestCache,
    ) -> Result<Self, HostError> {
        let bundle = Self::open_to_serve(directory, digests).await?;
        if bundle.manifest.arch != host_arch() {
            return Err(HostError::WrongArchitecture {
                bundle: bundle.directory,
                bundle_arch: bundle.manifest.arch,
                host_arch: host_arch().to_owned(),
            });
        }
        Ok(bundle)
    }

    /// Like [`Self::open`], for a bundle of any architecture whose binaries this host does not run.
    pub async fn open_to_serve(
        directory: impl Into<PathBuf>,
        digests: &DigestCache,
    ) -> Result<Self, HostError> {
        let directory = directory.into();
        let path = directory.join(MANIFEST);
        let missing = |source| HostError::ManifestMissing {
            bundle: directory.clone(),
            source: Box::new(source),
        };
        let text = files::read(&path, MANIFEST_BYTES_MAX)
            .await
            .and_then(|text| {
                text.ok_or_else(|| HostError::read(&path)(io::ErrorKind::NotFound.into()))
            })
            .map_err(missing)?;
        let manifest = parse(&directory, &text)?;
        Ok(Self {
            directory,
            manifest,
            digests: digests.clone(),
        })
    }

    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Verifies a binary against the manifest.
    pub async fn verify(&self, binary: &str) -> Result<VerifiedBinary, HostError> {
        let entry =
            self.manifest
                .programs
                .get(binary)
                .ok_or_else(|| HostError::BinaryNotListed {
                    binary: binary.to_owned(),
                    bundle: self.directory.clone(),
                })?;
        let path = self.directory.join(&entry.file);
        let (cache, binary, expected) = (self.digests.clone(), binary.to_owned(), entry.clone());
        offload(move || {
            if !fs::metadata(&path).is_ok_and(|found| found.is_file()) {
                return Err(HostError::BinaryMissing { binary, path });
            }
            let found = cache.digest(&path).map_err(HostError::read(&path))?;
            if found != expected.sha256 {
                return Err(HostError::BinaryAltered {
                    binary,
                    path,
                    expected: expected.sha256,
                    found,
                });
            }
            Ok(VerifiedBinary {
                path,
                sha256: found,
                version: expected.version,
            })
        })
        .await
    }

    /// Returns the first ancestor directory or binary that lacks execute permission for other users. Components need that permission
    /// because they run as their own users.
    pub async fn first_inaccessible_path(&self) -> Option<PathBuf> {
        let directory = self.directory.clone();
        let files: Vec<_> = self
            .manifest
            .programs
            .values()
            .map(|entry| entry.file.clone())
            .collect();
        offload(move || {
            let directory = fs::canonicalize(&directory).unwrap_or(directory);
            let mut paths: Vec<_> = directory.ancestors().map(Path::to_owned).collect();
            paths.reverse();
            paths.extend(files.iter().map(|file| directory.join(file)));
            paths
                .into_iter()
                .find(|path| fs::metadata(path).is_ok_and(|found| found.mode() & 0o001 == 0))
        })
        .await
    }

    /// Verifies every binary and returns all errors. Uses one core, so that running components keep the others.
    pub async fn verify_all(&self) -> Vec<HostError> {
        let mut errors = Vec::new();
        for binary in self.manifest.programs.keys() {
            errors.extend(self.verify(binary).await.err());
        }
        errors
    }

    /// Like [`Self::verify_all`], with a thread for each binary.
    pub async fn verify_all_in_parallel(&self) -> Vec<HostError> {
        let binaries = self.manifest.programs.keys();
        let results = join_all(binaries.map(|binary| self.verify(binary))).await;
        results.into_iter().filter_map(Result::err).collect()
    }
}

/// Whether the file system of `path`, or of its nearest ancestor that exists, is mounted `noexec`.
pub async fn is_noexec(path: impl Into<PathBuf>) -> bool {
    let path = path.into();
    offload(move || {
        let found = path.ancestors().find_map(|path| statvfs(path).ok());
        found.is_some_and(|found| found.f_flag.contains(StatVfsMountFlags::NOEXEC))
    })
    .await
}

fn parse(directory: &Path, text: &[u8]) -> Result<Manifest, HostError> {
    Manifest::parse(text).map_err(|reason| HostError::ManifestInvalid {
        bundle: directory.to_owned(),
        reason,
    })
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn write_bundle(directory: &Path, arch: &str, file: &str, sha256: &str) {
        let manifest = serde_json::json!({
            "kubernetes": "v1.20.2", "etcd": "3.5.16", "arch": arch,
            "programs": {"etcd": {"file": file, "version": "3.5.16", "sha256": sha256, "size": 3}},
        });
        fs::write(directory.join("manifest.json"), manifest.to_string()).unwrap();
    }

    #[tokio::test]
    async fn altered_binary_is_refused_with_both_digests() {
        let directory = tempfile::tempdir().unwrap();
        let good = digest::of_bytes(b"abc");
        write_bundle(directory.path(), host_arch(), "etcd", &good);
        fs::write(directory.path().join("etcd"), "abc").unwrap();
        let bundle = Bundle::open(directory.path(), &DigestCache::default())
            .await
            .unwrap();
        let verified = bundle.verify("etcd").await.unwrap();
        assert_eq!(verified.path, directory.path().join("etcd"));
        assert_eq!(
            bundle.verify("etcd").await.unwrap(),
            verified,
            "from the cache"
        );

        // Same size, so only the timestamps and contents differ.
        fs::write(directory.path().join("etcd"), "abd").unwrap();
        let text = bundle.verify("etcd").await.unwrap_err().to_string();
        assert!(
            text.contains(&good) && text.contains(&digest::of_bytes(b"abd")),
            "{text}"
        );
    }

    #[tokio::test]
    async fn missing_binary_missing_manifest_and_unlisted_binary_are_different_errors() {
        let directory = tempfile::tempdir().unwrap();
        let cache = DigestCache::default();
        let error = Bundle::open(directory.path(), &cache).await.unwrap_err();
        assert!(
            matches!(error, HostError::ManifestMissing { .. }),
            "{error}"
        );
        write_bundle(
            directory.path(),
            host_arch(),
            "etcd",
            &digest::of_bytes(b"abc"),
        );
        let bundle = Bundle::open(directory.path(), &cache).await.unwrap();
        let error = bundle.verify("etcd").await.unwrap_err();
        assert!(matches!(error, HostError::BinaryMissing { .. }), "{error}");
        let error = bundle.verify("kube-apiserver").await.unwrap_err();
        assert!(
            matches!(error, HostError::BinaryNotListed { .. }),
            "{error}"
        );
        assert_eq!(bundle.verify_all().await.len(), 1);
    }

    #[tokio::test]
    async fn every_faulty_binary_is_reported_in_the_order_of_the_manifest() {
        let directory = tempfile::tempdir().unwrap();
        let sha256 = digest::of_bytes(b"abc");
        let entry =
            |file| serde_json::json!({"file": file, "version": "1", "sha256": sha256, "size": 3});
        let manifest = serde_json::json!({
            "kubernetes": "v1.20.2", "etcd": "3.5.16", "arch": host_arch(),
            "programs": {"etcd": entry("etcd"), "etcdctl": entry("etcdctl"), "kubectl": entry("kubectl")},
        });
        fs::write(directory.path().join(MANIFEST), manifest.to_string()).unwrap();
        fs::write(directory.path().join("etcd"), "abd").unwrap();
        fs::write(directory.path().join("etcdctl"), "abc").unwrap();
        let bundle = Bundle::open(directory.path(), &DigestCache::default())
            .await
            .unwrap();
        for errors in [
            bundle.verify_all_in_parallel().await,
            bundle.verify_all().await,
        ] {
            assert!(
                matches!(
                    errors[..],
                    [
                        HostError::BinaryAltered { .. },
                        HostError::BinaryMissing { .. }
                    ]
                ),
                "{errors:?}"
            );
        }
    }

    #[tokio::test]
    async fn path_inaccessible_to_component_users_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let (inside, binary) = (
            directory.path().join("v1"),
            directory.path().join("v1/etcd"),
        );
        fs::create_dir(&inside).unwrap();
        write_bundle(&inside, host_arch(), "etcd", &digest::of_bytes(b"abc"));
        fs::write(&binary, "abc").unwrap();
        let bundle = Bundle::open(&inside, &DigestCache::default())
            .await
            .unwrap();
        let allow =
            |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        allow(directory.path(), 0o700);
        allow(&inside, 0o755);
        allow(&binary, 0o644);
        for path in [directory.path(), binary.as_path()] {
            assert_eq!(
                bundle.first_inaccessible_path().await.as_deref(),
                Some(path)
            );
            allow(path, 0o755);
        }
        assert_eq!(bundle.first_inaccessible_path().await, None);
    }

    #[tokio::test]
    async fn bundle_for_another_processor_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        write_bundle(directory.path(), "s390x", "etcd", &digest::of_bytes(b"abc"));
        let error = Bundle::open(directory.path(), &DigestCache::default())
            .await
            .unwrap_err();
        assert!(error.to_string().contains("s390x"), "{error}");
    }

    #[test]
    fn manifest_cannot_point_outside_its_bundle() {
        let directory = tempfile::tempdir().unwrap();
        for file in ["/bin/sh", "../etcd", "a/../../etcd", ""] {
            write_bundle(directory.path(), "amd64", file, &digest::of_bytes(b"abc"));
            let text = fs::read(directory.path().join("manifest.json")).unwrap();
            let error = parse(directory.path(), &text).unwrap_err();
            assert!(
                matches!(error, HostError::ManifestInvalid { .. }),
                "{file}: {error}"
            );
        }
        assert!(parse(directory.path(), b"{\"kubernetes\": 1}").is_err());
    }
}
