//! Infers how a target's timelines relate to each other from the times and revisions in their object names.

use std::collections::BTreeMap;

use super::Ancestor;
use crate::{Catalog, FullName};

/// How far the times of consecutive timelines may overlap, because hosts' clocks differ.
const OVERLAP_MS: i64 = 10_000;
/// More than etcd can write. A restore raises the revision to the clock in microseconds, which is ten times as fast.
const REVISIONS_PER_MS: i64 = 100;
/// Half of the least amount by which a restore raises the revision.
const REVISIONS_SKIPPED_MAX: i64 = 500_000_000;

/// Inclusive bounds of times and revisions.
#[derive(Debug, Clone, Copy)]
pub(super) struct Extent {
    pub(super) from_ms: i64,
    pub(super) to_ms: i64,
    pub(super) first: i64,
    pub(super) last: i64,
}

impl Extent {
    fn join(self, other: Self) -> Self {
        Self {
            from_ms: self.from_ms.min(other.from_ms),
            to_ms: self.to_ms.max(other.to_ms),
            first: self.first.min(other.first),
            last: self.last.max(other.last),
        }
    }

    /// Whether nothing was written after `at_ms`.
    pub(super) fn ends_by(self, at_ms: i64) -> bool {
        self.to_ms <= at_ms.saturating_add(OVERLAP_MS)
    }

    /// Whether the same etcd data could have been at `revision` at `at_ms`, without a restore in between.
    pub(super) fn can_reach(self, revision: i64, at_ms: i64) -> bool {
        let writes = |ms: i64| {
            let elapsed_ms = ms.max(0).saturating_add(OVERLAP_MS);
            let most = elapsed_ms.saturating_mul(REVISIONS_PER_MS);
            most.min(REVISIONS_SKIPPED_MAX)
        };
        let ahead = writes(at_ms.saturating_sub(self.to_ms));
        (self.first - writes(0)..=self.last.saturating_add(ahead)).contains(&revision)
    }
}

#[derive(Debug, Clone, Copy)]
struct Timeline {
    id: u64,
    /// The earliest time at which it is known to have been current. A segment has the timeline of its end, so the first one can
    /// start during earlier timelines.
    began_ms: i64,
    all: Extent,
    segments: Option<Extent>,
    oldest_full: Option<FullName>,
}

impl Timeline {
    /// Whether it is unrecorded, and began with a restore whose revision the next recorded timeline seems to continue. Either a
    /// copy was restored to the same revision as the cluster, or 0.2.0 restored the cluster and a key was then rotated.
    fn is_twin(&self, ancestors: &[Ancestor]) -> bool {
        let mut pairs = ancestors.iter().zip(ancestors.iter().skip(1));
        ancestors.iter().all(|known| known.timeline != self.id)
            && pairs.any(|(before, after)| {
                (before.from_ms..=after.from_ms.saturating_add(OVERLAP_MS))
                    .contains(&self.all.from_ms)
                    && self.all.first.saturating_sub(before.revision) > REVISIONS_SKIPPED_MAX
                    && self.all.can_reach(after.revision, after.from_ms)
            })
    }

    /// Whether it ended before it had a segment, at about the time `other` began. A full backup reads its keys before its time, so
    /// it can be dated shortly after the start of the next timeline.
    fn was_replaced_by(&self, other: &Self) -> bool {
        self.segments.is_none()
            && other.segments.is_some()
            && self.all.ends_by(other.began_ms)
            && self.all.to_ms < other.all.to_ms
    }

    /// Whether its segments can be applied on top of a full backup of `earlier`. Those that 0.2.0 wrote cannot, because they
    /// lack a [`crate::Context`]. Revisions that both have may differ, after a recovery.
    fn extends(&self, earlier: &Self) -> bool {
        let shipped = self.segments.zip(earlier.segments);
        self.oldest_full.is_none_or(|full| full.kind().is_some())
            && self.all.last >= earlier.all.first
            && shipped.is_none_or(|(own, earlier)| own.first > earlier.last)
            && !self.is_behind(earlier)
    }

    /// Whether a full backup taken after the end of `earlier` has a lower revision, as after a recovery from a lagging member.
    fn is_behind(&self, earlier: &Self) -> bool {
        self.oldest_full.is_some_and(|full| {
            full.created_at_ms > earlier.all.to_ms.saturating_add(OVERLAP_MS)
                && full.revision < earlier.all.last
        })
    }
}

/// Consecutive timelines of the same etcd data. A new key begins a timeline, and a restore begins a branch.
#[derive(Debug)]
pub(super) struct Branch {
    pub(super) extent: Extent,
    /// Whether the record shows that another cluster began it.
    pub(super) is_copy: bool,
    /// Oldest first, and never empty.
    timelines: Vec<Timeline>,
}

