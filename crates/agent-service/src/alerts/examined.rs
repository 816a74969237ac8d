//! Gathers how far this leader's checks are.

use khactl_agent_state::member::Member;
use khactl_plan::cluster::agreement;
use khactl_plan::monitoring::examined::Examined;

pub(super) fn gather(member: &Member, has_backups: bool, leading_ms: u64) -> Examined {
    let state = member.cluster.state();
    let voters = agreement::voters(&state).len();
    let comparison = member.views.etcd.borrow().comparison.clone();
    let pending_backups = if has_backups {
        member.backup.pending()
    } else {
        Some(Vec::new())
    };
    let view = member.workloads.leader.borrow();
    let pending_sets = state.manifests.sets.iter().filter(|(name, set)| {
        view.sets.get(*name).is_none_or(|(revision, objects)| {
            *revision != set.revision || objects.iter().any(|object| object.state.is_open())
        })
    });
    let pending_sets = pending_sets.map(|(name, _)| name.clone()).collect();
    Examined {
        leading_ms,
        loops: view.problems.keys().copied().collect(),
        sets: state.manifests.sets.keys().cloned().collect(),
        pending_sets,
        pending_backups,
        pending_hashes: voters > 1 && comparison.is_none_or(|found| found.hashes.len() < voters),
    }
}
