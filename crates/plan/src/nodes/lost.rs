//! Finds the nodes that have lost power or their network, and decides what follows (docs/recovering/lost-nodes.md).
//!
//! ```text
//! each member's Probes ──► observations ──► the leader's verdict ──► Pods leave their Services, connections are reset
//!                          (exchanged)
//! ```

mod probes;
#[cfg(test)]
mod tests;
mod verdict;

use std::collections::BTreeSet;

use khactl_model::automation::Switch;
use khactl_model::nodes::{NodeFacts, Peer, Reach};
use khactl_model::spec::ClusterSpec;
use khactl_model::state::ClusterState;

pub use probes::{KUBELET_PORT, Probes, Target};
pub use verdict::{Evidence, Verdict};

/// A reset cannot be undone, so connections get this long to outlast an interruption.
const RESET_AFTER_MS: u64 = 10_000;
/// Every node probes each of these before it resets a connection.
const RESET_NODES_MAX: usize = 100;

/// Whether khactl acts on lost nodes. Otherwise it only reports them.
pub fn acts(spec: &ClusterSpec, state: &ClusterState) -> bool {
    Switch::LostNodes.is_on(spec, state.feature_level)
}

/// A host that is off on purpose says nothing about the measurement.
fn is_in_service(state: &ClusterState, name: &str) -> bool {
    let nodes = &state.nodes;
    nodes.records.get(name).is_some_and(|node| !node.stopping)
        && nodes.fencing.confirmed(name).is_none()
        && !nodes.maintenance.contains_key(name)
}

/// The nodes whose Pods leave their Services.
pub fn withdrawn(spec: &ClusterSpec, state: &ClusterState, facts: &NodeFacts) -> BTreeSet<String> {
    if facts.mass_loss || !acts(spec, state) {
        return BTreeSet::new();
    }
    let lost = facts.reach.iter().filter(|(_, reach)| reach.is_lost());
    lost.map(|(name, _)| name.clone()).collect()
}

/// Whether a Pod on this Node can take over a lost Pod's traffic. Only Kubernetes knows about a Node that khactl does not run.
pub fn can_take_over(state: &ClusterState, facts: &NodeFacts, name: &str) -> bool {
    facts.reach(name) == Reach::Answers || !state.nodes.records.contains_key(name)
}

/// The nodes to whose Pods the open connections are reset.
pub fn to_reset(
    spec: &ClusterSpec,
    state: &ClusterState,
    facts: &NodeFacts,
    now_ms: u64,
) -> Vec<Peer> {
    let is_due = |name: &&String| matches!(facts.reach(name), Reach::Unreachable { since_ms, .. } if now_ms >= since_ms + RESET_AFTER_MS);
    let lost = withdrawn(spec, state, facts);
    let records = lost
        .iter()
        .filter(is_due)
        .filter_map(|name| state.nodes.records.get(name));
    let peers = records.map(|record| Peer {
        address: record.address,
        ranges: record.pod_cidrs.clone(),
    });
    peers.take(RESET_NODES_MAX).collect()
}
