//! The lineage: recorded facts about how a cluster's timelines relate to each other.
//!
//! ```text
//! writer A   branch 1 (start)     timelines a, b, c      a key change begins a timeline
//!            branch 2 (restore)   timeline d             a restore begins a branch
//! writer B   branch 3 (recovery)  timelines e, f         a recovery, or a restore on a clean host, also begins a writer
//! ```
//!
//! All timelines of a branch describe the same etcd data. All branches of a writer come from one Raft log, so their order is certain.
//! A former writer may still be running, which a [`Takeover`] reveals.

mod advance;
mod store;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::names::LINEAGE_DIRECTORY;
use crate::{Ancestor, Error, Result, Signer, keys};

pub use advance::{Lineage, Origin, timeline};
pub use store::{Checked, publish};

const MAGIC: &str = "khactl-lineage 1";

/// Why a branch began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The cluster has no earlier record.
    Start,
    /// A restore on the running cluster.
    Restore,
    /// A restore on a clean host.
    CleanRestore,
    /// A recovery that raised etcd's revision, or one whose details are not known.
    Recovery,
    /// A recovery that kept the survivor's revision, so that later revisions are used twice.
    RecoveryInPlace,
    /// The journal does not show what has happened since the last record.
    Unknown,
}

impl Cause {
    const NAMES: [(Self, &str, &str); 6] = [
        (Self::Start, "start", "start"),
        (Self::Restore, "restore", "restore"),
        (
            Self::CleanRestore,
            "clean_restore",
            "restore on a clean host",
        ),
        (Self::Recovery, "recovery", "recovery"),
        (
            Self::RecoveryInPlace,
            "recovery_in_place",
            "recovery in place",
        ),
        (Self::Unknown, "unknown", "unknown"),
    ];

    fn name(self) -> &'static str {
        Self::NAMES[self as usize].1
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::NAMES[*self as usize].2)
    }
}

/// One sequence of etcd revisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Branch {
    /// Its position among the cluster's branches, from 1 and across writers.
    pub sequence: u32,
    pub writer: u64,
    /// The writer that `writer` replaced; 0 if there is none.
    pub former_writer: u64,
    pub cause: Cause,
    /// The timeline that its data comes from; 0 if that is not known.
    pub parent: u64,
    /// It has the parent's data up to this revision; 0 if that is not known.
    pub fork_revision: i64,
}

impl Branch {
    /// What identifies it. Two hosts can know different details of the same fork.
    pub(crate) fn id(&self) -> (u32, u64) {
        (self.sequence, self.writer)
    }

    /// The branch whose revisions it continues after [`Self::fork_revision`]. After any other fork, they jump.
    pub(crate) fn continues(&self) -> Option<(u32, u64)> {
        (self.cause == Cause::RecoveryInPlace && self.fork_revision > 0)
            .then(|| (self.sequence.saturating_sub(1), self.former_writer))
    }
}

/// The branch that a timeline belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Record {
    pub timeline: u64,
    pub branch: Branch,
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { timeline, branch } = self;
        write!(
            f,
            "{timeline:016x}-{}-{:016x}-{:016x}-{}-{:016x}-{}",
            branch.sequence,
            branch.writer,
            branch.former_writer,
            branch.cause.name(),
            branch.parent,
            branch.fork_revision
        )
    }
}

impl Record {
    /// Accepts only what [`fmt::Display`] writes.
    pub fn parse(text: &str) -> Option<Self> {
        let parts: Vec<_> = text.split('-').collect();
        let [timeline, sequence, writer, former, cause, parent, fork] = parts[..] else {
            return None;
        };
        let record = Self {
            timeline: id(timeline)?,
            branch: Branch {
                sequence: sequence.parse().ok()?,
                writer: id(writer)?,
                former_writer: id(former)?,
                cause: Cause::NAMES.iter().find(|row| row.1 == cause)?.0,
                parent: id(parent)?,
                fork_revision: fork.parse().ok()?,
            },
        };
        (record.to_string() == text).then_some(record)
    }

    /// The records that an archive, a segment or the cluster state repeats, without those of a newer format.
    pub fn parse_all(text: &str) -> Vec<Self> {
        text.split(' ').filter_map(Self::parse).collect()
    }

    fn join<'a>(records: impl Iterator<Item = &'a Self>) -> String {
        records.map(Self::to_string).collect::<Vec<_>>().join(" ")
    }
}

/// How far the former writer had come on one target before `writer` first wrote there. Any object beyond that shows that both ran
/// at the same time, whatever their clocks say.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Takeover {
    pub writer: u64,
    /// The former writer's newest branch, and the highest revision of that.
    pub end: (u32, i64),
}

/// A file in a target's `lineage` directory. Its name holds all of it, and its content is the signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Entry {
    Takeover(Takeover),
    Record(Record),
}

impl Entry {
    /// The file's path on a target.
    pub fn path(&self, cluster_id: &str) -> String {
        format!("{cluster_id}/{LINEAGE_DIRECTORY}/{}", self.file_name())
    }

    fn file_name(&self) -> String {
        match self {
            Self::Record(record) => format!("{record}.timeline"),
            Self::Takeover(Takeover { writer, end }) => {
                format!("{writer:016x}-{}-{}.takeover", end.0, end.1)
            }
        }
    }

    /// Accepts only the last component of [`Self::path`].
    pub fn parse(file_name: &str) -> Option<Self> {
        if let Some(record) = file_name.strip_suffix(".timeline") {
            return Record::parse(record).map(Self::Record);
        }
        let mut parts = file_name.strip_suffix(".takeover")?.split('-');
        let entry = Self::Takeover(Takeover {
            writer: id(parts.next()?)?,
            end: (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?),
        });
        (entry.file_name() == file_name).then_some(entry)
    }

    /// The file's content.
    pub fn sign(&self, cluster_id: &str, signer: &Signer) -> String {
        let message = self.message(cluster_id);
        let signature = hex::encode(signer.sign(message.as_bytes()));
        let public_key = hex::encode(signer.public_key());
        format!("{message}{public_key}\n{signature}\n")
    }

    /// Checks that `content` is a signature of this entry, and returns the signer's fingerprint.
    fn verify(&self, cluster_id: &str, content: &[u8]) -> Result<String> {
        let (object, message) = (self.path(cluster_id), self.message(cluster_id));
        let rest = content.strip_prefix(message.as_bytes()).unwrap_or_default();
        let mut lines = rest.split(|byte| *byte == b'\n').map(hex::decode);
        let (Some(Ok(public_key)), Some(Ok(signature))) = (lines.next(), lines.next()) else {
            return Err(Error::altered(
                &object,
                "its content does not match its name",
            ));
        };
        keys::verify(&object, &public_key, message.as_bytes(), &signature, None)
    }

    fn message(&self, cluster_id: &str) -> String {
        format!("{MAGIC}\n{}\n", self.path(cluster_id))
    }
}

/// What a running cluster knows of its past. Each list is oldest first, and ends with the current timeline.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ancestry {
    pub records: Vec<Record>,
    /// The list that 0.3.0 keeps too, which also has timelines without a record.
    pub timelines: Vec<Ancestor>,
}

impl Ancestry {
    /// Whether nothing is known.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty() && self.timelines.is_empty()
    }
}

fn id(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}
