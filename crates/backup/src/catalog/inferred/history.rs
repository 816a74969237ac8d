//! Infers histories. A history is a branch and its ancestors, each up to the fork. A running cluster lists its own ancestors, and any
//! other branch whose parent is in doubt has none.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::branch::Branch;
use crate::{Catalog, Error, History, Result};

/// A timeline that a cluster has had. A list of them is oldest first, and ends with the current one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ancestor {
    pub timeline: u64,
    /// One of its revisions, which finds its branch when the timeline itself has no objects.
    pub revision: i64,
    /// When the cluster began to use it, and so left the one before.
    pub from_ms: i64,
}

/// The time up to which a branch belongs to a history, by the branch's index.
type Members = BTreeMap<usize, i64>;
const WHOLE: i64 = i64::MAX;

impl Catalog {
    /// The history of the running cluster with these ancestors.
    pub(in crate::catalog) fn inferred_own(&self, ancestors: &[Ancestor]) -> Self {
        let branches = self.inferred_branches(ancestors);
        self.within_branches(&branches, &recorded(&branches, ancestors))
    }

    /// The part of [`Self::inferred_own`] that the cluster may delete. An ancestor that continued after the fork has its own cluster.
    pub(in crate::catalog) fn inferred_exclusively_own(&self, ancestors: &[Ancestor]) -> Self {
        let branches = self.inferred_branches(ancestors);
        let mut members = recorded(&branches, ancestors);
        let shared = members.iter().rfind(|(_, until)| **until != WHOLE);
        if let Some(&shared) = shared.map(|(index, _)| index) {
            members.retain(|index, _| *index > shared);
        }
        self.within_branches(&branches, &members)
    }

    /// Everything that is not in [`Self::inferred_own`], by branch.
    pub(in crate::catalog) fn inferred_foreign(
        &self,
        ancestors: &[Ancestor],
    ) -> Vec<(History, Self)> {
        let branches = self.inferred_branches(ancestors);
        let own = recorded(&branches, ancestors);
        let others = (0..branches.len()).filter(|index| own.get(index) != Some(&WHOLE));
        let parts = others.map(|index| {
            let after_ms = own.get(&index).copied().unwrap_or(i64::MIN);
            let part = self.filtered_by_time(|timeline, at_ms| {
                branches[index].contains(timeline) && at_ms > after_ms
            });
            let mut history = part.describe_branch(&branches, index);
            history.from_ms = history.from_ms.max(after_ms);
            (history, part)
        });
        parts.filter(|(_, part)| !part.is_empty()).collect()
    }

    /// Refuses if a branch began after the last recorded one had ended, and so may be the cluster's own.
    pub fn refuse_successor(&self, ancestors: &[Ancestor]) -> Result<()> {
        let branches = self.inferred_branches(ancestors);
        let Some(last) = recorded(&branches, ancestors).into_keys().next_back() else {
            return Ok(());
        };
        let follows = |index: &usize| {
            let from_ms = branches[*index].extent.from_ms;
            *index == last || branches[last].extent.ends_by(from_ms)
        };
        let histories: Vec<_> = (last..branches.len())
            .filter(follows)
            .map(|index| self.describe_branch(&branches, index))
            .collect();
        if histories.len() > 1 {
            return Err(Error::SeveralHistories { histories });
        }
        Ok(())
    }

    /// Every history, for a reader that is not one of the clusters.
    pub(in crate::catalog) fn inferred_histories(&self) -> Vec<History> {
        let branches = self.inferred_branches(&[]);
        let all = 0..branches.len();
        let parents: Vec<_> = all.clone().map(|at| parent(&branches, at)).collect();
        all.filter(|index| !parents.contains(&Some((*index, WHOLE))))
            .map(|index| self.describe_branch(&branches, index))
            .collect()
    }

