//! Moves the leaderships of etcd and Raft away from a member that is in maintenance or about to reboot.

use khactl_model::state::Host;

use crate::cluster::cx::ClusterCx;
use crate::cluster::step::Step;
use crate::cluster::{agreement, alarms};
use crate::effect::Effect;
use crate::health::Traffic;

/// It waits for any turn to end, because that may move a leadership the other way.
pub(super) fn for_maintenance(cx: &ClusterCx<'_>) -> Step {
    if cx.state.nodes.maintenance.is_empty() || cx.state.host_in_turn().is_some() {
        return Step::Passed;
    }
    cx.staying()
        .into_iter()
        .fold(Step::Passed, |step, host| step.then(|| hand_over(cx, host)))
}

/// Passes once the host leads nothing that another member can lead.
pub(super) fn hand_over(cx: &ClusterCx<'_>, host: &Host) -> Step {
    if !cx.state.gives_up_roles(host.id) {
        return Step::Passed;
    }
    let in_service = |other: &&Host| other.removal.is_none() && !cx.state.gives_up_roles(other.id);
    // A corrupt leader would send its database to any follower that falls behind.
    let differs = agreement::current(cx).is_some_and(agreement::Comparison::differs);
    let leads_etcd = cx.etcd_health(host).is_some_and(|health| health.is_leader);
    // An impaired successor would only pass the leadership on.
    let is_worse = |traffic, other: &Host| {
        !cx.health
            .leads_as_well(cx.state, traffic, other.id, host.id)
    };
    let voters = alarms::voters(cx).into_iter().filter(in_service);
    if leads_etcd
        && !differs
        && let Some(other) = voters
            .filter(|other| cx.etcd_ready(other))
            .min_by_key(|other| is_worse(Traffic::Etcd, other))
    {
        let effect = Effect::EtcdMoveLeader {
            leader_url: host.etcd_client_url(),
            member_id: other.etcd.member_id,
        };
        return Step::Do(effect, format!("etcd's leadership moves to {}", other.name));
    }
    let successors = cx.hosts().into_iter().filter(in_service).filter(|other| {
        cx.raft.voters.contains(&other.id) && cx.report(other.id).is_some_and(|report| !report.full)
    });
    match successors.min_by_key(|other| is_worse(Traffic::Agents, other)) {
        Some(other) if cx.leader_id == host.id => Step::Do(
            Effect::RaftTransfer { host_id: other.id },
            format!("{} transfers leadership to {}", host.name, other.name),
        ),
        _ => Step::Passed,
    }
}
