//! Distinguishes a cluster's backups from those of a copy that writes to the same target, such as a forgotten rehearsal.
//!
//! A history is a writer's backups, and those of each former writer up to the takeover. Timelines without a record are left to
//! [`super::inferred`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::Catalog;
use super::coverage::time;
use crate::{Ancestry, Branch, Cause, Entry, Error, Record, Result, Takeover};

/// The backups that only one history has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// Its newest timeline, in hexadecimal.
    pub id: String,
    /// The time of its first backup.
    pub from_ms: i64,
    /// The time of its last backup.
    pub to_ms: i64,
    /// The number of its full backups.
    pub fulls: usize,
    /// Whether it began with a restore or a recovery while an older history continued.
    pub forked: bool,
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [from, to] = [self.from_ms, self.to_ms].map(|ms| time(ms - ms.rem_euclid(1000)));
        let plural = if self.fulls == 1 { "" } else { "s" };
        let (id, fulls) = (&self.id, self.fulls);
        write!(f, "{id} ({from} to {to}, {fulls} full backup{plural}")?;
        if self.forked {
            f.write_str(", restored while an older history continued")?;
        }
        f.write_str(")")
    }
}

/// A branch's sequence and a revision, which order the objects of one writer.
type Position = (u32, i64);
/// The writers of a history, newest first, each with the position up to which it belongs to it.
type Writers = Vec<(u64, Position)>;
const END: Position = (u32::MAX, i64::MAX);

impl Catalog {
    /// The history of the running cluster.
    #[must_use]
    pub fn own(&self, ancestry: &Ancestry) -> Self {
        let all = self.known_to(ancestry);
        let inferred = all.inferred_own(&ancestry.timelines);
        all.within(&all.own_writers(ancestry), &inferred)
    }

    /// The part of [`Self::own`] that the cluster may delete. A former writer that continued has its own cluster, which needs
    /// everything before it too.
    pub(super) fn exclusively_own(&self, ancestry: &Ancestry) -> Self {
        let all = self.known_to(ancestry);
        let mut writers = all.own_writers(ancestry);
        let Some(shared) = writers.iter().position(|writer| all.continued(*writer)) else {
            return all.within(&writers, &all.inferred_exclusively_own(&ancestry.timelines));
        };
        writers.truncate(shared);
        all.within(&writers, &Self::default())
    }

    /// Excludes the backups inherited at a restore on a clean host, if another cluster may need them too. `is_recent` means that an
    /// original without continuous backup may not have written since the restore.
    #[must_use]
    pub fn without_shared(self, ancestry: &Ancestry, restored_at_ms: i64, is_recent: bool) -> Self {
        let mut segments = self.segments.iter();
        let was_continuous = segments.any(|segment| segment.from_ms < restored_at_ms);
        if restored_at_ms == 0
            || !((is_recent && !was_continuous) || !self.foreign(ancestry).is_empty())
        {
            return self;
        }
        let (all, mut writers) = (self.known_to(ancestry), Writers::new());
        for record in ancestry.records.iter().rev() {
            writers.push((record.branch.writer, END));
            if record.branch.cause == Cause::CleanRestore {
                break;
            }
        }
        // The retention must still see what the cluster's successors depend on.
        let current = writers.first().map(|(writer, _)| *writer);
        let mut successors = all.active_writers();
        successors.retain(|other| all.writers(*other).iter().any(|w| Some(w.0) == current));
        writers.extend(successors.into_iter().map(|writer| (writer, END)));
        all.within(&writers, &all.since(restored_at_ms))
    }

    /// Everything that is not in [`Self::own`], by writer.
    pub fn foreign(&self, ancestry: &Ancestry) -> Vec<(History, Self)> {
        let all = self.known_to(ancestry);
        let (branches, own) = (all.branches(), all.own_writers(ancestry));
        let inferred = all.inferred_foreign(&ancestry.timelines).into_iter();
        let mut parts: Vec<_> = inferred
            .map(|(history, part)| {
                let unrecorded = part.filtered(|timeline, _| !branches.contains_key(&timeline));
                let history = if unrecorded == part {
                    history
                } else {
                    unrecorded.describe(history.forked)
                };
                (history, unrecorded)
            })
            .collect();
        for writer in all.active_writers() {
            let limit = own.iter().find(|(own, _)| *own == writer);
            let part = all.filtered(|timeline, revision| {
                let branch = branches.get(&timeline).filter(|b| b.writer == writer);
                branch.is_some_and(|b| limit.is_none_or(|(_, end)| (b.sequence, revision) > *end))
            });
            parts.push((part.describe(all.is_forked(writer)), part));
        }
        parts.retain(|(_, part)| !part.is_empty());
        parts
    }

