//! Object names. A name states what its object covers, so a listing is the only index.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use serde::{Deserialize, Serialize};

use crate::{Description, Entry};

pub(crate) const FULL_DIRECTORY: &str = "full";
pub(crate) const SEGMENT_DIRECTORY: &str = "segments";
pub(crate) const LINEAGE_DIRECTORY: &str = "lineage";
const TIME_FORMAT: &str = "%Y%m%dT%H%M%S%.3fZ";

/// Why a full backup was taken. It is encoded in the last two digits of the millisecond timestamp, because every released version must
/// be able to list and prune the backup, and they accept no other name format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FullKind {
    /// An upgrade is about to begin, or the keys or the Kubernetes version changed.
    Milestone = 96,
    /// Only the join tokens, the nodes or the administrators changed.
    Tokens = 97,
    /// Files, manifests or the spec changed, or a target needed a new start.
    Triggered = 98,
    /// The schedule or an operator asked for it. Retention counts these.
    Counted = 99,
}

impl FullKind {
    /// The kind that a backup's time marks.
    pub fn of(created_at_ms: i64) -> Option<Self> {
        let mut kinds = [
            Self::Milestone,
            Self::Tokens,
            Self::Triggered,
            Self::Counted,
        ]
        .into_iter();
        kinds.find(|kind| kind.stamp(created_at_ms) == created_at_ms)
    }

    /// The first time from `now_ms` on that marks a backup of this kind.
    pub fn stamp(self, now_ms: i64) -> i64 {
        now_ms + (self as i64 - now_ms).rem_euclid(100)
    }
}

/// The name of a full backup. Names sort by time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FullName {
    /// When the snapshot was taken, in milliseconds since the Unix epoch.
    pub created_at_ms: i64,
    /// See [`crate::timeline`].
    pub timeline: u64,
    /// The snapshot's revision is at least this.
    pub revision_from: i64,
    /// The snapshot's revision is at most this.
    pub revision: i64,
}

impl FullName {
    /// The name of the archive with this description.
    pub fn of(description: &Description) -> Self {
        Self {
            created_at_ms: description.created_at_ms,
            timeline: description.timeline,
            revision_from: description.revision_from,
            revision: description.revision,
        }
    }

    /// `None` for most backups of 0.2.0, which retention counts too.
    pub fn kind(&self) -> Option<FullKind> {
        FullKind::of(self.created_at_ms)
    }

    /// The object's path on a target.
    pub fn path(&self, cluster_id: &str) -> String {
        format!("{cluster_id}/{FULL_DIRECTORY}/{}", self.file_name())
    }

    /// The last component of the path.
    pub fn file_name(&self) -> String {
        let time = Timestamp::from_millisecond(self.created_at_ms).unwrap_or_default();
        format!(
            "{}-{:016x}-{}-{}.tar.zst.age",
            time.strftime(TIME_FORMAT),
            self.timeline,
            self.revision_from,
            self.revision
        )
    }

    /// Accepts only what [`Self::file_name`] returns.
    pub fn parse(file_name: &str) -> Option<Self> {
        let mut parts = file_name.strip_suffix(".tar.zst.age")?.split('-');
        let time = DateTime::strptime(TIME_FORMAT, parts.next()?).ok()?;
        let name = Self {
            created_at_ms: Offset::UTC.to_timestamp(time).ok()?.as_millisecond(),
            timeline: u64::from_str_radix(parts.next()?, 16).ok()?,
            revision_from: number(parts.next()?)?,
            revision: number(parts.next()?)?,
        };
        (name.revision_from <= name.revision && name.file_name() == file_name).then_some(name)
    }
}

/// The name of a segment. Names sort by timeline, then by last revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SegmentName {
    /// See [`crate::timeline`].
    pub timeline: u64,
    /// The last revision; `first - 1` if the segment has only marks.
    pub last: i64,
    /// The first revision.
    pub first: i64,
    /// The time of the first mark.
    pub from_ms: i64,
    /// The time of the last mark.
    pub to_ms: i64,
}

impl SegmentName {
    /// The object's path on a target.
    pub fn path(&self, cluster_id: &str) -> String {
        format!("{cluster_id}/{SEGMENT_DIRECTORY}/{}", self.file_name())
    }

    /// The last component of the path.
    pub fn file_name(&self) -> String {
        let prefix = Self::prefix(self.timeline, self.last);
        format!(
            "{prefix}-{}-{}-{}.age",
            self.first, self.from_ms, self.to_ms
        )
    }

    /// Accepts only what [`Self::file_name`] returns.
    pub fn parse(file_name: &str) -> Option<Self> {
        let mut parts = file_name.strip_suffix(".age")?.split('-');
        let name = Self {
            timeline: u64::from_str_radix(parts.next()?, 16).ok()?,
            last: number(parts.next()?)?,
            first: number(parts.next()?)?,
            from_ms: number(parts.next()?)?,
            to_ms: number(parts.next()?)?,
        };
        (name.is_valid() && name.file_name() == file_name).then_some(name)
    }

    /// Sorts directly before the names of the segments that end at `last`.
    pub(crate) fn prefix(timeline: u64, last: i64) -> String {
        format!("{timeline:016x}-{last:019}")
    }

    /// Orders segments by revision, also across timelines.
    pub(crate) fn order(&self) -> (i64, i64, i64, i64, u64) {
        (
            self.last,
            self.first,
            self.from_ms,
            self.to_ms,
            self.timeline,
        )
    }

    pub(crate) fn is_valid(&self) -> bool {
        (0..i64::MAX).contains(&self.last)
            && (1..=self.last + 1).contains(&self.first)
            && (0..=self.to_ms).contains(&self.from_ms)
    }

    /// Whether the segment has a revision in `after + 1..=until`.
    pub(crate) fn has_changes_in(&self, after: i64, until: i64) -> bool {
        self.first.max(after.saturating_add(1)) <= self.last.min(until)
    }
}

/// Whether `path` is exactly the path of a full backup, a segment or an entry of the lineage.
pub fn is_object_path(path: &str) -> bool {
    let Some((directory, name)) = path.rsplit_once('/') else {
        return false;
    };
    match split_directory(directory) {
        Some((_, FULL_DIRECTORY)) => FullName::parse(name).is_some(),
        Some((_, LINEAGE_DIRECTORY)) => Entry::parse(name).is_some(),
        Some(_) => SegmentName::parse(name).is_some(),
        None => false,
    }
}

/// Splits `CLUSTER_ID/full`, `CLUSTER_ID/segments` or `CLUSTER_ID/lineage`.
pub(crate) fn split_directory(directory: &str) -> Option<(&str, &str)> {
    directory
        .split_once('/')
        .filter(|(id, kind)| is_cluster_id(id) && is_kind(kind))
}

/// Whether `name` is one of the subdirectories of a cluster.
pub(crate) fn is_kind(name: &str) -> bool {
    [FULL_DIRECTORY, SEGMENT_DIRECTORY, LINEAGE_DIRECTORY].contains(&name)
}

pub(crate) fn is_cluster_id(id: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    (1..=128).contains(&id.len()) && id.bytes().all(allowed)
}

/// Leaves room to add 1.
fn number(text: &str) -> Option<i64> {
    text.parse().ok().filter(|&number| number < i64::MAX)
}
