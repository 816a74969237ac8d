//! Marks the end of etcd's write-ahead log as committed.
//!
//! etcd syncs an entry before it is acknowledged, but stores the commit index only with a later
//! write, and `--force-new-cluster` discards every entry beyond that index. One more state record
//! keeps them. The format is the same in etcd 3.5, 3.6 and 3.7:
//!
//! ```text
//! file    frames, then zeros; its first record repeats the checksum of the previous file
//! frame   8 bytes with the record's length and padding, the record, padding to 8 bytes
//! record  a type, the CRC-32C of all records' data so far, data
//! ```

use crc_fast::{CrcAlgorithm, Digest};
use prost::Message;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::files_in;

const ENTRY: i64 = 2;
const STATE: i64 = 3;
const CHECKSUM: i64 = 4;
const SNAPSHOT: i64 = 5;
/// The type of an entry that is no membership change.
const NORMAL: i32 = 0;
/// The size of a frame's header, and the alignment of frames.
const WORD: u64 = 8;
const LENGTH_BITS: u32 = 56;
/// A power cut leaves each sector either written or zero.
const SECTOR: u64 = 512;

/// `walpb.Record`
#[derive(Message)]
struct Record {
    #[prost(int64, required, tag = "1")]
    kind: i64,
    #[prost(uint32, required, tag = "2")]
    crc: u32,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

/// `raftpb.Entry`
#[derive(Message)]
struct Entry {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "vec", tag = "4")]
    data: Vec<u8>,
}

/// `raftpb.HardState`
#[derive(Clone, Copy, PartialEq, Message)]
struct State {
    #[prost(uint64, required, tag = "1")]
    term: u64,
    #[prost(uint64, required, tag = "2")]
    vote: u64,
    #[prost(uint64, required, tag = "3")]
    commit: u64,
}

/// `walpb.Snapshot`
#[derive(Message)]
struct Snapshot {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
}

/// An entry beyond the stored commit index.
#[derive(Debug, Clone, Copy)]
struct Pending {
    term: u64,
    changes_members: bool,
    /// A new leader's first entry is empty.
    is_write: bool,
}

/// The end of a log.
#[derive(Debug, Default)]
pub(super) struct Tail {
    state: State,
    pending: BTreeMap<u64, Pending>,
    /// The last file, the end of its last whole record, and the checksum up to there.
    path: PathBuf,
    offset: u64,
    crc: u32,
}

impl Tail {
    /// Reads the log in a member's directory. Like etcd, it ignores a torn last record.
    ///
    /// # Errors
    /// The log is missing or damaged.
    pub(super) fn read(member: &Path) -> io::Result<Self> {
        let (mut tail, files) = (Self::default(), files_in(&member.join("wal"), "wal")?);
        let last = files.last().ok_or(io::ErrorKind::NotFound)?;
        for path in &files {
            match tail.read_file(path) {
                Err(error) if path == last && error.kind() == io::ErrorKind::UnexpectedEof => {}
                outcome => outcome?,
            }
        }
        Ok(tail)
    }