impl Branch {
    pub(super) fn timelines(&self) -> impl DoubleEndedIterator<Item = u64> {
        self.timelines.iter().map(|timeline| timeline.id)
    }

    pub(super) fn contains(&self, timeline: u64) -> bool {
        self.timelines().any(|id| id == timeline)
    }

    /// A timeline must extend all earlier ones of its series, because the one before it may have no segments to compare with.
    fn series(&self) -> Vec<Series> {
        let mut all: Vec<Vec<&Timeline>> = Vec::new();
        for next in &self.timelines {
            match all.last_mut() {
                Some(series) if series.iter().all(|one| next.extends(one)) => series.push(next),
                _ => all.push(vec![next]),
            }
        }
        all.iter()
            .map(|series| series.iter().map(|timeline| timeline.id).collect())
            .collect()
    }
}

/// The timelines across which a restorable range can extend.
type Series = Vec<u64>;

impl Catalog {
    /// Oldest first. Revisions decide, because each restore raises the revision above all earlier ones.
    /// No timeline of `ancestors` continues the branch of a copy.
    pub(super) fn inferred_branches(&self, ancestors: &[Ancestor]) -> Vec<Branch> {
        let mut branches: Vec<Branch> = Vec::new();
        for timeline in self.inferred_timelines() {
            let Extent { from_ms, first, .. } = timeline.all;
            let is_recorded = ancestors.iter().any(|known| known.timeline == timeline.id);
            let continued = branches.iter_mut().rfind(|branch| {
                !(is_recorded && branch.is_copy)
                    && branch.extent.ends_by(timeline.began_ms)
                    && branch.extent.can_reach(first, from_ms)
            });
            match continued {
                Some(branch) => {
                    branch.extent = branch.extent.join(timeline.all);
                    branch.timelines.push(timeline);
                }
                None => branches.push(Branch {
                    extent: timeline.all,
                    is_copy: timeline.is_twin(ancestors)
                        && self.was_recorded_by_writer(timeline.id),
                    timelines: vec![timeline],
                }),
            }
        }
        branches.sort_by_key(|branch| branch.extent.first);
        branches
    }

    /// An agent that marks the kind of a full backup records the timeline first. 0.2.0 does neither.
    fn was_recorded_by_writer(&self, timeline: u64) -> bool {
        let mut fulls = self
            .fulls
            .iter()
            .filter(|(full, _)| full.timeline == timeline)
            .peekable();
        fulls.peek().is_some() && fulls.all(|(full, _)| full.kind().is_some())
    }

    /// The timelines that begin a branch and may be a copy's: see [`Timeline::is_twin`].
    pub(in crate::catalog) fn twins(&self, ancestors: &[Ancestor]) -> Vec<u64> {
        let firsts = self
            .inferred_branches(ancestors)
            .into_iter()
            .map(|branch| branch.timelines[0]);
        firsts
            .filter(|first| first.is_twin(ancestors))
            .map(|first| first.id)
            .collect()
    }

    /// The series of each branch, oldest first.
    pub(in crate::catalog) fn inferred_series(&self) -> Vec<Vec<Series>> {
        self.inferred_branches(&[])
            .iter()
            .map(Branch::series)
            .collect()
    }

    /// In the order in which they began.
    fn inferred_timelines(&self) -> Vec<Timeline> {
        let mut found = BTreeMap::<u64, Timeline>::new();
        let fulls = self.fulls.iter().map(|&(full, _)| {
            let extent = Extent {
                from_ms: full.created_at_ms,
                to_ms: full.created_at_ms,
                first: full.revision_from,
                last: full.revision,
            };
            (full.timeline, extent, Some(full))
        });
        let segments = self.segments.iter().map(|segment| {
            let extent = Extent {
                from_ms: segment.from_ms,
                to_ms: segment.to_ms,
                first: segment.first,
                last: segment.last,
            };
            (segment.timeline, extent, None)
        });
        for (id, extent, full) in fulls.chain(segments) {
            let timeline = found.entry(id).or_insert(Timeline {
                id,
                began_ms: extent.to_ms,
                all: extent,
                segments: None,
                oldest_full: full,
            });
            timeline.began_ms = timeline.began_ms.min(extent.to_ms);
            timeline.all = timeline.all.join(extent);
            if full.is_some() {
                timeline.oldest_full = timeline.oldest_full.min(full);
            } else {
                timeline.segments = Some(timeline.segments.unwrap_or(extent).join(extent));
            }
        }
        let mut timelines: Vec<_> = found.into_values().collect();
        timelines.sort_by_key(|timeline| (timeline.began_ms, timeline.all.first));
        for index in 1..timelines.len() {
            if timelines[index].was_replaced_by(&timelines[index - 1]) {
                timelines.swap(index - 1, index);
            }
        }
        timelines
    }
}
