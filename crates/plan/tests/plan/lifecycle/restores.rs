//! Checks what a restore from the simulated target would give, on the running cluster and on a clean host.

use khactl_backup::{Catalog, Cause, Chain, Point, Range};

use super::backups::Target;
use super::data::Database;
use super::{Checked, Defect, ensure};

impl Target {
    /// Every restore gives a state that the history really had, and the latest one is never a discarded state.
    pub(super) fn check_restores(&self) -> Checked {
        self.check_history(&self.catalog.own(&self.ancestry))?;
        match self.catalog.history(None) {
            // Until the cluster writes again, the copy is its successor.
            Ok(_) if self.foreign.is_some() => Ok(()),
            Ok(only) => self.check_history(&only),
            Err(refusal) => ensure(
                self.foreign.is_some() || self.defect == Some(Defect::InfersLineage),
                || format!("one history: {refusal}"),
            ),
        }
    }

    /// The cluster's current data can be restored without a gap, because etcd is only compacted by a bump.
    pub(super) fn check_range_is_whole(&self) -> Checked {
        let Some(current) = self.ancestry.records.last() else {
            return Ok(());
        };
        let is_current = |timeline| {
            let mut records = self.ancestry.records.iter();
            records.any(|record| record.timeline == timeline && record.branch == current.branch)
        };
        let mut target = self.clone();
        target.upload(0);
        let mut gaps = target.catalog.own(&self.ancestry).gaps();
        gaps.retain(|gap| is_current(gap.timeline));
        ensure(gaps.is_empty(), || format!("whole range: {gaps:?}"))
    }

    fn check_history(&self, history: &Catalog) -> Checked {
        for range in history.ranges() {
            let revisions = [
                range.from_revision,
                range.from_revision.midpoint(range.to_revision),
                range.to_revision,
            ];
            for revision in revisions {
                self.restored(&listed(history, &range, revision)?, revision)?;
            }
            // With wrong clocks, a listed time can be refused.
            for chain in [range.from_ms, range.to_ms]
                .into_iter()
                .flat_map(|at_ms| history.choose(Point::Time(at_ms)))
            {
                self.restored(&chain, end_of(&chain))?;
            }
        }
        let (Ok(chain), Some(newest)) = (history.choose(Point::Latest), &self.newest) else {
            return Ok(());
        };
        let revision = end_of(&chain);
        ensure(
            self.restored(&chain, revision)? == newest.content_at(revision),
            || format!("discarded state: the latest restore is {chain:?}"),
        )
    }

    /// The content at `revision`, if all objects of the chain agree on what led to it.
    fn restored(&self, chain: &Chain, revision: i64) -> Result<u64, String> {
        let mut parts: Vec<(&Database, i64)> =
            vec![(&self.archives[&chain.full].copy, chain.full.revision)];
        let used = chain
            .segments
            .iter()
            .filter(|name| name.first <= name.last.min(revision));
        parts.extend(used.map(|name| (&self.segments[name], name.last.min(revision))));
        let (top, _) = parts.iter().max_by_key(|(_, last)| *last).unwrap();
        let agrees =
            |(copy, last): &(&Database, i64)| copy.content_at(*last) == top.content_at(*last);
        ensure(parts.iter().all(agrees), || {
            format!("mixed restore: {chain:?}")
        })?;
        Ok(top.content_at(revision))
    }
}

/// The chain for a revision of a listed range. One that a recovery has used again may need `--history`.
pub(super) fn listed(history: &Catalog, range: &Range, revision: i64) -> Result<Chain, String> {
    let (point, id) = (Point::Revision(revision), format!("{:x}", range.timeline));
    let is_used_again = history
        .forks()
        .iter()
        .any(|fork| fork.cause == Cause::RecoveryInPlace && fork.revision < Some(revision));
    let chain = match history.choose(point) {
        Err(_) if is_used_again => history
            .history(Some(&id))
            .and_then(|older| older.choose(point)),
        chain => chain,
    };
    chain.map_err(|error| format!("restorable range: {error}"))
}

fn end_of(chain: &Chain) -> i64 {
    let ends = chain.segments.iter().map(|name| name.last);
    ends.fold(chain.full.revision, i64::max)
}
