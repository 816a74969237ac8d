//! The times and revisions that can be restored, and the gaps between them.

use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::Catalog;
use super::series::Series;
use crate::FullName;

/// Changes reach a working target within this time.
const SHIPPING_MS: i64 = 60_000;

/// An interval in which every revision can be restored. All bounds are inclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    /// The timeline in which it begins.
    pub timeline: u64,
    /// The earliest restorable time.
    pub from_ms: i64,
    /// The latest restorable time.
    pub to_ms: i64,
    /// The lowest restorable revision.
    pub from_revision: i64,
    /// The highest restorable revision.
    pub to_revision: i64,
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (from, to) = (time(self.from_ms), time(self.to_ms));
        let (first, last) = (self.from_revision, self.to_revision);
        if (&from, first) == (&to, last) {
            write!(f, "{from} (revision {first})")
        } else {
            write!(f, "{from} to {to} (revisions {first} to {last})")
        }
    }
}

/// An interval after a [`Range`] that cannot be restored because segments are missing or were pruned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The timeline of the preceding range.
    pub timeline: u64,
    /// The end of the preceding range.
    pub from_ms: i64,
    /// The start of the next range, or the end of the last segment.
    pub to_ms: i64,
    /// The lowest revision that cannot be restored.
    pub from_revision: i64,
    /// The highest revision that cannot be restored.
    pub to_revision: i64,
}

/// A maximal sequence of segments without a hole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) first: i64,
    pub(super) last: i64,
    to_ms: i64,
}

impl Run {
    /// Whether replay can start from `full`.
    pub(super) fn continues(&self, full: &FullName) -> bool {
        (self.first - 1..=self.last).contains(&full.revision_from)
    }
}

/// A range, what it consists of, and the gap that follows it.
pub(super) struct Span {
    pub(super) range: Range,
    /// Oldest first, and never empty.
    pub(super) fulls: Vec<(FullName, u64)>,
    pub(super) run: Option<Run>,
    pub(super) gap: Option<Gap>,
    /// Whether it ends before a recovery in place, so that an earlier series has the same range.
    pub(super) is_inherited: bool,
}

impl Catalog {
    /// What can be restored, oldest first. A full backup without segments is a range of one point.
    pub fn ranges(&self) -> Vec<Range> {
        let own = self.all_spans().filter(|span| !span.is_inherited);
        own.map(|span| span.range).collect()
    }

    /// The holes in continuous backup, oldest first. The time between full backups without segments is not a gap.
    pub fn gaps(&self) -> Vec<Gap> {
        self.all_spans().filter_map(|span| span.gap).collect()
    }

    fn all_spans(&self) -> impl Iterator<Item = Span> {
        let series = self.series().into_iter();
        series.flat_map(|series| self.spans(&series))
    }

    pub(super) fn runs(&self, series: &Series) -> Vec<Run> {
        let segments = self.segments.iter();
        let mut segments: Vec<_> = segments
            .filter(|s| series.holds(s.timeline, s.last))
            .collect();
        segments.sort_unstable_by_key(|segment| segment.first);
        let mut runs: Vec<Run> = Vec::new();
        for segment in segments {
            match runs.last_mut() {
                Some(run) if segment.first - 1 <= run.last => {
                    run.last = run.last.max(segment.last);
                    run.to_ms = run.to_ms.max(segment.to_ms);
                }
                _ => runs.push(Run {
                    first: segment.first,
                    last: segment.last,
                    to_ms: segment.to_ms,
                }),
            }
        }
        runs
    }

