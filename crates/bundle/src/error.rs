//! Everything that can be wrong with a bundle, one variant per action that failed.

use std::io;
use std::path::{Path, PathBuf};

use khactl_errors::codes;

/// Why a bundle could not be created or imported.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BundleError {
    /// A file or directory could not be read or written.
    #[error("cannot {action} {}", path.display())]
    File {
        /// What was being done: "read", "write", …
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// An invalid version, name, architecture or URL.
    #[error("{what} `{value}` is invalid; {advice}")]
    Argument {
        what: &'static str,
        value: String,
        /// How to write it.
        advice: &'static str,
    },
    /// A download failed after all retries.
    #[error(
        "fetching {url} failed: {reason}; the partial download is kept: rerun the command to resume, if the server supports range requests"
    )]
    Download {
        url: String,
        /// The last failure.
        reason: String,
    },
    /// The server's certificate is not trusted. No request was sent.
    #[error(
        "{url}: the server's certificate is not trusted: {reason}; if the mirror uses a private CA, add it to \
         the system trust store or set SSL_CERT_FILE; if the certificate has expired, check the system clock"
    )]
    Untrusted { url: String, reason: String },
    /// The server returned a permanent client error, such as 404.
    #[error(
        "{url} was not found ({status}); check the versions, the architecture and the mirror's layout"
    )]
    NotFound {
        url: String,
        /// The HTTP status.
        status: u16,
    },
    /// The source does not say which patch release of a minor version is the newest.
    #[error(
        "the newest release of Kubernetes 1.{minor} is unknown: {reason}; pass a full version to --kubernetes"
    )]
    NoRelease { minor: u16, reason: String },
    /// The list of checksums has none for the file.
    #[error(
        "{url} contains no SHA-256 for {file}; the mirror is incomplete, or this is not a checksum file"
    )]
    NoSum { url: String, file: String },
    /// A file does not match its published checksum. A download is tried twice.
    #[error(
        "{what} has SHA-256 {found}, but the published checksum is {expected}; do not use it: the file or the checksum was modified"
    )]
    WrongSum {
        /// The path or URL.
        what: String,
        expected: String,
        found: String,
    },
    /// The source lacks a binary.
    #[error("{location} has no {binary}; a bundle requires this binary")]
    BinaryMissing {
        /// The directory or archive.
        location: String,
        binary: String,
    },
    /// The file is not a bundle, or is truncated.
    #[error("{} is damaged or truncated: {reason}; copy or create it again", path.display())]
    Damaged {
        /// The bundle's file.
        path: PathBuf,
        reason: String,
    },
    /// The archive contains a link, an unexpected path or a duplicate entry.
    #[error("{} is unsafe to import: {reason}; check where it came from", path.display())]
    Unsafe {
        /// The bundle's file.
        path: PathBuf,
        /// What was found, with its name.
        reason: String,
    },
    /// The manifest failed validation.
    #[error("the manifest is invalid: {reason}; recreate the bundle")]
    Manifest {
        /// What is wrong, with the field.
        reason: String,
    },
    /// A binary does not match the manifest.
    #[error(
        "{binary} was altered: it has {found}, the manifest says {expected}; create or fetch the bundle again, and find out who changed it"
    )]
    Altered {
        binary: String,
        /// The size or digest in the manifest.
        expected: String,
        found: String,
    },
    /// A bundle or binary is for another architecture.
    #[error(
        "{what} is for {found}, but {wanted} is required; create the bundle with --arch {wanted}"
    )]
    WrongArchitecture {
        /// The bundle or binary.
        what: String,
        found: String,
        wanted: String,
    },
    /// The bundle does not have the requested digest.
    #[error("the bundle's digest is {found}, but {expected} was expected; nothing was changed")]
    WrongDigest { expected: String, found: String },
    /// An image cannot be part of a node bundle.
    #[error("cannot include the image {reference}: {reason}")]
    Image { reference: String, reason: String },
    /// A different bundle has the name already.
    #[error(
        "{} contains another bundle ({found}) that may be in use; import this one with a different --name, or move the existing one",
        directory.display()
    )]
    NameTaken {
        directory: PathBuf,
        /// The existing bundle's digest, or a note that it has no manifest.
        found: String,
    },
}

impl BundleError {
    /// docs/errors.md has a row for each.
    pub fn code(&self) -> &'static str {
        match self {
            Self::File { .. } => codes::BUNDLE_IO,
            Self::Argument { .. } => codes::BUNDLE_ARGUMENT_INVALID,
            Self::Download { .. } => codes::DOWNLOAD_FAILED,
            Self::NotFound { .. } => codes::DOWNLOAD_NOT_FOUND,
            Self::NoRelease { .. } => codes::RELEASE_UNRESOLVED,
            Self::NoSum { .. } => codes::CHECKSUM_NOT_LISTED,
            Self::WrongSum { .. } => codes::CHECKSUM_MISMATCH,
            Self::BinaryMissing { .. } => codes::BUNDLE_BINARY_MISSING,
            Self::Damaged { .. } => codes::BUNDLE_CORRUPT,
            Self::Unsafe { .. } => codes::BUNDLE_ENTRY_FORBIDDEN,
            Self::Manifest { .. } => codes::BUNDLE_MANIFEST_INVALID,
            Self::Altered { .. } => codes::BUNDLE_MODIFIED,
            Self::WrongArchitecture { .. } => codes::BUNDLE_WRONG_ARCHITECTURE,
            Self::WrongDigest { .. } => codes::BUNDLE_DIGEST_MISMATCH,
            Self::Image { .. } => codes::NODE_BUNDLE_IMAGE_INVALID,
            Self::NameTaken { .. } => codes::BUNDLE_DESTINATION_IN_USE,
            Self::Untrusted { .. } => codes::MIRROR_CERTIFICATE_INVALID,
        }
    }

    /// A failed system call on a file.
    pub(crate) fn file(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::File {
            action,
            path,
            source,
        }
    }
}
