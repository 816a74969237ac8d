//! The compression and encryption around archives and segments, and the classification of their failures.
//!
//! age reports a truncated last chunk and a modified one alike. Writers therefore pad the compressed stream to a
//! multiple of a block size with a skippable zstd frame, and readers tell the two apart by the length.

use std::cell::Cell;
use std::io::{self, BufReader, Read, Write};
use std::rc::Rc;

use age::DecryptError;
use age::stream::StreamWriter;

use crate::{Error, Keys, Recipients, Result};

const AGE_MAGIC: &[u8] = b"age-encryption.org/";
const AGE_VERSION: &[u8] = b"v1\n";
const ZSTD_MAGIC: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];
const SKIPPABLE_MAGIC: [u8; 4] = [0x50, 0x2a, 0x4d, 0x18];
/// The plaintext bytes in one age chunk.
pub(crate) const AGE_CHUNK: u64 = 64 * 1024;
const AGE_TAG: u64 = 16;
/// age's header parser has no limit of its own and takes quadratic time.
const AGE_HEADER_MAX: u64 = 12 * 1024;
/// Bounds the decompressor's memory to 32 MiB.
const WINDOW_LOG_MAX: u32 = 25;

/// A zstd level 1 encoder that appends a checksum.
pub(crate) fn compressor() -> io::Result<zstd::Encoder<'static, Vec<u8>>> {
    let mut encoder = zstd::Encoder::new(Vec::new(), 1)?;
    encoder.include_checksum(true)?;
    Ok(encoder)
}

/// Encrypts a zstd stream and pads it.
pub(crate) struct Encryptor<W: Write> {
    stream: StreamWriter<W>,
    written: u64,
}

impl<W: Write> Encryptor<W> {
    pub(crate) fn new(out: W, recipients: &Recipients) -> Result<Self> {
        let keys = recipients.0.iter().map(|key| key as &dyn age::Recipient);
        let encryptor = age::Encryptor::with_recipients(keys).map_err(|_| Error::BadKey {
            what: "the list of recipients".to_owned(),
            cause: "it is empty or contains an unusable key",
        })?;
        let stream = encryptor
            .wrap_output(out)
            .map_err(|cause| Error::io("cannot write the age header", cause))?;
        Ok(Self { stream, written: 0 })
    }

    pub(crate) fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.written += bytes.len() as u64;
        self.stream.write_all(bytes)
    }

    pub(crate) fn finish(mut self, block: u64) -> io::Result<W> {
        let unpadded = self.written + 8;
        let padding = unpadded.next_multiple_of(block) - unpadded;
        self.stream.write_all(&SKIPPABLE_MAGIC)?;
        self.stream.write_all(&padding.to_le_bytes()[..4])?;
        io::copy(&mut io::repeat(0).take(padding), &mut self.stream)?;
        self.stream.finish()
    }
}

/// Decrypts `input` unless it is plain zstd, and decompresses it. Pass the reader's errors to [`classify`].
pub(crate) fn open<'a>(
    object: &'a str,
    input: impl Read + 'a,
    keys: &Keys,
    block: u64,
) -> Result<impl Read + 'a> {
    let mut input = BufReader::with_capacity(256 * 1024, input);
    let mut magic = Vec::new();
    (&mut input)
        .take((AGE_MAGIC.len() + AGE_VERSION.len()) as u64)
        .read_to_end(&mut magic)
        .map_err(|cause| Error::io(format!("cannot read {object}"), cause))?;
    let encrypted = magic.starts_with(AGE_MAGIC);
    if encrypted && !AGE_VERSION.starts_with(&magic[AGE_MAGIC.len()..]) {
        return Err(Error::Newer {
            object: object.to_owned(),
            version: "an age version other than v1".to_owned(),
        });
    }
    if !encrypted && !magic.starts_with(ZSTD_MAGIC) {
        if AGE_MAGIC.starts_with(&magic) || ZSTD_MAGIC.starts_with(&magic) {
            return Err(Error::truncated(object));
        }
        return Err(Error::NotAnArchive {
            object: object.to_owned(),
            cause: "it is neither an age file nor a zstd file",
        });
    }
    let source = Source {
        object,
        input: io::Cursor::new(magic).chain(input),
        position: Rc::default(),
    };
    let compressed: Box<dyn Read + 'a> = if encrypted {
        Box::new(decrypt(source, keys, block)?)
    } else {
        Box::new(source)
    };
    let failed = |cause| Error::io("cannot start the decompressor", cause);
    let mut decoder = zstd::Decoder::new(compressed).map_err(failed)?;
    decoder.window_log_max(WINDOW_LOG_MAX).map_err(failed)?;
    Ok(decoder)
}