    /// The spans of one series, oldest first.
    pub(super) fn spans(&self, series: &Series) -> Vec<Span> {
        let runs = self.runs(series);
        let mut spans: Vec<Span> = Vec::new();
        for (full, size) in self.fulls_of(series) {
            // A replay that stops before `full.revision` could roll back some keys of the snapshot and not others.
            let usable = |run: &Run| run.continues(&full) && run.last >= full.revision;
            let run = runs.iter().copied().find(usable);
            let at_ms = full.created_at_ms;
            match spans.last_mut() {
                Some(span) if run.is_some() && span.run == run => {
                    span.range.from_ms = span.range.from_ms.min(at_ms);
                    span.range.to_ms = span.range.to_ms.max(at_ms);
                    span.fulls.push((full, size));
                }
                _ => spans.push(Span {
                    range: Range {
                        timeline: full.timeline,
                        from_ms: at_ms,
                        to_ms: run.map_or(at_ms, |run| run.to_ms.max(at_ms)),
                        from_revision: full.revision,
                        to_revision: run.map_or(full.revision, |run| run.last),
                    },
                    fulls: vec![(full, size)],
                    run,
                    gap: None,
                    is_inherited: false,
                }),
            }
        }
        for index in 0..spans.len() {
            spans[index].gap = gap_after(&spans[index], spans.get(index + 1), &runs);
        }
        if !series.inherited.is_empty() {
            self.begin_at_fork(series, &mut spans);
        }
        spans
    }

    /// Limits the ranges and gaps to the series' own objects. The time before those belongs to the earlier series, even where that
    /// holds discarded data.
    fn begin_at_fork(&self, series: &Series, spans: &mut Vec<Span>) {
        for span in spans.iter_mut() {
            let range = &mut span.range;
            let revisions = range.from_revision..=range.to_revision;
            let own = self.filtered(|id, last| series.owns(id) && revisions.contains(&last));
            let Some(times) = own.times() else {
                span.is_inherited = true;
                continue;
            };
            if !series.owns(range.timeline) {
                let starts = own.segments.iter().map(|s| (s.first - 1, s.timeline));
                let fulls = own.fulls.iter().map(|(f, _)| (f.revision, f.timeline));
                let (first, timeline) = starts.chain(fulls).min().unwrap_or_default();
                (range.from_ms, range.to_ms) = times;
                (range.from_revision, range.timeline) = (first.max(range.from_revision), timeline);
            }
        }
        let inherited = spans.iter().take_while(|span| span.is_inherited).count();
        spans.drain(..inherited.saturating_sub(1));
        let began_ms = self.began_ms(series);
        if let Some(gap) = spans.first_mut().and_then(|span| span.gap.as_mut()) {
            (gap.from_ms, gap.to_ms) = (gap.from_ms.max(began_ms), gap.to_ms.max(began_ms));
        }
    }

    /// The time of the series' first own object.
    pub(super) fn began_ms(&self, series: &Series) -> i64 {
        let own = self.filtered(|timeline, _| series.owns(timeline));
        own.times().map_or(i64::MAX, |(from_ms, _)| from_ms)
    }
}

fn gap_after(span: &Span, next: Option<&Span>, runs: &[Run]) -> Option<Gap> {
    let end = span.range.to_revision;
    let mut later = runs.iter().filter(|run| run.last > end);
    let (to_revision, to_ms) = if let Some(next) = next {
        let start = next.fulls[0].0.revision_from;
        let continuous = span.run.is_some() || later.any(|run| run.first <= start);
        // Segments that reach the next snapshot's lower bound are lagging, not missing.
        if !continuous || (start <= end && next.run.is_none()) {
            return None;
        }
        // Nor are they missing if the last snapshot was taken before the changes up to it were due to be shipped.
        let is_last = runs.iter().all(|run| run.last <= end) && next.run.is_none();
        if is_last && next.range.from_ms - span.range.to_ms <= SHIPPING_MS {
            return None;
        }
        (next.range.from_revision - 1, next.range.from_ms)
    } else {
        later.next_back().map(|run| (run.last, run.to_ms))?
    };
    (to_revision > end).then_some(Gap {
        timeline: span.range.timeline,
        from_ms: span.range.to_ms,
        to_ms: to_ms.max(span.range.to_ms),
        from_revision: end + 1,
        to_revision,
    })
}

/// RFC 3339 in UTC.
pub(super) fn time(at_ms: i64) -> String {
    let digits = if at_ms % 1000 == 0 { 0 } else { 3 };
    Timestamp::from_millisecond(at_ms)
        .map_or_else(|_| format!("{at_ms} ms"), |time| format!("{time:.digits$}"))
}
