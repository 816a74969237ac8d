//! When the add-ons may change to the images of a new node bundle. Without a registry, a Pod cannot start on a node that lacks them.

use khactl_model::nodes::{NODE_SILENT_MS, NodeConfigs, NodeFacts};
use khactl_model::spec::ClusterSpec;
use khactl_model::state::ClusterState;

use crate::nodes::has_kubelet;

/// Why the add-ons have to wait for the images of the node configurations `configs`, if they do.
///
/// Silent nodes, those in maintenance and those without such a configuration are skipped.
/// If most nodes are silent, the leader suspects its own view, and waits.
pub fn lacking_images(
    spec: &ClusterSpec,
    state: &ClusterState,
    facts: &NodeFacts,
    configs: &NodeConfigs,
    now_ms: u64,
) -> Option<String> {
    let in_service = state.nodes.records.iter().filter(|(name, node)| {
        !node.stopping
            && has_kubelet(spec, state, name)
            && !state.nodes.maintenance.contains_key(*name)
    });
    let (mut total, mut silent) = (0, Vec::new());
    for (name, _) in in_service {
        let Some(config) = configs.of(state, name).map(|config| config.id.as_str()) else {
            continue;
        };
        total += 1;
        let Some(report) = facts.report(name, now_ms) else {
            silent.push(name);
            continue;
        };
        // A node without a configuration starts with the spec's.
        if !report.config_id.is_empty() && report.imported_id.as_deref() != Some(config) {
            return Some(format!("{name} has not imported them yet"));
        }
    }
    let is_new_leader =
        facts.since_ms == 0 || now_ms.saturating_sub(facts.since_ms) < NODE_SILENT_MS;
    let name = silent
        .first()
        .filter(|_| is_new_leader || silent.len() * 2 > total)?;
    Some(super::node_turns::silent(name))
}