    /// Every history, for a reader that is not one of the clusters.
    pub fn histories(&self) -> Vec<History> {
        let (branches, mut heads) = (self.branches(), Vec::new());
        for history in self.inferred_histories() {
            if self.branch_with(&history.id).is_none() {
                heads.push((self.ending_with(&history.id), history));
            }
        }
        for writer in self.active_writers() {
            let is_own = |timeline| branches.get(&timeline).is_some_and(|b| b.writer == writer);
            let own = self.filtered(|timeline, _| is_own(timeline));
            let history = own.describe(self.is_forked(writer));
            heads.push((self.ending_with(&history.id), history));
        }
        let mut histories = Vec::new();
        while let Some((objects, history)) = heads.pop() {
            let covers = |(other, _): &(Self, History)| other.includes(&objects);
            if !heads.iter().any(covers) && !histories.iter().any(covers) {
                histories.push((objects, history));
            }
        }
        histories
            .into_iter()
            .rev()
            .map(|(_, found)| found)
            .collect()
    }

    /// The history that has the timeline `id`, or else the only one.
    pub fn history(&self, id: Option<&str>) -> Result<Self> {
        let histories = self.histories();
        match id {
            None if histories.len() > 1 => Err(Error::SeveralHistories { histories }),
            None => Ok(self.clone()),
            Some(id) => Some(self.ending_with(id))
                .filter(|found| !found.is_empty())
                .ok_or_else(|| Error::NoSuchHistory {
                    id: id.to_owned(),
                    histories,
                }),
        }
    }

    /// The records that a cluster continues if it is restored from this history on a clean host. `archived` are its full backup's.
    pub fn inheritance(&self, archived: &[Record]) -> Vec<Record> {
        let mut all = self.clone();
        all.adopt(archived);
        let newest = all.series().iter().rev().find_map(|series| series.branch);
        let Some(newest) = newest.or(archived.last().map(|record| record.branch)) else {
            return Vec::new();
        };
        let mut limits = BTreeMap::from_iter(all.writers(newest.writer));
        limits.insert(newest.writer, (newest.sequence, i64::MAX));
        let is_earlier = |record: &Record| {
            let limit = limits.get(&record.branch.writer);
            !archived.contains(record) && limit.is_some_and(|end| record.branch.sequence <= end.0)
        };
        let mut records = archived.to_vec();
        records.extend(all.records().filter(is_earlier));
        records.sort_by_cached_key(|record| all.rank(&record.branch));
        records
    }

    /// The entries that a target with this catalog lacks, takeovers first. Only those need a catalog with all objects.
    pub fn unpublished(&self, ancestry: &Ancestry) -> Vec<Entry> {
        let all = self.known_to(ancestry);
        let (branches, mut entries) = (all.branches(), BTreeSet::new());
        for record in &ancestry.records {
            entries.insert(Entry::Record(*record));
            let branch = record.branch;
            let is_done = |entry: &Entry| is_takeover_by(entry, branch.writer).is_some();
            if !self.lineage.iter().chain(&entries).any(is_done)
                && let Some(former) = former_writer(&branch, &branches)
            {
                entries.insert(Entry::Takeover(all.takeover(&branch, former, ancestry)));
            }
        }
        entries.difference(&self.lineage).copied().collect()
    }

    /// Once the new writer has objects here, the former one's may be younger than those, so nothing counts as taken over. If a
    /// released agent began the writer, there was no earlier occasion, and only inference can tell.
    fn takeover(&self, branch: &Branch, former: u64, ancestry: &Ancestry) -> Takeover {
        let follows = |writer| self.writers(writer).iter().any(|w| w.0 == branch.writer);
        let end = if !self.active_writers().into_iter().any(follows) {
            self.end_of(former)
        } else if branch.fork_revision == 0 {
            let inferred = self.inferred_own(&ancestry.timelines);
            inferred.end_of(former)
        } else {
            None
        };
        Takeover {
            writer: branch.writer,
            end: end.unwrap_or_default(),
        }
    }

    /// The history up to the end of the branch that has the timeline `id`.
    fn ending_with(&self, id: &str) -> Self {
        let inferred = self.inferred_history(id).unwrap_or_default();
        let newest_recorded = || {
            let timelines = inferred.timelines();
            let records = self.records().filter(|r| timelines.contains(&r.timeline));
            records
                .map(|record| record.branch)
                .max_by_key(|branch| self.rank(branch))
        };
        let Some(branch) = self.branch_with(id).or_else(newest_recorded) else {
            return inferred;
        };
        let mut writers = self.writers(branch.writer);
        writers[0].1 = (branch.sequence, i64::MAX);
        self.within(&writers, &inferred)
    }

    fn branch_with(&self, id: &str) -> Option<Branch> {
        let timeline = u64::from_str_radix(id, 16).ok()?;
        self.branches().get(&timeline).copied()
    }