/// Names the failure behind an error of the reader that [`open`] returned.
pub(crate) fn classify(object: &str, error: io::Error) -> Error {
    match error.downcast::<Error>() {
        Ok(classified) => classified,
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Error::truncated(object),
        Err(error) => Error::altered(object, error),
    }
}

fn decrypt<'a, R: Read>(source: Source<'a, R>, keys: &Keys, block: u64) -> Result<Plain<'a, R>> {
    let (object, position) = (source.object, Rc::clone(&source.position));
    let wrong_key = |cause| Error::WrongKey {
        object: object.to_owned(),
        cause,
    };
    let failed = |error| match error {
        DecryptError::Io(error) => classify(object, error),
        DecryptError::NoMatchingKeys if keys.identities.is_empty() => {
            wrong_key("it is encrypted and no key was given")
        }
        DecryptError::NoMatchingKeys => wrong_key("the key is not one of its recipients"),
        // This includes `UnknownFormat`, which age also reports for a damaged header of version 1.
        _ => Error::altered(object, "the age header is invalid"),
    };
    position.in_header.set(true);
    let decryptor = age::Decryptor::new(source).map_err(failed)?;
    position.in_header.set(false);
    position.bytes.set(0);
    let identities = keys.identities.iter().map(|key| key as &dyn age::Identity);
    Ok(Plain {
        object,
        stream: decryptor.decrypt(identities).map_err(failed)?,
        position,
        block,
    })
}

#[derive(Default)]
struct Position {
    in_header: Cell<bool>,
    /// Counts the header, then starts again for the payload.
    bytes: Cell<u64>,
    ended: Cell<bool>,
}

/// The caller's input. Its errors are marked so that they are not mistaken for damage.
struct Source<'a, R> {
    object: &'a str,
    input: R,
    position: Rc<Position>,
}

impl<R: Read> Read for Source<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let position = &self.position;
        if position.in_header.get() && position.bytes.get() > AGE_HEADER_MAX {
            let error = Error::altered(self.object, "the age header is too long");
            return Err(io::Error::other(error));
        }
        let count = loop {
            match self.input.read(buffer) {
                Ok(count) => break count,
                Err(cause) if cause.kind() == io::ErrorKind::Interrupted => {}
                Err(cause) => {
                    let what = format!("cannot read {}", self.object);
                    return Err(io::Error::other(Error::io(what, cause)));
                }
            }
        };
        position.bytes.set(position.bytes.get() + count as u64);
        position.ended.set(count == 0 && !buffer.is_empty());
        Ok(count)
    }
}

/// The decrypted stream.
struct Plain<'a, R> {
    object: &'a str,
    stream: age::stream::StreamReader<Source<'a, R>>,
    position: Rc<Position>,
    block: u64,
}

impl<R: Read> Read for Plain<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.read(buffer).map_err(|error| {
            if error.kind() != io::ErrorKind::InvalidData {
                return error;
            }
            let last_chunk = self.position.bytes.get() % (AGE_CHUNK + AGE_TAG);
            let padded = last_chunk > AGE_TAG && (last_chunk - AGE_TAG).is_multiple_of(self.block);
            io::Error::other(if error.to_string().contains("has been processed") {
                Error::altered(self.object, "data follows the last encrypted chunk")
            } else if self.position.ended.get() && !padded {
                Error::truncated(self.object)
            } else {
                Error::altered(self.object, "an encrypted chunk fails authentication")
            })
        })
    }
}
