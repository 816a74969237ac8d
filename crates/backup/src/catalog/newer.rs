//! Backups that are newer than the data which a restore uses. Revisions and records decide, because hosts' clocks may differ.

use std::collections::BTreeSet;
use std::fmt;

use khactl_model::state::Note;
use serde::{Deserialize, Serialize};

use super::Catalog;
use super::coverage::time;
use crate::{Ancestry, Cause, Origin, Record};

const CUTOFFS_MAX: usize = 64;

/// How far some backups reach.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    highest_revision: i64,
    /// The last branch's sequence and revision. After a recovery in place, that is not the highest revision.
    position: (u32, i64),
}

impl End {
    /// `sequence` is that of the revision's branch, or 0 if it has no record.
    pub fn at(sequence: u32, revision: i64) -> Self {
        Self {
            highest_revision: revision,
            position: (sequence, revision),
        }
    }

    /// The end of both together.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        Self {
            highest_revision: self.highest_revision.max(other.highest_revision),
            position: self.position.max(other.position),
        }
    }
}

/// What the operator of one restore has decided about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cutoff {
    /// It identifies the restore's branch. A restore that was rolled back has none.
    pub origin: Origin,
    /// The sequence of the last branch before it, because an earlier restore may have the same origin.
    pub after: u32,
    /// Everything up to here was restored, or knowingly left out.
    pub decided: End,
    /// The time of the restore, which places the timelines that have no record.
    pub at_ms: i64,
}

/// Those of a cluster's restores, oldest first.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Cutoffs(Vec<Cutoff>);

impl Note for Cutoffs {
    const NAME: &str = "restore-cutoffs";
}

impl Cutoffs {
    #[must_use]
    pub fn with(mut self, cutoff: Cutoff) -> Self {
        self.0.drain(..self.0.len().saturating_sub(CUTOFFS_MAX - 1));
        self.0.push(cutoff);
        self
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The last object of a catalog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Newest {
    /// Its timeline, as `--history` takes it.
    pub id: String,
    pub revision: i64,
    pub at_ms: i64,
}

impl fmt::Display for Newest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = time(self.at_ms - self.at_ms.rem_euclid(1000));
        write!(f, "{at} (revision {})", self.revision)
    }
}

impl Catalog {
    pub fn end(&self) -> End {
        let branches = self.branches();
        let sequence = |timeline| branches.get(&timeline).map_or(0, |branch| branch.sequence);
        let ends = self
            .ends()
            .map(|(timeline, revision)| End::at(sequence(timeline), revision));
        ends.fold(End::default(), End::join)
    }

    /// The objects with changes after `end`.
    #[must_use]
    pub fn beyond(&self, end: End) -> Self {
        let branches = self.branches();
        self.filtered(|timeline, revision| {
            let fork = branches
                .get(&timeline)
                .filter(|branch| branch.cause != Cause::Start && end.position.0 > 0);
            revision > end.highest_revision
                || fork.is_some_and(|branch| (branch.sequence, revision) > end.position)
        })
    }

    pub fn newest(&self) -> Option<Newest> {
        let series = self.series().pop()?;
        let last = self.filtered(|timeline, _| series.owns(timeline));
        let (timeline, revision) = last.ends().max_by_key(|(_, revision)| *revision)?;
        Some(Newest {
            id: format!("{timeline:016x}"),
            revision,
            at_ms: last.times()?.1,
        })
    }

    /// The objects of the cluster's own history that a restore has passed over without the operator's decision.
    #[must_use]
    pub fn passed_over(&self, ancestry: &Ancestry, cutoffs: &Cutoffs) -> Self {
        let found = self.undecided(ancestry, cutoffs);
        let ends: BTreeSet<_> = found.iter().flat_map(|(_, newer)| newer.ends()).collect();
        self.known_to(ancestry)
            .filtered(|timeline, revision| ends.contains(&(timeline, revision)))
    }

    /// What the retention may see. Data that was passed over needs the backups before it, so all from before that restore stay.
    #[must_use]
    pub fn without_undecided(self, ancestry: &Ancestry, cutoffs: &Cutoffs) -> Self {
        let found = self.undecided(ancestry, cutoffs);
        self.filtered(|timeline, _| !found.iter().any(|(earlier, _)| earlier.contains(&timeline)))
    }

    /// For each restore that has passed over objects: the timelines from before it, and those objects.
    fn undecided(&self, ancestry: &Ancestry, cutoffs: &Cutoffs) -> Vec<(BTreeSet<u64>, Self)> {
        if cutoffs.is_empty() {
            return Vec::new();
        }
        let own = self.own(ancestry);
        let branches = own.branches();
        let examine = |cutoff: &Cutoff| {
            let is_its_fork = |record: &Record| {
                let Origin { timeline, revision } = cutoff.origin;
                (record.branch.parent, record.branch.fork_revision) == (timeline, revision)
                    && record.branch.sequence > cutoff.after
            };
            let since = &ancestry.records[ancestry.records.iter().position(is_its_fork)?..];
            let rank = own.rank(&since[0].branch);
            let mut earlier = own
                .filtered_by_time(|_, from_ms| from_ms < cutoff.at_ms)
                .timelines();
            earlier.retain(|timeline| !branches.contains_key(timeline));
            earlier.extend(
                own.records()
                    .filter(|r| own.rank(&r.branch) < rank)
                    .map(|r| r.timeline),
            );
            // A later restore of such data is a decision too.
            let restored = since
                .iter()
                .map(|record| record.branch)
                .filter(|branch| earlier.contains(&branch.parent));
            let decided = restored.fold(cutoff.decided, |end, branch| {
                let sequence = branches
                    .get(&branch.parent)
                    .map_or(0, |parent| parent.sequence);
                end.join(End::at(sequence, branch.fork_revision))
            });
            let newer = own
                .filtered(|timeline, _| earlier.contains(&timeline))
                .beyond(decided);
            (!newer.is_empty()).then_some((earlier, newer))
        };
        cutoffs.0.iter().filter_map(examine).collect()
    }
}
