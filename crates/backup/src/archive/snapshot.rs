//! The SHA-256 that etcd appends to a snapshot.

use std::io::{self, Read};

use aws_lc_rs::digest::{Context, SHA256};

use super::FileDigest;
use crate::{Error, Result};

pub(super) const OBJECT: &str = "the etcd snapshot";
pub(super) const BUFFER_BYTES: usize = 256 * 1024;
const HASH_BYTES: usize = 32;

/// Verifies the trailing hash of a file from `etcdctl snapshot save`, and returns the file's size.
pub fn check_snapshot(mut input: impl Read) -> Result<u64> {
    let mut hasher = SnapshotHasher::new();
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        match input.read(&mut buffer) {
            Ok(0) => break,
            Ok(count) => hasher.update(&buffer[..count]),
            Err(cause) if cause.kind() == io::ErrorKind::Interrupted => {}
            Err(cause) => return Err(Error::io(format!("cannot read {OBJECT}"), cause)),
        }
    }
    let size = hasher.size;
    match hasher.finish() {
        Ok(_) => Ok(size),
        // etcd's database is a whole number of 512-byte sectors.
        Err(_) if size > 0 && size.is_multiple_of(512) => Err(Error::altered(
            OBJECT,
            "it has no trailing SHA-256, so it is truncated or not from `etcdctl snapshot save`",
        )),
        Err(_) if size % 512 != HASH_BYTES as u64 => Err(Error::truncated(OBJECT)),
        Err(error) => Err(error),
    }
}

/// Checks the trailing hash and computes the digest of the whole file in one pass.
pub(super) struct SnapshotHasher {
    context: Context,
    /// The last bytes seen, which are not hashed yet.
    tail: Vec<u8>,
    size: u64,
}

impl SnapshotHasher {
    pub(super) fn new() -> Self {
        Self {
            context: Context::new(&SHA256),
            tail: Vec::new(),
            size: 0,
        }
    }

    pub(super) fn update(&mut self, bytes: &[u8]) {
        self.size += bytes.len() as u64;
        let (body, end) = bytes.split_at(bytes.len().saturating_sub(HASH_BYTES));
        let released = (self.tail.len() + end.len()).saturating_sub(HASH_BYTES);
        self.context.update(self.tail.drain(..released).as_slice());
        self.context.update(body);
        self.tail.extend_from_slice(end);
    }

    pub(super) fn finish(mut self) -> Result<FileDigest> {
        if self.size <= HASH_BYTES as u64 {
            return Err(Error::truncated(OBJECT));
        }
        if self.context.clone().finish().as_ref() != self.tail {
            let cause = "its trailing SHA-256 does not match its content";
            return Err(Error::altered(OBJECT, cause));
        }
        self.context.update(&self.tail);
        Ok(FileDigest {
            size: self.size,
            sha256: hex::encode(self.context.finish()),
        })
    }
}
