//! The crate through its public interface.

mod archive;
mod catalog;
mod directory;
mod fold;
mod keys;
mod minio;
mod relay;
mod s3;
mod segment;
mod support;
