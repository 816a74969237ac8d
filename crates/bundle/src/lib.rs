//! Bundles: the binaries of a control plane or of a node in one archive, with a manifest of their digests.
//!
//! ```text
//! create: upstream, mirror or directory ─► verified binaries ─► one file, named by its digest
//! import: that file ─► staging ─► every binary verified ─► renamed into the store
//! install: both at once, without the file
//! ```
//!
//! A bundle appears under its final name only after it is fully verified. This crate never runs a binary and knows nothing about
//! clusters.

mod access;
mod archive;
mod create;
pub mod digest;
mod download;
mod elf;
mod error;
mod manifest;
mod newest;
pub mod node;
mod release;
mod source;
mod staging;
mod store;
mod transfers;

pub use access::Access;
pub use create::{BundleOptions, Contents, Created, create};
pub use download::{BackoffPolicy, Progress};
pub use error::BundleError;
pub use manifest::{BinaryEntry, MANIFEST, MANIFEST_BYTES_MAX, Manifest, host_arch};
pub use source::Source;
pub use staging::Staging;
pub use store::{FETCHED, Imported, Store, install};
pub use transfers::Transfers;
