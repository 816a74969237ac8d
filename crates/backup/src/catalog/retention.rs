//! Decides which objects the retention policy no longer needs.
//!
//! The policy counts scheduled and requested full backups. Those that a change has triggered, and the milestones taken for an upgrade
//! or a key rotation, expire with the counted backup before them.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use jiff::Timestamp;
use jiff::tz::Offset;
use serde::{Deserialize, Serialize};

use super::Catalog;
use super::series::Series;
use crate::{Ancestry, FullKind, FullName, SegmentName};

pub(super) const HOUR_MS: i64 = 3_600_000;
pub(super) const DAY_MS: i64 = 24 * HOUR_MS;
/// Each counted backup keeps this many milestones per [`Retention::count`]. The default covers an upgrade and a rotation of all keys.
const MILESTONES_PER_COUNT: usize = 3;

/// How many scheduled and requested backups to keep. A backup is kept if any rule keeps it.
///
/// Each bucket rule keeps the newest backup of that many periods, in UTC. Periods without a backup do not count, so an
/// outage expires nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// The newest backups. It also limits the triggered backups that stay with each.
    pub count: u32,
    /// One per hour.
    pub hourly: u32,
    /// One per day.
    pub daily: u32,
    /// One per week, which starts on Monday.
    pub weekly: u32,
    /// One per calendar month.
    pub monthly: u32,
}

/// A full backup, and its position in a series of timelines that continue one another.
struct Link<'a> {
    full: FullName,
    series: &'a Series,
    /// The next full backup of the series.
    next: Option<FullName>,
    /// Whether no segments lead up to it from an earlier full backup.
    begins_range: bool,
    has_segments: bool,
}

impl Catalog {
    /// The paths to delete, in this order: full backups first, then segments from the newest down. An interrupted
    /// prune therefore only shortens ranges. The catalog must come from [`Catalog::read`].
    ///
    /// Only the history of the cluster with this `ancestry` is pruned. A counted backup keeps everything up to the next
    /// counted one restorable.
    pub fn prunable(
        &self,
        retention: &Retention,
        cluster_id: &str,
        ancestry: &Ancestry,
    ) -> Vec<String> {
        let own = self.exclusively_own(ancestry);
        let series = own.series();
        let (links, mut bases): (Vec<_>, Vec<_>) =
            own.links(&series).into_iter().partition(Link::is_own);
        // Former hosts that return after a recovery in place must leave the recovered cluster its base too.
        let (all, timelines) = (self.known_to(ancestry), own.timelines());
        let mut successors = all.series();
        successors.retain(|other| {
            !other.inherited.is_empty() && !timelines.iter().any(|id| other.owns(*id))
        });
        bases.extend(all.links(&successors).into_iter().filter(|l| !l.is_own()));
        let times = links.iter().map(|link| link.full);
        let (Some(last), Some(newest)) = (links.last(), times.max()) else {
            return Vec::new();
        };
        let groups = links.chunk_by(|_, next| is_triggered(&next.full));
        let mut counted: Vec<_> = groups.clone().map(|group| group[0].full).collect();
        counted.sort_unstable();
        let selected = retention.select(&counted);
        let mut kept = BTreeSet::from([last.full, newest]);
        let mut chains: Vec<_> = links.iter().filter(|l| kept.contains(&l.full)).collect();
        for group in groups.filter(|group| selected.contains(&group[0].full)) {
            kept.extend(worth_keeping(group, retention.count as usize));
            chains.extend(group);
        }
        // After a recovery in place, the first range begins with a full backup of the earlier series.
        for range in bases.chunk_by(|_, next| !next.begins_range) {
            let base = &range[range.len() - 1];
            if base.next.is_none() {
                kept.insert(base.full);
            }
            chains.extend(range.iter().skip_while(|link| !kept.contains(&link.full)));
        }

        let mut possible_copy_timelines = own.twins(&ancestry.timelines);
        possible_copy_timelines.retain(|id| own.records().all(|r| r.timeline != *id));
        let highest = links.iter().map(|l| l.full.revision).fold(0, i64::max);
        let needed = |segment: &SegmentName| {
            // The full backup of such a segment may still be uploading.
            let newer = segment.last > highest || segment.to_ms >= newest.created_at_ms;
            newer
                || possible_copy_timelines.contains(&segment.timeline)
                || chains.iter().any(|link| link.is_followed_by(segment))
        };
        let mut segments: Vec<_> = own.segments.iter().filter(|s| !needed(s)).collect();
        segments.sort_unstable_by_key(|segment| Reverse(segment.order()));

        let expired = links.iter().filter(|link| !kept.contains(&link.full));
        expired
            .filter(|link| !possible_copy_timelines.contains(&link.full.timeline))
            .map(|link| link.full.path(cluster_id))
            .chain(segments.iter().map(|segment| segment.path(cluster_id)))
            .collect()
    }

