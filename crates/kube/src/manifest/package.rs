//! The wire and storage format of a set: one JSON object per line, in apply order, compressed with zstd.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Cursor, Read, Write};

use khactl_model::manifests::{OBJECTS_MAX, ObjectRef, SET_BYTES_MAX};
use serde_json::Value;

use super::object::{OBJECT_BYTES_MAX, Object};
use crate::reconcile::is_protected;

/// A set before compression. khad reads all of it after every change of leader.
pub(super) const PLAIN_BYTES_MAX: usize = 256 << 20;
/// The names of a set's objects and one chunk must fit into a log entry of 1 MiB.
const NAMES_BYTES_MAX: usize = 600 << 10;
/// Leaves room for the nonce and the tag of sealing.
const COMPRESSED_BYTES_MAX: usize = SET_BYTES_MAX - 64;
/// The decoder needs 2 to the power of this many bytes.
const WINDOW_LOG_MAX: u32 = 23;

/// Why objects cannot be packaged.
#[derive(Debug, thiserror::Error)]
pub enum PackageError {
    /// It exceeds a limit.
    #[error("the set is too large: {0}")]
    TooLarge(String),
    /// Its content is wrong.
    #[error("{0}")]
    Invalid(String),
    /// zstd failed.
    #[error("the compressed objects cannot be processed: {0}")]
    Compression(#[from] io::Error),
}

/// The content of a set. The default is the empty set.
#[derive(Default, PartialEq, Eq)]
pub struct Package {
    /// The compressed lines.
    pub bytes: Vec<u8>,
    /// The object of each line.
    pub objects: Vec<ObjectRef>,
    /// The size of the lines before compression.
    pub plain_bytes: usize,
}

impl std::fmt::Debug for Package {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Package({} objects)", self.objects.len())
    }
}

impl Package {
    /// Orders and compresses objects.
    pub fn new(mut objects: Vec<Object>) -> Result<Self, PackageError> {
        if objects.is_empty() {
            return Ok(Self::default());
        }
        objects.sort_by_key(|object| rank(&object.reference));
        let plain_bytes: usize = objects.iter().map(|object| object.json.len() + 1).sum();
        let mut encoder = zstd::Encoder::new(Vec::new(), 3)?;
        // Lets both sides size their buffers for a small set.
        encoder.set_pledged_src_size(Some(plain_bytes as u64))?;
        for object in &objects {
            writeln!(encoder, "{}", object.json)?;
        }
        let package = Self {
            bytes: encoder.finish()?,
            objects: objects.into_iter().map(|object| object.reference).collect(),
            plain_bytes,
        };
        package.check()?;
        Ok(package)
    }

    /// Validates what a client sent, one object at a time.
    pub fn verify(bytes: Vec<u8>) -> Result<Self, PackageError> {
        let mut package = Self {
            bytes,
            ..Self::default()
        };
        package.check()?;
        let mut lines = Lines::new(package.bytes.clone())?;
        while let Some(body) = lines.object(package.objects.len())? {
            let line = package.objects.len() + 1;
            let invalid = |message| PackageError::Invalid(format!("object {line}: {message}"));
            package
                .objects
                .push(Object::new(body).map_err(invalid)?.reference);
            if line > OBJECTS_MAX || lines.read_bytes > PLAIN_BYTES_MAX {
                break;
            }
        }
        if package.objects.is_empty() {
            return Err(PackageError::Invalid("there are no objects".to_owned()));
        }
        package.plain_bytes = lines.read_bytes;
        package.check()?;
        Ok(package)
    }

    fn check(&self) -> Result<(), PackageError> {
        let names = self.objects.iter().flat_map(ObjectRef::identity);
        for (count, limit, what) in [
            (self.objects.len(), OBJECTS_MAX, "objects"),
            (
                self.bytes.len(),
                COMPRESSED_BYTES_MAX,
                "bytes after compression",
            ),
            (self.plain_bytes, PLAIN_BYTES_MAX, "bytes"),
            (
                names.map(str::len).sum(),
                NAMES_BYTES_MAX,
                "bytes of object names",
            ),
        ] {
            if count > limit {
                return Err(PackageError::TooLarge(format!(
                    "it has {count} {what}, and the limit is {limit}"
                )));
            }
        }
        let mut seen = BTreeSet::new();
        let twice = self
            .objects
            .iter()
            .find(|object| !seen.insert(object.identity()));
        twice.map_or(Ok(()), |object| {
            Err(PackageError::Invalid(format!("{object} is declared twice")))
        })
    }
}

/// The apply order: dependencies first, and objects that can block other writes until their Pods run last.
fn rank(object: &ObjectRef) -> u8 {
    match (object.group(), object.kind.as_str()) {
        _ if is_protected(object) => 0,
        ("", "ServiceAccount" | "ConfigMap" | "Secret")
        | ("rbac.authorization.k8s.io" | "scheduling.k8s.io", _) => 1,
        ("admissionregistration.k8s.io" | "apiregistration.k8s.io", _) => 3,
        _ => 2,
    }
}

/// The objects in a package's bytes.
pub fn unpack(compressed: Vec<u8>) -> Result<Vec<Value>, PackageError> {
    let mut objects = Vec::new();
    for_each_object(compressed, |body| objects.push(body))?;
    Ok(objects)
}

/// Passes the objects in a package's bytes to `take`, and holds only one at a time.
pub fn for_each_object(
    compressed: Vec<u8>,
    mut take: impl FnMut(Value),
) -> Result<(), PackageError> {
    if !compressed.is_empty() {
        let mut lines = Lines::new(compressed)?;
        while let Some(body) = lines.object(lines.next)? {
            take(body);
        }
    }
    Ok(())
}

/// Reads a package's objects in order, holding one at a time.
pub(crate) struct Lines {
    reader: BufReader<zstd::Decoder<'static, Cursor<Vec<u8>>>>,
    next: usize,
    read_bytes: usize,
}

impl Lines {
    pub(crate) fn new(compressed: Vec<u8>) -> io::Result<Self> {
        let mut decoder = zstd::Decoder::with_buffer(Cursor::new(compressed))?;
        decoder.window_log_max(WINDOW_LOG_MAX)?;
        Ok(Self {
            reader: BufReader::new(decoder),
            next: 0,
            read_bytes: 0,
        })
    }

    /// Skips ahead to a line. `None` after the end, and for a line that was already passed.
    pub(crate) fn object(&mut self, index: usize) -> Result<Option<Value>, PackageError> {
        let mut line = Vec::new();
        while self.next <= index {
            line.clear();
            let mut limited = self.reader.by_ref().take(OBJECT_BYTES_MAX as u64 + 1);
            self.read_bytes += limited.read_until(b'\n', &mut line)?;
            self.next += 1;
        }
        if line.is_empty() {
            return Ok(None);
        }
        let body = serde_json::from_slice(&line).ok();
        match body.filter(|body: &Value| body.is_object() && line.ends_with(b"\n")) {
            Some(body) => Ok(Some(body)),
            None => Err(PackageError::Invalid(format!(
                "object {} is not one line of JSON of at most 3 MiB",
                index + 1
            ))),
        }
    }
}
