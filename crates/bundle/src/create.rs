//! Creates a bundle: collects the binaries, verifies them and writes the archive.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use serde::Serialize;
use tar::{Archive, EntryType};

use crate::access::Access;
use crate::archive;
use crate::digest;
use crate::download::{BackoffPolicy, Downloads, Progress};
use crate::elf;
use crate::error::BundleError;
use crate::manifest::{BINARY_BYTES_MAX, BinaryEntry, MANIFEST, Manifest};
use crate::source::{self, ETCD, ETCD_SINCE_3_5, KUBERNETES, Source};
use crate::staging::make_directory;

/// The bundle to create.
#[derive(Debug, Clone)]
pub struct BundleOptions {
    /// Version of Kubernetes, with or without the `v`.
    pub kubernetes: String,
    /// Version of etcd, with or without the `v`.
    pub etcd: String,
    /// The Debian architecture name.
    pub arch: String,
    pub source: Source,
    pub access: Access,
    /// The archive to write. If this is a directory, the file name is generated and includes the digest. For [`crate::install`], the
    /// bundle's directory.
    pub out: PathBuf,
    pub backoff: BackoffPolicy,
}

/// A newly created archive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Created {
    pub path: PathBuf,
    /// SHA-256 of the manifest, which covers every binary.
    pub digest: String,
    /// SHA-256 of the file, as `sha256sum` prints it.
    pub sha256: String,
    /// Bytes of the file.
    pub size: u64,
}

