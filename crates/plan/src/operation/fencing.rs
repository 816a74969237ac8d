//! What in the control plane keeps the leader from powering off a node. The other conditions are in [`crate::nodes::fencing`].

use super::conflicts::{Wanted, blocker};
use crate::cluster::cx::ClusterCx;
use crate::cluster::membership::quorum::Group;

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
