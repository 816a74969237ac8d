//! Groups the timelines that describe the same etcd data, and orders the groups.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Catalog;
use crate::{Branch, Cause};

/// The objects across which a restorable range can extend.
#[derive(Debug, Clone, Default)]
pub(super) struct Series {
    /// `None` if it is only inferred.
    pub(super) branch: Option<Branch>,
    pub(super) timelines: Vec<u64>,
    /// After a recovery in place: the earlier timelines, each with the highest revision that was not discarded.
    pub(super) inherited: BTreeMap<u64, i64>,
}

impl Series {
    pub(super) fn owns(&self, timeline: u64) -> bool {
        self.timelines.contains(&timeline)
    }

    /// Whether it has the object of `timeline` that ends at `revision`. A segment that spans the fork is left out whole, and the
    /// recovered cluster ships its first part again.
    pub(super) fn holds(&self, timeline: u64, revision: i64) -> bool {
        let limit = self.inherited.get(&timeline);
        self.owns(timeline) || limit.is_some_and(|limit| revision <= *limit)
    }

    fn is(&self, branch: (u32, u64)) -> bool {
        self.branch.is_some_and(|own| own.id() == branch)
    }
}

/// Where and why a history left its earlier data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fork {
    /// The newest timeline up to the next fork, in hexadecimal.
    pub id: String,
    /// The time of the first backup after it.
    pub at_ms: i64,
    pub cause: Cause,
    /// The timeline that the data comes from, in hexadecimal, if that is known.
    pub parent: Option<String>,
    /// The parent's last revision that was kept, if that is known.
    pub revision: Option<i64>,
}

impl Catalog {
    /// The recorded restores and recoveries that have backups, oldest first.
    pub fn forks(&self) -> Vec<Fork> {
        let fork = |series: Series| {
            let branch = series.branch.filter(|b| b.cause != Cause::Start)?;
            let own = self.filtered(|timeline, _| series.owns(timeline));
            Some(Fork {
                id: format!("{:016x}", series.timelines.last()?),
                at_ms: own.times()?.0,
                cause: branch.cause,
                parent: (branch.parent != 0).then(|| format!("{:016x}", branch.parent)),
                revision: (branch.fork_revision > 0).then_some(branch.fork_revision),
            })
        };
        self.series().into_iter().filter_map(fork).collect()
    }

    /// Oldest first. Records decide wherever they exist.
    pub(super) fn series(&self) -> Vec<Series> {
        let mut all = self.groups();
        // The recorded groups exchange places, and the inferred ones keep theirs.
        let mut recorded: Vec<_> = all.iter().filter(|s| s.branch.is_some()).cloned().collect();
        recorded.sort_by_cached_key(|series| series.branch.map(|branch| self.rank(&branch)));
        for (slot, series) in all.iter_mut().filter(|s| s.branch.is_some()).zip(recorded) {
            *slot = series;
        }
        for index in 0..all.len() {
            let parent = all[index].branch.map(|branch| branch.parent);
            let is_parent = |series: &Series| {
                series.branch.is_none() && parent.is_some_and(|id| series.owns(id))
            };
            if let Some(later) = all[index..].iter().position(is_parent) {
                all[index..=index + later].rotate_right(1);
            }
        }
        for index in 0..all.len() {
            all[index].inherited = self.inherited(&all, all[index].branch);
        }
        all
    }

    /// One group for each recorded branch. A timeline without a record joins the one that it seems to continue, the first branch
    /// if it seems to precede that, or the branch that has timelines both before and after it.
    fn groups(&self) -> Vec<Series> {
        let (branches, mut all) = (self.branches(), Vec::<Series>::new());
        for of_one_branch in self.inferred_series() {
            let start = all.len();
            for inferred in of_one_branch {
                let first_recorded = inferred.iter().find_map(|id| branches.get(id));
                let mut branch = first_recorded.filter(|b| b.cause == Cause::Start);
                let mut index = None;
                for timeline in inferred {
                    branch = branches.get(&timeline).or(branch);
                    if let Some(branch) = branch {
                        index = all.iter().position(|series| series.is(branch.id()));
                    }
                    let at = *index.get_or_insert_with(|| {
                        all.push(Series::default());
                        all.len() - 1
                    });
                    // Left as groups of their own, the timelines in between would count as newer than this one.
                    if at >= start && all[at + 1..].iter().all(|s| s.branch.is_none()) {
                        for between in all.split_off(at + 1) {
                            all[at].timelines.extend(between.timelines);
                        }
                    }
                    all[at].branch = all[at].branch.or(branch.copied());
                    all[at].timelines.push(timeline);
                }
            }
        }
        all
    }

    /// Follows recoveries in place back from `branch`. Each can only lower the limit.
    fn inherited(&self, all: &[Series], mut branch: Option<Branch>) -> BTreeMap<u64, i64> {
        let (mut inherited, mut limit) = (BTreeMap::new(), i64::MAX);
        while let Some(child) = branch
            && let Some(parent) = child.continues().filter(|id| id.0 < child.sequence)
        {
            limit = limit.min(child.fork_revision);
            let series = all.iter().find(|series| series.is(parent));
            let timelines = series.iter().flat_map(|series| &series.timelines);
            inherited.extend(timelines.map(|timeline| (*timeline, limit)));
            // A branch without backups still has its record.
            let mut recorded = self.records().map(|record| record.branch);
            branch = series.map_or_else(|| recorded.find(|b| b.id() == parent), |s| s.branch);
        }
        inherited
    }
}
