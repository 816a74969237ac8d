//! Which objects a retention policy no longer needs.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use chrono::{DateTime, Datelike};
use serde::{Deserialize, Serialize};

use super::Catalog;
use crate::{FullName, SegmentName};

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;

/// How many full backups to keep. A backup is kept if any rule keeps it.
///
/// Each bucket rule keeps the newest backup of that many periods, in UTC. Periods without a backup do not count, so an
/// outage expires nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// The newest backups.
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

impl Catalog {
    /// The paths to delete, in this order: full backups first, then segments from the newest down. An interrupted
    /// prune therefore only shortens ranges. The catalog must come from [`Catalog::read`].
    ///
    /// A kept full backup keeps its segments up to the next full backup.
    pub fn prunable(&self, retention: &Retention, cluster_id: &str) -> Vec<String> {
        let mut fulls: Vec<_> = self.fulls.iter().map(|(full, _)| *full).collect();
        fulls.sort_unstable();
        let Some(newest) = fulls.last() else {
            return Vec::new();
        };
        let timelines = self.timelines();
        let mut kept = retention.select(&fulls);
        kept.insert(*newest);
        kept.extend(self.newest_full(timelines[0]).map(|(full, _)| full));

        let mut chains = Vec::new();
        for &timeline in &timelines {
            let fulls = self.fulls_of(timeline);
            for (index, (full, _)) in fulls.iter().enumerate() {
                if kept.contains(full) {
                    chains.push((*full, fulls.get(index + 1).map(|(next, _)| *next)));
                }
            }
        }
        let highest = fulls.iter().map(|full| full.revision).fold(0, i64::max);
        let needed = |segment: &SegmentName| {
            // The full backup of such a segment may still be uploading.
            let newer = segment.last > highest || segment.to_ms >= newest.created_at_ms;
            newer || chains.iter().any(|chain| belongs(segment, chain))
        };
        let mut segments: Vec<_> = self.segments.iter().filter(|s| !needed(s)).collect();
        segments.sort_unstable_by_key(|segment| Reverse(*segment));

        let expired = fulls.iter().filter(|full| !kept.contains(full));
        expired
            .map(|full| full.path(cluster_id))
            .chain(segments.iter().map(|segment| segment.path(cluster_id)))
            .collect()
    }
}

/// Whether `segment` has changes or marks between a full backup and the next.
fn belongs(segment: &SegmentName, (full, next): &(FullName, Option<FullName>)) -> bool {
    let (until, until_ms) = next.map_or((i64::MAX, i64::MAX), |n| (n.revision, n.created_at_ms));
    segment.timeline == full.timeline
        && (segment.has_changes_in(full.revision_from, until)
            || (segment.to_ms >= full.created_at_ms && segment.from_ms <= until_ms))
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
            let time = DateTime::from_timestamp_millis(ms).unwrap_or_default();
            i64::from(time.year()) * 12 + i64::from(time.month0())
        });
        kept
    }
}