    /// Every full backup, oldest first. One that a later series inherits is repeated there.
    fn links<'a>(&self, all: &'a [Series]) -> Vec<Link<'a>> {
        let mut links: Vec<Link> = Vec::new();
        for series in all {
            let start = links.len();
            for span in self.spans(series) {
                for (index, &(full, _)) in span.fulls.iter().enumerate() {
                    if let Some(previous) = links[start..].last_mut() {
                        previous.next = Some(full);
                    }
                    links.push(Link {
                        full,
                        series,
                        next: None,
                        begins_range: index == 0,
                        has_segments: span.run.is_some(),
                    });
                }
            }
        }
        links
    }
}

impl Link<'_> {
    fn is_own(&self) -> bool {
        self.series.owns(self.full.timeline)
    }

    /// Whether `segment` has changes or marks between this full backup and the next.
    fn is_followed_by(&self, segment: &SegmentName) -> bool {
        let end = self.next.map(|next| (next.revision, next.created_at_ms));
        let (until, until_ms) = end.unwrap_or((i64::MAX, i64::MAX));
        self.series.holds(segment.timeline, segment.last)
            && (segment.has_changes_in(self.full.revision_from, until)
                || (segment.to_ms >= self.full.created_at_ms && segment.from_ms <= until_ms))
    }
}

fn is_triggered(full: &FullName) -> bool {
    full.kind().is_some_and(|kind| kind != FullKind::Counted)
}

/// A counted backup, and those of its triggered backups that segments cannot replace: each one that continuous backup resumes
/// from, the newest milestones, and the `limit` newest that hold other settings or are a restorable point of their own.
fn worth_keeping(group: &[Link], limit: usize) -> impl Iterator<Item = FullName> {
    let (resumed, others): (Vec<_>, Vec<_>) = group[1..]
        .iter()
        .partition(|link| link.begins_range && link.has_segments);
    let (milestones, others): (Vec<_>, Vec<_>) = others
        .into_iter()
        .partition(|link| link.full.kind() == Some(FullKind::Milestone));
    let milestones = milestones
        .into_iter()
        .rev()
        .take(MILESTONES_PER_COUNT * limit.max(1));
    let useful = others
        .into_iter()
        .filter(|link| link.begins_range || link.full.kind() == Some(FullKind::Triggered));
    let triggered = useful.rev().take(limit).chain(milestones).chain(resumed);
    triggered.chain(&group[..1]).map(|link| link.full)
}

impl Retention {
    /// `fulls` is sorted oldest first.
    fn select(&self, fulls: &[FullName]) -> BTreeSet<FullName> {
        let newest = fulls.iter().rev().take(self.count as usize);
        let mut kept: BTreeSet<_> = newest.copied().collect();
        let mut keep = |periods: u32, period: fn(i64) -> i64| {
            let buckets = fulls.chunk_by(|a, b| period(a.created_at_ms) == period(b.created_at_ms));
            kept.extend(buckets.rev().take(periods as usize).filter_map(<[_]>::last));
        };
        keep(self.hourly, |ms| ms.div_euclid(HOUR_MS));
        keep(self.daily, |ms| ms.div_euclid(DAY_MS));
        // The Unix epoch was a Thursday.
        keep(self.weekly, |ms| (ms.div_euclid(DAY_MS) + 3).div_euclid(7));
        keep(self.monthly, |ms| {
            let time = Offset::UTC.to_datetime(Timestamp::from_millisecond(ms).unwrap_or_default());
            i64::from(time.year()) * 12 + i64::from(time.month())
        });
        kept
    }
}
