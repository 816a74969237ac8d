//! The archive of a full backup: tar, compressed with zstd, encrypted with age.

mod compress;
mod extract;
mod read;
mod snapshot;
mod write;

use std::collections::BTreeMap;

use aws_lc_rs::digest;
use serde::{Deserialize, Serialize};

pub use read::{Opened, read_archive};
pub use snapshot::check_snapshot;
pub use write::write_archive;

/// The format version that this release writes, and the highest that it reads.
pub const ARCHIVE_VERSION: u32 = 1;

const FORMAT: &str = "format";
const FORMAT_PREFIX: &str = "khactl-backup ";
const SNAPSHOT: &str = "etcd.db";
const MANIFEST: &str = "manifest.json";
const SIGNATURE: &str = "manifest.sig";

const TAR_BLOCK: usize = 512;
const ENTRY_BYTES_MAX: u64 = 64 << 20;
const ENTRIES_BYTES_MAX: u64 = 128 << 20;
const ENTRIES_MAX: usize = 4096;
const MANIFEST_BYTES_MAX: u64 = 4 << 20;

/// The origin of an archive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// khactl's ID of the cluster.
    pub cluster_id: String,
    pub cluster_name: String,
    /// The host that took the backup.
    pub host: String,
    /// When the snapshot was taken, in milliseconds since the Unix epoch.
    pub created_at_ms: i64,
    /// See [`crate::timeline`].
    pub timeline: u64,
    /// The snapshot's revision is at least this.
    pub revision_from: i64,
    /// The snapshot's revision is at most this.
    pub revision: i64,
    /// The Kubernetes version.
    pub kubernetes: String,
    /// The etcd version.
    pub etcd: String,
    /// The digest of the bundle that the cluster ran.
    pub bundle_digest: String,
    /// The khactl version that wrote the archive.
    pub khactl: String,
    /// [`crate::Lineage::repeated`]; empty before 0.4.0.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub lineage: String,
}

/// The signed table of contents of an archive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The format version.
    pub version: u32,
    /// The origin of the archive.
    #[serde(flatten)]
    pub description: Description,
    /// The fingerprint of `public_key`.
    pub signer: String,
    /// The signer's Ed25519 public key, in hexadecimal.
    pub public_key: String,
    /// Every entry except the manifest and its signature.
    pub files: BTreeMap<String, FileDigest>,
}

/// The size and hash of an entry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileDigest {
    /// In bytes.
    pub size: u64,
    /// In hexadecimal.
    pub sha256: String,
}

impl FileDigest {
    fn of(bytes: &[u8]) -> Self {
        Self {
            size: bytes.len() as u64,
            sha256: hex::encode(digest::digest(&digest::SHA256, bytes)),
        }
    }
}

/// Whether `name` fits a tar header and stays inside the directory it is extracted to.
fn is_entry_name(name: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte);
    name.len() < 100
        && name.bytes().all(allowed)
        && name.split('/').all(|part| !matches!(part, "" | "." | ".."))
}

/// The zero bytes that follow an entry of `size` bytes.
fn padding(size: u64) -> usize {
    usize::try_from(size.wrapping_neg() % TAR_BLOCK as u64).expect("less than a block")
}
