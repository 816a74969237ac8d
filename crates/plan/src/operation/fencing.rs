//! Where fencing meets the control plane's operations and quorums. The other conditions are in [`crate::nodes::fencing`].

use super::conflicts::{Wanted, blocker};
use crate::cluster::cx::ClusterCx;
use crate::cluster::membership::quorum::Group;
use crate::cluster::step::Step;
use crate::nodes::fencing::View;

/// A restore's step before it stops the API. A node that has stopped stays stopped, also through a reboot.
pub(super) fn nodes_stopped(cx: &ClusterCx<'_>) -> Step {
    let view = View {
        spec: cx.spec,
        state: cx.state,
        facts: cx.nodes,
        now_ms: cx.now_ms,
    };
    match view.unstopped_for_restore().first() {
        Some(name) if !cx.state.restore_stops_api() => Step::Wait(
            format!(
                "{name} must stop its Pods, because the backup may have Pods that a fence has moved from there. If it is lost, \
                 power it off, and either remove it, or abort the restore and fence it"
            ),
            None,
        ),
        _ => Step::Passed,
    }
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
