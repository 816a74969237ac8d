//! Reads and verifies an archive in one pass.
//!
//! The tar framing is read here because `tar::Archive` buffers extension entries of any size.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{Read, Write};

use zeroize::Zeroizing;

use super::extract::extract_snapshot;
use super::{
    ARCHIVE_VERSION, ENTRIES_BYTES_MAX, ENTRIES_MAX, ENTRY_BYTES_MAX, FORMAT, FORMAT_PREFIX,
    FileDigest, MANIFEST, MANIFEST_BYTES_MAX, Manifest, SIGNATURE, SNAPSHOT, TAR_BLOCK,
    is_entry_name, padding,
};
use crate::envelope::{self, AGE_CHUNK};
use crate::{Error, Keys, Result, keys};

const OBJECT: &str = "the archive";
/// tar implementations pad an archive with zeros to a record boundary.
const TRAILER_BYTES_MAX: u64 = 1 << 20;

/// A verified archive without its snapshot.
#[derive(Clone)]
pub struct Opened {
    /// The signed manifest.
    pub manifest: Manifest,
    /// The entries that were passed to [`write_archive`](crate::write_archive).
    pub entries: BTreeMap<String, Zeroizing<Vec<u8>>>,
}

impl fmt::Debug for Opened {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Opened")
            .field("manifest", &self.manifest)
            .finish_non_exhaustive()
    }
}

/// Reads `input` to its end, verifies it, and writes the etcd snapshot to `snapshot`. Blocks.
///
/// `signer` pins a fingerprint, with or without `sha256:`. A snapshot of more than `room` bytes is refused before any
/// of it is written. What reaches `snapshot` is unverified until this function returns `Ok`.
pub fn read_archive(
    input: impl Read,
    keys: &Keys,
    signer: Option<&str>,
    snapshot: &mut (dyn Write + Send),
    room: u64,
) -> Result<Opened> {
    let mut tar = Tar(envelope::open(OBJECT, input, keys, AGE_CHUNK)?);
    let mut files = BTreeMap::from([(FORMAT.to_owned(), tar.format()?)]);
    let mut entries = BTreeMap::new();
    let (mut json, mut signature) = (None, None);
    let mut budget = ENTRIES_BYTES_MAX;
    while let Some((name, size)) = tar.header()? {
        let duplicate = match &*name {
            MANIFEST => json
                .replace(tar.body(&name, size, MANIFEST_BYTES_MAX)?)
                .is_some(),
            SIGNATURE => signature.replace(tar.body(&name, size, 64)?).is_some(),
            _ if files.contains_key(&name) => true,
            SNAPSHOT if size > room => return Err(Error::DiskShort { needed: size, room }),
            SNAPSHOT => {
                files.insert(name.clone(), tar.snapshot(size, snapshot)?);
                false
            }
            _ if entries.len() == ENTRIES_MAX => return Err(altered("it has too many entries")),
            _ => {
                let bytes = tar.body(&name, size, budget.min(ENTRY_BYTES_MAX))?;
                budget -= size;
                files.insert(name.clone(), FileDigest::of(&bytes));
                entries.insert(name.clone(), bytes);
                false
            }
        };
        if duplicate {
            return Err(altered(format!("{name} occurs twice")));
        }
    }
    tar.trailer()?;

    let missing = |name| altered(format!("{name} is missing"));
    let json = json.ok_or_else(|| missing(MANIFEST))?;
    let signature = signature.ok_or_else(|| missing(SIGNATURE))?;
    let manifest = verify_manifest(&json, &signature, signer)?;
    let listed = manifest.files.keys().map(String::as_str);
    if let Some(name) = listed
        .chain([SNAPSHOT])
        .find(|name| !files.contains_key(*name))
    {
        return Err(missing(&name.escape_debug().to_string()));
    }
    for (name, found) in &files {
        match manifest.files.get(name) {
            Some(expected) if expected == found => {}
            Some(_) => return Err(altered(format!("{name} does not match the manifest"))),
            None => return Err(altered(format!("{name} is not in the manifest"))),
        }
    }
    Ok(Opened { manifest, entries })
}

