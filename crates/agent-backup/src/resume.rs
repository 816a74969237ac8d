//! Finds where continuous backup resumes, and reports the gaps that it cannot fill.

use std::ops::RangeInclusive;
use std::time::Duration;

use futures::future::join_all;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_backup::{Ancestry, Catalog, REFILL_REVISIONS_MAX};
use tokio::time::timeout;

use super::gaps::{gap_message, is_reported, report_gap};
use super::spool::Spool;
use super::targets::BackupTarget;

const LIST_TIMEOUT: Duration = Duration::from_secs(10);
/// Enough for two listings that time out, and the first segment.
const REFILL_MS: u64 = 30_000;

/// The lowest revision after which a target lacks changes, among those that etcd may have `available`. Overlapping segments are
/// harmless.
pub(super) async fn after(
    member: &Member,
    targets: &[BackupTarget],
    spool: &Spool,
    ancestry: &Ancestry,
    available: RangeInclusive<i64>,
) -> i64 {
    let (cluster_id, (compacted, current)) =
        (&member.cluster.record.cluster_id, available.into_inner());
    let mut reads = Vec::new();
    for target in targets.iter().filter(|target| target.is_continuous) {
        reads.push(async move {
            // Read first, because segments move from the spool to the target.
            let queued = spool.queued(target).await;
            let read = target.with(|backend| async move {
                Catalog::read_recent(&*backend, cluster_id, ancestry).await
            });
            let listed = timeout(LIST_TIMEOUT, read).await.ok().and_then(Result::ok);
            let has_answered = listed.is_some();
            let mut catalog = listed.unwrap_or_default();
            catalog.segments.extend(queued);
            for end in catalog.compacted_ends(ancestry, compacted) {
                let cause = "etcd has compacted the changes before they were backed up";
                report_gap(member, &target.id, end, cause);
            }
            (
                catalog.resume_after(ancestry, compacted, current),
                has_answered,
            )
        });
    }
    let found = join_all(reads).await;
    let lowest = found.iter().filter_map(|(end, _)| *end).min();
    if found.iter().any(|(_, has_answered)| *has_answered) {
        return lowest.unwrap_or(current);
    }
    // The targets may end anywhere. etcd's first revision is 1.
    lowest.unwrap_or((current - REFILL_REVISIONS_MAX).max(compacted).max(1))
}

/// The attempt to fill a target's first hole from etcd.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Refill {
    /// The revision before the hole, and the boot time at which the attempt has failed.
    running: Option<(i64, u64)>,
}

impl Refill {
    /// Asks the shipper to fill the first of `holes` that is not reported yet, and reports it if it remains. Returns whether an
    /// attempt is running.
    pub(super) fn advance(&mut self, member: &Member, target: &str, holes: &[i64]) -> bool {
        let mut unreported = holes.iter().copied();
        let hole = unreported.find(|after| !is_reported(member, &gap_message(target, *after)));
        let now_ms = time::boot_ms();
        self.running = match (hole, self.running) {
            (None, _) => None,
            (Some(hole), Some((after, until_ms))) if hole == after && now_ms < until_ms => {
                self.running
            }
            (Some(hole), Some((after, _))) if hole == after => {
                report_gap(
                    member,
                    target,
                    hole,
                    "segments were lost, and could not be read from etcd again",
                );
                None
            }
            (Some(hole), _) => {
                member.backup.refill.notify_one();
                Some((hole, now_ms + REFILL_MS))
            }
        };
        self.running.is_some()
    }
}