    /// The history that has the timeline `id`.
    pub(in crate::catalog) fn inferred_history(&self, id: &str) -> Option<Self> {
        let (branches, timeline) = (
            self.inferred_branches(&[]),
            u64::from_str_radix(id, 16).ok()?,
        );
        let index = branches
            .iter()
            .position(|branch| branch.contains(timeline))?;
        let mut members = Members::from([(index, WHOLE)]);
        members.extend(inferred_ancestors(&branches, index));
        Some(self.within_branches(&branches, &members))
    }

    fn within_branches(&self, branches: &[Branch], members: &Members) -> Self {
        let limits: BTreeMap<u64, i64> = members
            .iter()
            .flat_map(|(index, until)| branches[*index].timelines().map(|id| (id, *until)))
            .collect();
        self.filtered_by_time(|timeline, at_ms| {
            limits.get(&timeline).is_some_and(|until| at_ms <= *until)
        })
    }

    /// The objects whose timeline and starting time `keep` accepts.
    pub(in crate::catalog) fn filtered_by_time(&self, keep: impl Fn(u64, i64) -> bool) -> Self {
        let mut kept = self.clone();
        kept.fulls
            .retain(|(full, _)| keep(full.timeline, full.created_at_ms));
        kept.segments
            .retain(|segment| keep(segment.timeline, segment.from_ms));
        kept
    }

    fn describe_branch(&self, branches: &[Branch], index: usize) -> History {
        let branch = &branches[index];
        let fulls = self.fulls.iter();
        let mut older = branches[..index].iter();
        History {
            id: format!("{:016x}", branch.timelines().next_back().unwrap_or(0)),
            from_ms: branch.extent.from_ms,
            to_ms: branch.extent.to_ms,
            fulls: fulls
                .filter(|(full, _)| branch.contains(full.timeline))
                .count(),
            forked: older.any(|older| !older.extent.ends_by(branch.extent.from_ms)),
        }
    }
}

/// The branches of the recorded ancestors, and those that precede the first record.
fn recorded(branches: &[Branch], ancestors: &[Ancestor]) -> Members {
    let mut members = Members::new();
    for (position, ancestor) in ancestors.iter().enumerate() {
        let mut all = branches.iter();
        let exact = all.clone().position(|b| b.contains(ancestor.timeline));
        let near = || {
            all.rposition(|b| !b.is_copy && b.extent.can_reach(ancestor.revision, ancestor.from_ms))
        };
        let Some(index) = exact.or_else(near) else {
            continue;
        };
        if members.is_empty() {
            // The record names every ancestor since it began, so any other branch of that time is foreign.
            let precedes = |at: usize| branches[at].extent.ends_by(ancestors[0].from_ms);
            let inferred = inferred_ancestors(branches, index);
            members.extend(inferred.filter(|(at, _)| position == 0 || precedes(*at)));
        }
        let left_ms = ancestors.get(position + 1).map_or(WHOLE, |a| a.from_ms);
        let until = members.entry(index).or_insert(i64::MIN);
        *until = up_to(&branches[index], left_ms).max(*until);
    }
    members
}

fn inferred_ancestors(branches: &[Branch], index: usize) -> impl Iterator<Item = (usize, i64)> {
    std::iter::successors(parent(branches, index), |(at, _)| parent(branches, *at))
}

/// The older branch that was written last, unless another overlaps it: then either could have been restored.
fn parent(branches: &[Branch], index: usize) -> Option<(usize, i64)> {
    let older = &branches[..index];
    let last = (0..index).max_by_key(|at| older[*at].extent.to_ms)?;
    let overlaps = |other: usize| {
        let (first, second) = (&older[other.min(last)], &older[other.max(last)]);
        other != last && !first.extent.ends_by(second.extent.from_ms)
    };
    let fork_ms = branches[index].extent.from_ms;
    (!(0..index).any(overlaps)).then(|| (last, up_to(&older[last], fork_ms)))
}

fn up_to(branch: &Branch, fork_ms: i64) -> i64 {
    if branch.extent.ends_by(fork_ms) {
        WHOLE
    } else {
        fork_ms
    }
}