    fn own_writers(&self, ancestry: &Ancestry) -> Writers {
        let current = ancestry.records.last();
        current.map_or_else(Vec::new, |record| self.writers(record.branch.writer))
    }

    /// `newest` and its former writers.
    fn writers(&self, newest: u64) -> Writers {
        let (branches, mut writers) = (self.branches(), vec![(newest, END)]);
        loop {
            let writer = writers[writers.len() - 1].0;
            let first = branches.values().filter(|b| b.writer == writer).min();
            let former = first.and_then(|first| former_writer(first, &branches));
            let is_new = |former: &u64| writers.iter().all(|known| known.0 != *former);
            let Some((first, former)) = first.zip(former.filter(is_new)) else {
                return writers;
            };
            let parent = branches
                .get(&first.parent)
                .filter(|parent| parent.writer == former);
            let fork = parent.map(|parent| (parent.sequence, first.fork_revision));
            let takeovers = self.lineage.iter();
            let found = takeovers.filter_map(|e| is_takeover_by(e, writer)).min();
            writers.push((former, fork.max(found).unwrap_or_default()));
        }
    }

    /// Orders branches. A new writer may not know all branches of the former one, so sequences count only within a writer.
    pub(super) fn rank(&self, branch: &Branch) -> (usize, (u32, u64)) {
        (self.writers(branch.writer).len(), branch.id())
    }

    /// The writers that have objects, oldest first.
    fn active_writers(&self) -> Vec<u64> {
        let (branches, timelines) = (self.branches(), self.timelines());
        let active = timelines.iter().filter_map(|id| branches.get(id));
        let active: BTreeSet<_> = active.map(|branch| branch.writer).collect();
        let mut writers = Vec::from_iter(active);
        writers.sort_by_cached_key(|writer| self.writers(*writer).len());
        writers
    }

    fn end_of(&self, writer: u64) -> Option<Position> {
        let branches = self.branches();
        let positions = self.ends().filter_map(|(timeline, revision)| {
            let branch = branches.get(&timeline).filter(|b| b.writer == writer)?;
            Some((branch.sequence, revision))
        });
        positions.max()
    }

    fn continued(&self, (writer, limit): (u64, Position)) -> bool {
        self.end_of(writer) > Some(limit)
    }

    fn is_forked(&self, writer: u64) -> bool {
        let former = self.writers(writer).get(1).copied();
        former.is_some_and(|former| self.continued(former))
    }

    /// The objects of `writers`, and those of `inferred` whose timelines have no record.
    fn within(&self, writers: &Writers, inferred: &Self) -> Self {
        let (branches, limits) = (self.branches(), BTreeMap::from_iter(writers.clone()));
        let mut found = self.filtered(|timeline, revision| {
            branches.get(&timeline).is_some_and(|branch| {
                limits.get(&branch.writer) >= Some(&(branch.sequence, revision))
            })
        });
        let rest = inferred.filtered(|timeline, _| !branches.contains_key(&timeline));
        if found.is_empty() {
            (found.fulls, found.segments) = (rest.fulls, rest.segments);
        } else if !rest.is_empty() {
            found.fulls.extend(rest.fulls);
            found.segments.extend(rest.segments);
            found.fulls.sort_unstable();
            found.segments.sort_unstable();
        }
        found
    }

    fn since(&self, at_ms: i64) -> Self {
        self.filtered_by_time(|_, from_ms| from_ms >= at_ms)
    }

    fn includes(&self, other: &Self) -> bool {
        let segments: BTreeSet<_> = self.segments.iter().collect();
        other.fulls.iter().all(|full| self.fulls.contains(full))
            && other.segments.iter().all(|name| segments.contains(name))
    }

    /// These objects as one history.
    pub fn describe(&self, forked: bool) -> History {
        let newest = self.series().pop().and_then(|mut s| s.timelines.pop());
        let (from_ms, to_ms) = self.times().unwrap_or_default();
        History {
            id: format!("{:016x}", newest.unwrap_or(0)),
            from_ms,
            to_ms,
            fulls: self.fulls.len(),
            forked,
        }
    }
}

/// A cluster that was restored from an archive without a lineage knows only its parent, which may have got a record since.
fn former_writer(branch: &Branch, branches: &BTreeMap<u64, Branch>) -> Option<u64> {
    let parent = || {
        branches
            .get(&branch.parent)
            .filter(|_| branch.sequence == 1)
    };
    let named = Some(branch.former_writer).filter(|former| *former != 0);
    named
        .or_else(|| Some(parent()?.writer))
        .filter(|former| *former != branch.writer)
}

/// The former writer's end, if `entry` is a takeover by `writer`.
fn is_takeover_by(entry: &Entry, writer: u64) -> Option<Position> {
    match entry {
        Entry::Takeover(takeover) if takeover.writer == writer => Some(takeover.end),
        _ => None,
    }
}