fn verify_manifest(json: &[u8], signature: &[u8], pinned: Option<&str>) -> Result<Manifest> {
    let manifest: Manifest = serde_json::from_slice(json)
        .map_err(|cause| altered(format!("{MANIFEST} is invalid: {cause}")))?;
    let public_key = hex::decode(&manifest.public_key)
        .map_err(|_| altered("the manifest's public key is invalid"))?;
    if keys::verify(OBJECT, &public_key, json, signature, pinned)? != manifest.signer {
        return Err(altered("the manifest names another signer than its key"));
    }
    check_version(manifest.version)?;
    Ok(manifest)
}

fn check_version(version: u32) -> Result<()> {
    match version {
        0 => Err(altered("its format version is 0")),
        ARCHIVE_VERSION => Ok(()),
        _ => Err(Error::Newer {
            object: OBJECT.to_owned(),
            version: format!("version {version}"),
        }),
    }
}

struct Tar<R>(R);

impl<R: Read> Tar<R> {
    fn read(&mut self, buffer: &mut [u8]) -> Result<()> {
        self.0
            .read_exact(buffer)
            .map_err(|error| envelope::classify(OBJECT, error))
    }

    /// Reads the first entry, which states the format version.
    fn format(&mut self) -> Result<FileDigest> {
        let foreign = || Error::NotAnArchive {
            object: "the file".to_owned(),
            cause: "it does not start with khactl's `format` entry",
        };
        let mut block = Vec::new();
        let read = (&mut self.0).take(TAR_BLOCK as u64).read_to_end(&mut block);
        read.map_err(|error| envelope::classify(OBJECT, error))?;
        let Ok((name, size @ ..=64)) = parse_header(&block) else {
            return Err(foreign());
        };
        let bytes = self.body(&name, size, size)?;
        let version = str::from_utf8(&bytes)
            .ok()
            .filter(|_| name == FORMAT)
            .and_then(|text| text.strip_prefix(FORMAT_PREFIX)?.trim_end().parse().ok());
        check_version(version.ok_or_else(foreign)?)?;
        Ok(FileDigest::of(&bytes))
    }

    /// The next entry's name and size, or `None` at the end marker.
    fn header(&mut self) -> Result<Option<(String, u64)>> {
        let mut block = [0; TAR_BLOCK];
        self.read(&mut block)?;
        if block == [0; TAR_BLOCK] {
            return Ok(None);
        }
        parse_header(&block).map(Some).map_err(altered)
    }

    fn body(&mut self, name: &str, size: u64, limit: u64) -> Result<Zeroizing<Vec<u8>>> {
        let length = usize::try_from(size).ok().filter(|_| size <= limit);
        let length = length.ok_or_else(|| altered(format!("{name} is too large")))?;
        let mut bytes = Zeroizing::new(vec![0; length]);
        self.read(&mut bytes)?;
        self.read(&mut [0; TAR_BLOCK][..padding(size)])?;
        Ok(bytes)
    }

    fn snapshot(&mut self, size: u64, out: &mut (dyn Write + Send)) -> Result<FileDigest> {
        let hasher = extract_snapshot(size, |buffer| self.read(buffer), out)?;
        self.read(&mut [0; TAR_BLOCK][..padding(size)])?;
        hasher.finish()
    }

    /// Reads to the end of the input, which verifies zstd's checksum and age's last chunk.
    fn trailer(self) -> Result<()> {
        let mut rest = Vec::new();
        let read = self.0.take(TRAILER_BYTES_MAX).read_to_end(&mut rest);
        read.map_err(|error| envelope::classify(OBJECT, error))?;
        if rest.len() as u64 == TRAILER_BYTES_MAX || rest.iter().any(|&byte| byte != 0) {
            return Err(altered("data follows the last entry"));
        }
        Ok(())
    }
}

fn parse_header(block: &[u8]) -> Result<(String, u64), &'static str> {
    const INVALID: &str = "a tar header is invalid";
    if block.len() != TAR_BLOCK {
        return Err(INVALID);
    }
    let header = tar::Header::from_byte_slice(block);
    let mut recomputed = header.clone();
    recomputed.set_cksum();
    if header.cksum().ok() != recomputed.cksum().ok() {
        return Err(INVALID);
    }
    if !header.entry_type().is_file() {
        return Err("an entry is not a regular file");
    }
    match String::from_utf8(header.path_bytes().into_owned()) {
        Ok(name) if is_entry_name(&name) => Ok((name, header.entry_size().map_err(|_| INVALID)?)),
        _ => Err("an entry has an invalid name"),
    }
}

fn altered(cause: impl fmt::Display) -> Error {
    Error::altered(OBJECT, cause)
}
