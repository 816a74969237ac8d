//! Probes each target on the backup host, so that `status` names a failing one even while nothing is written to it.

use std::time::Duration;

use khactl_agent_state::backup::Activity;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_model::spec::BackupSpec;

use super::prune::{Newest, prune};
use super::targets::BackupTarget;
use super::{histories, lineage};

/// With two probes that take [`super::targets::ANSWER_TIMEOUT`] each, a target that hangs is reported within 95 s.
/// Waiting for an etcd that is down adds 10 s.
const PROBE_EVERY: Duration = Duration::from_secs(20);
const REPROBE_AFTER: Duration = Duration::from_secs(5);
/// Each attempt lists the whole target, and may download an archive.
const PRUNE_RETRY_MS: u64 = 5 * 60_000;
/// The search for newer data lists the whole target, so the pause after it is this many times as long as the search.
const SEARCH_PAUSE_FACTOR: u64 = 100;

/// Never returns. Prunes first: the retention may have been lowered because the target is full.
pub(super) async fn run(member: &Member, spec: &BackupSpec, target: &BackupTarget) {
    let cluster_id = &member.cluster.record.cluster_id;
    let (mut failed_before, mut prune_due_ms) = (false, Some(0));
    let mut search_due_ms = 0;
    loop {
        let (ancestry, is_complete) = lineage::known(&member.cluster).await;
        let probe = async {
            target
                .with(|backend| async move { backend.probe(cluster_id).await })
                .await?;
            // Also replaces the records that the target has lost.
            lineage::publish(
                &member.cluster,
                target,
                ancestry.records.last().copied().as_slice(),
            )
            .await
        };
        let failure = probe.await.err();
        let is_full = failure
            .as_ref()
            .is_some_and(|failure| failure.code == codes::TARGET_FULL);
        // An upload uses extra space until the backup that it replaces has been pruned.
        let is_transient = is_full && target.is_uploading();
        // A single failure is no result: another host's agent may be restarting.
        if !is_transient && (failure.is_none() || failed_before) {
            target.set_problem(member, Activity::Probe, failure.as_ref());
        }
        failed_before = failure.is_some();
        if (is_full || failure.is_none())
            && !target.is_uploading()
            && prune_due_ms.is_some_and(|due_ms| time::boot_ms() >= due_ms)
        {
            let pruned = prune(member, spec, target, Newest::Unverified).await;
            prune_due_ms = (!pruned).then(|| time::boot_ms() + PRUNE_RETRY_MS);
        }
        if failure.is_none() && is_complete {
            histories::report(member, spec, target, &ancestry).await;
            let began_ms = time::boot_ms();
            if began_ms >= search_due_ms && histories::report_newer(member, target, &ancestry).await
            {
                search_due_ms = began_ms + (time::boot_ms() - began_ms) * SEARCH_PAUSE_FACTOR;
            }
        } else {
            search_due_ms = 0;
        }
        let delay = if failed_before {
            REPROBE_AFTER
        } else {
            PROBE_EVERY
        };
        time::pause(delay).await;
    }
}
