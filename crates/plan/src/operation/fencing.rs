//! Where fencing meets the control plane's operations and quorums. The other conditions are in [`crate::nodes::fencing`].

use khactl_model::state::Role;

use super::conflicts::{Wanted, blocker};
use crate::cluster::cx::ClusterCx;
use crate::cluster::membership::quorum::Group;
use crate::cluster::step::Step;
use crate::failover::lease_profile::LEASE_PEER_TIMEOUT_MS;

/// A restore's step before it stops the API. Nothing would turn off the StatefulSet controller of a host that runs without its agent.
pub(super) fn controllers_can_stop(cx: &ClusterCx<'_>) -> Step {
    let state = cx.state;
    if state.nodes.records.is_empty() || state.restore_stops_api() {
        return Step::Passed;
    }
    let vip = cx
        .report(cx.leader_id)
        .and_then(|report| report.vip.as_ref());
    let peers = vip.iter().flat_map(|vip| &vip.measured.peers);
    let unsupervised = peers
        .filter(|peer| peer.silent_ms <= LEASE_PEER_TIMEOUT_MS && cx.report(peer.host_id).is_none())
        .filter_map(|peer| state.host_by_id(peer.host_id))
        .find(|host| host.role == Role::ControlPlane);
    unsupervised.map_or(Step::Passed, |host| {
        let why = format!(
            "{} runs, but its agent does not report, so its controllers could start a stateful Pod twice. Start khad there, or \
             power the host off",
            host.name
        );
        Step::Wait(why, None)
    })
}

/// A member that only seems lost may be what keeps a quorum alive.
pub fn obstacle(cx: &ClusterCx<'_>, name: &str) -> Option<String> {
    blocker(cx.state, Wanted::AutomaticFence, None).or_else(|| {
        let id = cx.state.hosts.get(name)?.id;
        if id == cx.leader_id {
            return Some("it leads the agents".to_owned());
        }
        let needs = |group: &Group| group.holds(cx, id) && !group.while_down(cx, id).has_majority();
        let group = [Group::Raft, Group::Etcd].into_iter().find(needs)?;
        Some(format!("{} has no quorum without it", group.name()))
    })
}
