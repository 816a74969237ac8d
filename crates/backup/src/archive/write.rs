//! Writes an archive in one pass.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};

use zeroize::Zeroizing;

use super::compress::Compressor;
use super::snapshot::{self, SnapshotHasher};
use super::{
    ARCHIVE_VERSION, Description, ENTRIES_BYTES_MAX, ENTRIES_MAX, ENTRY_BYTES_MAX, FORMAT,
    FORMAT_PREFIX, FileDigest, MANIFEST, Manifest, SIGNATURE, SNAPSHOT, TAR_BLOCK, is_entry_name,
    padding,
};
use crate::envelope::{AGE_CHUNK, Encryptor};
use crate::{Error, Recipients, Result, Signer};

type Entries = BTreeMap<String, Zeroizing<Vec<u8>>>;

/// Streams an archive to `out` in constant memory, unencrypted if there are no `recipients`. Blocks.
///
/// `snapshot` must yield exactly `snapshot_size` bytes, including etcd's trailing SHA-256, and then end. After an
/// error, `out` holds a partial archive that readers refuse.
pub fn write_archive<W: Write>(
    mut out: W,
    recipients: Option<&Recipients>,
    signer: &Signer,
    description: &Description,
    entries: &BTreeMap<String, Zeroizing<Vec<u8>>>,
    snapshot_size: u64,
    snapshot: impl Read,
) -> Result<(W, Manifest)> {
    validate(entries)
        .map_err(|cause| failed(io::Error::new(io::ErrorKind::InvalidInput, cause)))?;
    let write = |sink: Sink<'_>| {
        std::thread::scope(|scope| {
            let mut tar = Tar {
                out: Compressor::start(scope, sink).map_err(failed)?,
                mtime: u64::try_from(description.created_at_ms / 1000).unwrap_or(0),
            };
            let format = format!("{FORMAT_PREFIX}{ARCHIVE_VERSION}\n");
            let small = entries.iter().map(|(name, bytes)| (&**name, &bytes[..]));
            let mut files = BTreeMap::new();
            for (name, bytes) in [(FORMAT, format.as_bytes())].into_iter().chain(small) {
                tar.entry(name, bytes)?;
                files.insert(name.to_owned(), FileDigest::of(bytes));
            }
            files.insert(SNAPSHOT.to_owned(), tar.snapshot(snapshot_size, snapshot)?);
            let manifest = Manifest {
                version: ARCHIVE_VERSION,
                description: description.clone(),
                signer: signer.fingerprint(),
                public_key: hex::encode(signer.public_key()),
                files,
            };
            let json = serde_json::to_vec_pretty(&manifest).map_err(|e| failed(e.into()))?;
            tar.entry(MANIFEST, &json)?;
            tar.entry(SIGNATURE, &signer.sign(&json))?;
            tar.write(&[0; 2 * TAR_BLOCK])?;
            tar.out.finish().map_err(failed)?;
            Ok(manifest)
        })
    };
    let manifest;
    if let Some(recipients) = recipients {
        let mut encryptor = Encryptor::new(&mut out, recipients)?;
        manifest = write(&mut |bytes| encryptor.write_all(bytes))?;
        encryptor.finish(AGE_CHUNK).map_err(failed)?;
    } else {
        manifest = write(&mut |bytes| out.write_all(bytes))?;
    }
    out.flush().map_err(failed)?;
    Ok((out, manifest))
}

/// Refuses entries that `read_archive` would refuse.
fn validate(entries: &Entries) -> Result<(), String> {
    let mut total = 0;
    for (name, bytes) in entries {
        if !is_entry_name(name) || [FORMAT, SNAPSHOT, MANIFEST, SIGNATURE].contains(&&**name) {
            return Err(format!("{name:?} is not a valid entry name"));
        }
        total += bytes.len() as u64;
        if bytes.len() as u64 > ENTRY_BYTES_MAX || total > ENTRIES_BYTES_MAX {
            return Err(format!(
                "{name} exceeds the limit of 64 MiB per entry and 128 MiB in total"
            ));
        }
    }
    if entries.len() > ENTRIES_MAX {
        return Err(format!("there are more than {ENTRIES_MAX} entries"));
    }
    Ok(())
}

type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> io::Result<()>;

struct Tar<'a> {
    out: Compressor<Sink<'a>>,
    mtime: u64,
}

impl Tar<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.out.write_all(bytes).map_err(failed)
    }

    fn header(&mut self, name: &str, size: u64) -> Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_path(name).map_err(failed)?;
        header.set_entry_type(tar::EntryType::Regular);
        header.set_size(size);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(self.mtime);
        header.set_cksum();
        self.write(header.as_bytes())
    }

    fn entry(&mut self, name: &str, bytes: &[u8]) -> Result<()> {
        self.header(name, bytes.len() as u64)?;
        self.write(bytes)?;
        self.write(&[0; TAR_BLOCK][..padding(bytes.len() as u64)])
    }

    fn snapshot(&mut self, size: u64, mut input: impl Read) -> Result<FileDigest> {
        self.header(SNAPSHOT, size)?;
        let mut hasher = SnapshotHasher::new();
        let mut buffer = vec![0; snapshot::BUFFER_BYTES];
        let mut remaining = size;
        loop {
            let count = match input.read(&mut buffer) {
                Ok(0) if remaining > 0 => return Err(Error::truncated(snapshot::OBJECT)),
                Ok(0) => break,
                Ok(count) => count,
                Err(cause) if cause.kind() == io::ErrorKind::Interrupted => continue,
                Err(cause) => return Err(Error::io("cannot read the etcd snapshot", cause)),
            };
            remaining = remaining.checked_sub(count as u64).ok_or_else(|| {
                Error::altered(snapshot::OBJECT, format!("it exceeds {size} bytes"))
            })?;
            hasher.update(&buffer[..count]);
            self.write(&buffer[..count])?;
        }
        self.write(&[0; TAR_BLOCK][..padding(size)])?;
        hasher.finish()
    }
}

fn failed(cause: io::Error) -> Error {
    Error::io("cannot write the archive", cause)
}