    fn read_file(&mut self, path: &Path) -> io::Result<()> {
        let file = File::open(path)?;
        let size = file.metadata()?.len();
        let mut file = BufReader::new(file);
        (self.path, self.offset) = (path.to_owned(), 0);
        while self.offset < size {
            let mut header = [0; 8];
            file.read_exact(&mut header)?;
            let header = u64::from_le_bytes(header);
            if header == 0 {
                break;
            }
            let (start, length) = (self.offset + WORD, header & ((1 << LENGTH_BITS) - 1));
            let end = start + length.next_multiple_of(WORD);
            if end > size {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let mut frame = vec![0; in_memory(end - start)];
            file.read_exact(&mut frame)?;
            let record = Record::decode(&frame[..in_memory(length)]).ok();
            match record.filter(|record| self.is_continued_by(record)) {
                Some(record) => self.apply(&record)?,
                None if has_empty_sector(&frame, start) => {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                None => {
                    let text = format!("{} is damaged at byte {}", path.display(), self.offset);
                    return Err(io::Error::new(io::ErrorKind::InvalidData, text));
                }
            }
            self.offset = end;
        }
        Ok(())
    }

    fn is_continued_by(&self, record: &Record) -> bool {
        // etcd deletes old files, so the chain can begin with any value.
        (record.kind == CHECKSUM && self.crc == 0) || record.crc == chained(self.crc, &record.data)
    }

    fn apply(&mut self, record: &Record) -> io::Result<()> {
        let data = record.data.as_slice();
        match record.kind {
            ENTRY => {
                let entry = Entry::decode(data)?;
                // A later leader's entry replaces the one at its index, and all that follow.
                self.pending.split_off(&entry.index);
                let pending = Pending {
                    term: entry.term,
                    changes_members: entry.kind != NORMAL,
                    is_write: entry.kind == NORMAL && !entry.data.is_empty(),
                };
                self.pending.insert(entry.index, pending);
            }
            STATE => {
                self.state = State::decode(data)?;
                self.pending.retain(|index, _| *index > self.state.commit);
            }
            SNAPSHOT => {
                // So does a later leader's snapshot.
                let Snapshot { index, term } = Snapshot::decode(data)?;
                if self.pending.get(&index).is_some_and(|own| own.term != term) {
                    self.pending.split_off(&index);
                }
            }
            _ => {}
        }
        self.crc = record.crc;
        Ok(())
    }

    /// The entries before the first membership change. That one could remove this member.
    fn committable(&self) -> impl Iterator<Item = (&u64, &Pending)> {
        let entries = self.pending.iter();
        entries.take_while(|(_, entry)| !entry.changes_members)
    }

    /// The number of writes that etcd would discard.
    pub(super) fn writes(&self) -> usize {
        self.pending.values().filter(|entry| entry.is_write).count()
    }

    /// How many of them [`Self::commit`] keeps.
    pub(super) fn committable_writes(&self) -> usize {
        self.committable()
            .filter(|(_, entry)| entry.is_write)
            .count()
    }

    /// Appends the state record. The log must be a copy that no etcd has open.
    pub(super) fn commit(&self) -> io::Result<()> {
        let Some((index, last)) = self.committable().last() else {
            return Ok(());
        };
        let mut state = State {
            commit: *index,
            ..self.state
        };
        // etcd writes a new term after its first entries.
        if last.term > state.term {
            (state.term, state.vote) = (last.term, 0);
        }
        let data = state.encode_to_vec();
        let frame = framed(&Record {
            kind: STATE,
            crc: chained(self.crc, &data),
            data,
        });
        let file = File::options().write(true).open(&self.path)?;
        // This zeroes the remains of a torn write.
        let size = file.metadata()?.len();
        file.set_len(self.offset)?;
        file.set_len(size)?;
        file.write_all_at(&frame, self.offset)?;
        file.sync_all()
    }
}

fn in_memory(bytes: u64) -> usize {
    usize::try_from(bytes).expect("khad runs on 64-bit hosts")
}

/// The checksum of earlier data and `data` together.
fn chained(earlier: u32, data: &[u8]) -> u32 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, (!earlier).into());
    digest.update(data);
    u32::try_from(digest.finalize()).expect("the checksum has 32 bits")
}

fn framed(record: &Record) -> Vec<u8> {
    let length = record.encoded_len() as u64;
    let padding = length.next_multiple_of(WORD) - length;
    let flags = if padding == 0 { 0 } else { 0x80 | padding };
    let mut frame = (flags << LENGTH_BITS | length).to_le_bytes().to_vec();
    frame.extend(record.encode_to_vec());
    frame.resize(in_memory(WORD + length + padding), 0);
    frame
}

/// Whether the part of `frame` in some sector was never written. It begins at the offset `start`.
fn has_empty_sector(frame: &[u8], start: u64) -> bool {
    let (first, rest) = frame.split_at(frame.len().min(in_memory(SECTOR - start % SECTOR)));
    let mut parts = rest.chunks(in_memory(SECTOR)).chain([first]);
    parts.any(|part| part.iter().all(|byte| *byte == 0))
}

#[cfg(test)]
mod tests;
