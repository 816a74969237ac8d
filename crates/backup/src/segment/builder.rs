//! Collects a watch stream into segments.

use std::mem;

use super::{Change, Mark, Segment, last_consecutive};
use crate::Result;

/// An upper bound on the encoded size of a change without its key and value.
const CHANGE_OVERHEAD: usize = 32;

/// Buffers changes and marks until the caller cuts a segment. It does no I/O and reads no clock.
#[derive(Debug, Clone)]
pub struct SegmentBuilder {
    cluster_id: String,
    timeline: u64,
    /// The last revision of the previous segment.
    cut_at: i64,
    revision: i64,
    /// The time of a segment without marks.
    previous_ms: i64,
    changes: Vec<Change>,
    marks: Vec<Mark>,
    bytes: usize,
}

impl SegmentBuilder {
    /// A builder whose first segment starts at `after_revision + 1`.
    pub fn new(cluster_id: &str, timeline: u64, after_revision: i64, now_ms: i64) -> Self {
        Self {
            cluster_id: cluster_id.to_owned(),
            timeline,
            cut_at: after_revision,
            revision: after_revision,
            previous_ms: now_ms,
            changes: Vec::new(),
            marks: Vec::new(),
            bytes: 0,
        }
    }

    /// Appends all changes of the next revisions. If they are not consecutive, the builder is left unchanged.
    pub fn push(&mut self, whole_revisions: Vec<Change>) -> Result<()> {
        self.revision = last_consecutive(self.revision, &whole_revisions)?;
        let size = |change: &Change| change.key.len() + change.value.len() + CHANGE_OVERHEAD;
        self.bytes += whole_revisions.iter().map(size).sum::<usize>();
        self.changes.extend(whole_revisions);
        Ok(())
    }

    /// Adds a mark. It is held back until the changes up to its revision have been pushed.
    pub fn mark(&mut self, mark: Mark) {
        self.marks.push(mark);
    }

    /// Continues in another timeline of the same etcd data. The buffered changes become its first ones.
    pub fn set_timeline(&mut self, timeline: u64) {
        self.timeline = timeline;
    }

    /// The last revision pushed.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The approximate size of the buffered changes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether changes were pushed since the last cut.
    pub fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Takes the buffered changes and the marks that they reach; `None` if there are neither.
    pub fn cut(&mut self) -> Option<Segment> {
        let last = self.revision;
        let reached = self.marks.extract_if(.., |mark| mark.revision <= last);
        let marks: Vec<_> = reached.collect();
        if marks.is_empty() && self.changes.is_empty() {
            return None;
        }
        // The minimum and maximum differ from the first and last only if the clock was set back.
        let times = || marks.iter().map(|mark| mark.at_ms);
        let from_ms = times().min().unwrap_or(self.previous_ms);
        let to_ms = times().max().unwrap_or(self.previous_ms);
        self.previous_ms = times().next_back().unwrap_or(self.previous_ms);
        self.bytes = 0;
        Some(Segment {
            cluster_id: self.cluster_id.clone(),
            timeline: self.timeline,
            first: mem::replace(&mut self.cut_at, last) + 1,
            last,
            from_ms,
            to_ms,
            changes: mem::take(&mut self.changes),
            marks,
            ..Segment::default()
        })
    }
}