/// Creates the archive. Downloads are kept next to it until it is complete, so that another run resumes them.
///
/// # Errors
/// A binary is missing, altered or for another architecture; the source is unreachable; an I/O error.
pub fn create(
    options: &BundleOptions,
    on_progress: &mut dyn FnMut(Progress<'_>),
) -> Result<Created, BundleError> {
    let (kubernetes, etcd, arch) = options.release()?;
    let into_directory = options.out.is_dir();
    let stem = format!("khactl-bundle-{kubernetes}-etcd-{etcd}-{arch}");
    let begun = if into_directory {
        options.out.join(&stem)
    } else {
        options.out.clone()
    };
    let parts = with_suffix(&begun, ".parts");

    let (directory, manifest) = gather(options, &parts, on_progress)?;
    on_progress(Progress::Packing);
    let text = manifest.bytes();
    let digest = digest::of_bytes(&text);
    let out = if into_directory {
        options.out.join(format!("{stem}-{}.tar.gz", &digest[..12]))
    } else {
        options.out.clone()
    };
    let partial = with_suffix(&out, ".partial");
    archive::pack(&manifest, |binary| directory.join(binary), &partial)?;
    let (size, sha256) = measure(&partial)?;
    fs::rename(&partial, &out).map_err(BundleError::file("write", &out))?;
    if parts.is_dir() {
        khactl_sys::tree::remove(&parts).map_err(BundleError::file("remove", &parts))?;
    }
    Ok(Created {
        path: out,
        digest,
        sha256,
        size,
    })
}

impl BundleOptions {
    /// The Kubernetes version, the etcd version and the architecture, validated and spelled as in a manifest.
    fn release(&self) -> Result<(String, String, String), BundleError> {
        let kubernetes = source::version("the Kubernetes version", &self.kubernetes)?;
        let etcd = source::version("the etcd version", &self.etcd)?;
        Ok((format!("v{kubernetes}"), etcd, source::arch(&self.arch)?))
    }
}

/// Returns the directory with the verified binaries, and their manifest. Downloads go to `parts`.
pub(crate) fn gather(
    options: &BundleOptions,
    parts: &Path,
    on_progress: &mut dyn FnMut(Progress<'_>),
) -> Result<(PathBuf, Manifest), BundleError> {
    let (kubernetes, etcd, arch) = options.release()?;
    let wanted = Wanted {
        kubernetes: &kubernetes,
        etcd: &etcd,
        arch: &arch,
    };
    let directory = match &options.source {
        Source::Directory(directory) => directory.clone(),
        site => {
            make_directory(parts)?;
            let mut downloads = Downloads::new(&options.access, options.backoff, on_progress);
            fetch(site, &wanted, parts, &mut downloads)?;
            parts.to_owned()
        }
    };
    let manifest = wanted.manifest(&directory)?;
    Ok((directory, manifest))
}

struct Wanted<'a> {
    kubernetes: &'a str,
    etcd: &'a str,
    arch: &'a str,
}

impl Wanted<'_> {
    fn binaries(&self) -> Vec<&'static str> {
        let mut binaries: Vec<_> = KUBERNETES.into_iter().chain(ETCD).collect();
        if has_etcdutl(self.etcd) {
            binaries.push(ETCD_SINCE_3_5);
        }
        binaries
    }

    /// Builds the manifest of the binaries in `directory`. They must match any manifest or checksum files that are already there.
    fn manifest(&self, directory: &Path) -> Result<Manifest, BundleError> {
        let mut binaries = BTreeMap::new();
        for binary in self.binaries() {
            let path = directory.join(binary);
            if !path.is_file() {
                return Err(BundleError::BinaryMissing {
                    location: directory.display().to_string(),
                    binary: binary.to_owned(),
                });
            }
            elf::check(binary, &path, self.arch)?;
            let (size, sha256) = measure(&path)?;
            let beside = directory.join(format!("{binary}.sha256"));
            if let Ok(text) = fs::read_to_string(&beside) {
                let expected = sum_in(&text, binary, &beside.display().to_string())?;
                check_sum(&path.display().to_string(), &expected, &sha256)?;
            }
            let version = if KUBERNETES.contains(&binary) {
                self.kubernetes
            } else {
                self.etcd
            };
            binaries.insert(
                binary.to_owned(),
                BinaryEntry {
                    file: binary.into(),
                    version: version.to_owned(),
                    sha256,
                    size,
                },
            );
        }
        let manifest = Manifest {
            kubernetes: self.kubernetes.to_owned(),
            etcd: self.etcd.to_owned(),
            arch: self.arch.to_owned(),
            programs: binaries,
        };
        self.check_existing_manifest(directory, &manifest)?;
        Ok(manifest)
    }

    /// If `directory` is itself a bundle, checks that its manifest agrees.
    fn check_existing_manifest(
        &self,
        directory: &Path,
        manifest: &Manifest,
    ) -> Result<(), BundleError> {
        let Ok(text) = fs::read(directory.join(MANIFEST)) else {
            return Ok(());
        };
        let there = Manifest::parse(&text).map_err(|reason| BundleError::Manifest { reason })?;
        for (what, found, wanted) in [
            ("kubernetes", &there.kubernetes, self.kubernetes),
            ("etcd", &there.etcd, self.etcd),
            ("arch", &there.arch, self.arch),
        ] {
            if found != wanted {
                return Err(BundleError::Manifest {
                    reason: format!(
                        "{what} in {} is {found}, but {wanted} was requested",
                        directory.display()
                    ),
                });
            }
        }
        for (binary, entry) in &manifest.programs {
            let listed = there.programs.get(binary);
            if let Some(listed) = listed.filter(|listed| listed.sha256 != entry.sha256) {
                return Err(BundleError::Altered {
                    binary: binary.clone(),
                    expected: format!("SHA-256 {}", listed.sha256),
                    found: format!("SHA-256 {}", entry.sha256),
                });
            }
        }
        Ok(())
    }
}

/// Downloads every binary into `parts` and verifies its checksum.
fn fetch(
    site: &Source,
    wanted: &Wanted<'_>,
    parts: &Path,
    downloads: &mut Downloads<'_>,
) -> Result<(), BundleError> {
    for binary in KUBERNETES {
        let url = site.kubernetes(wanted.kubernetes, wanted.arch, binary);
        let list = format!("{url}.sha256");
        let expected = sum_in(&downloads.text(&list)?, binary, &list)?;
        downloads.file(&url, &expected, &parts.join(binary))?;
    }
    let release = site.etcd(wanted.etcd);
    let name = format!("etcd-v{}-linux-{}", wanted.etcd, wanted.arch);
    let archive = format!("{name}.tar.gz");
    let list = format!("{release}/SHA256SUMS");
    let expected = sum_in(&downloads.text(&list)?, &archive, &list)?;
    let path = parts.join(&archive);
    downloads.file(&format!("{release}/{archive}"), &expected, &path)?;
    let mut binaries: Vec<_> = ETCD.into();
    if has_etcdutl(wanted.etcd) {
        binaries.push(ETCD_SINCE_3_5);
    }
    extract(&path, &name, &binaries, parts)
}

/// The SHA-256 of `file` in a list of `DIGEST  NAME` lines, or a text that is a digest alone.
fn sum_in(list: &str, file: &str, location: &str) -> Result<String, BundleError> {
    let alone = Some(list.trim()).filter(|text| !text.contains(char::is_whitespace));
    let named = || {
        list.lines().find_map(|line| {
            let (sum, name) = line.split_once(char::is_whitespace)?;
            (name.trim().trim_start_matches(['*', '.', '/']) == file).then_some(sum)
        })
    };
    alone
        .or_else(named)
        .map(str::to_ascii_lowercase)
        .filter(|sum| digest::is_hex(sum))
        .ok_or_else(|| BundleError::NoSum {
            url: location.to_owned(),
            file: file.to_owned(),
        })
}

/// Extracts only the named binaries from an etcd release archive.
fn extract(path: &Path, top: &str, binaries: &[&str], into: &Path) -> Result<(), BundleError> {
    let damaged = |error: io::Error| BundleError::Damaged {
        path: path.to_owned(),
        reason: error.to_string(),
    };
    let file = File::open(path).map_err(BundleError::file("read", path))?;
    let mut archive = Archive::new(GzDecoder::new(io::BufReader::new(file)));
    for entry in archive.entries().map_err(damaged)? {
        let mut entry = entry.map_err(damaged)?;
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let wanted = binaries
            .iter()
            .find(|binary| name == format!("{top}/{binary}"));
        let Some(binary) = wanted else {
            continue;
        };
        if entry.header().entry_type() != EntryType::Regular || entry.size() > BINARY_BYTES_MAX {
            return Err(BundleError::Unsafe {
                path: path.to_owned(),
                reason: format!("{name:?} is not a regular file, or has an invalid size"),
            });
        }
        let target = into.join(binary);
        let mut out = File::create(&target).map_err(BundleError::file("write", &target))?;
        io::copy(&mut entry.by_ref().take(BINARY_BYTES_MAX), &mut out)
            .map_err(BundleError::file("write", &target))?;
    }
    Ok(())
}

/// Size in bytes and SHA-256.
fn measure(path: &Path) -> Result<(u64, String), BundleError> {
    let read = || -> io::Result<(u64, String)> {
        let file = File::open(path)?;
        Ok((file.metadata()?.len(), digest::of_reader(file)?))
    };
    read().map_err(BundleError::file("read", path))
}

fn check_sum(what: &str, expected: &str, found: &str) -> Result<(), BundleError> {
    if expected == found {
        return Ok(());
    }
    Err(BundleError::WrongSum {
        what: what.to_owned(),
        expected: expected.to_owned(),
        found: found.to_owned(),
    })
}

/// etcd took `etcdutl` out of `etcdctl` with 3.5.
fn has_etcdutl(version: &str) -> bool {
    let mut numbers = version
        .split('.')
        .map(|part| part.parse::<u32>().unwrap_or(0));
    (numbers.next(), numbers.next()) >= (Some(3), Some(5))
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}
