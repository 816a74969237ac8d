//! What the leader writes to Node objects, and what it accepts from them.

use std::collections::BTreeMap;

use khactl_model::nodes::{KEY_MARK, NodeFacts, NodeObject};
use khactl_model::spec::{AddressPrefix, ClusterSpec, ControlPlaneNodes};
use khactl_model::state::{ClusterState, Note, RecordCommand};
use serde::{Deserialize, Serialize};

use super::has_kubelet;
use super::unfenced::is_unfenced;

const CONTROL_PLANE_ROLE: &str = "node-role.kubernetes.io/control-plane";

pub fn labels(spec: &ClusterSpec, is_member: bool) -> BTreeMap<String, String> {
    let role = is_member.then(|| (CONTROL_PLANE_ROLE.to_owned(), String::new()));
    role.into_iter()
        .chain(spec.nodes.iter().flat_map(|nodes| nodes.labels.clone()))
        .collect()
}

/// In kubectl's notation.
pub fn taints(spec: &ClusterSpec, is_member: bool) -> Vec<String> {
    let Some(nodes) = &spec.nodes else {
        return Vec::new();
    };
    let mut taints = nodes.taints.clone();
    if is_member && nodes.control_plane == ControlPlaneNodes::Tainted {
        taints.push(format!("{CONTROL_PLANE_ROLE}:NoSchedule"));
    }
    // The API refuses a Node that has two taints with the same key and effect.
    let mut seen = std::collections::BTreeSet::new();
    taints.retain(|taint| {
        khactl_model::spec::split_taint(taint)
            .is_some_and(|(key, _, effect)| seen.insert(format!("{key}:{effect}")))
    });
    taints
}

/// A copy of the list of removed nodes that the admission policy in etcd has.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedNodes {
    /// The [`Self::generation`] at the time of the copy.
    pub generation: u64,
    /// When each name was removed, in seconds since the Unix epoch.
    pub names: BTreeMap<String, i64>,
}

impl Note for RemovedNodes {
    const NAME: &str = "removed-nodes";
}

impl RemovedNodes {
    /// It changes with every restore in place, also in a cluster that has no node left, and with a repair.
    pub fn generation(state: &ClusterState) -> u64 {
        state
            .hosts
            .values()
            .map(|host| host.etcd.generation)
            .max()
            .unwrap_or(0)
    }

    /// Whether a restore has brought back the Node of a removed host. A later Node of that name is another host's.
    pub fn has_returned(&self, state: &ClusterState, name: &str, object: &NodeObject) -> bool {
        !state.nodes.records.contains_key(name)
            && object.annotations.contains_key(KEY_MARK)
            && self
                .names
                .get(name)
                .is_some_and(|at_s| object.created_at_s < *at_s)
    }
}

/// Whether a removed host's Node stays, and its kubelet has been locked out.
pub fn is_settled(state: &ClusterState, name: &str) -> bool {
    is_unfenced(state, name) && state.note::<RemovedNodes>().names.contains_key(name)
}

/// Whether something is waiting for a Node object to change.
pub fn needs_fresh_objects(
    spec: &ClusterSpec,
    state: &ClusterState,
    facts: &NodeFacts,
    now_ms: u64,
) -> bool {
    let nodes = &state.nodes;
    let is_starting = |name: &String| {
        has_kubelet(spec, state, name)
            && facts.report(name, now_ms).is_some()
            && facts.object(name).is_none_or(|object| !object.ready)
    };
    let mut objects = facts.objects.iter().flat_map(BTreeMap::values);
    nodes.removed.iter().any(|name| !is_settled(state, name))
        || nodes.fencing.restore.is_some()
        || !nodes.maintenance.is_empty()
        || nodes
            .turns
            .keys()
            .any(|name| state.node_turn(name).is_some())
        || nodes.records.keys().any(is_starting)
        || objects.any(|object| object.annotations.contains_key("khactl.io/cordoned"))
}

/// Copies the Nodes' pod ranges into the records. A kubelet can register with any range, so none is taken from another host.
pub fn pod_range_changes(
    spec: &ClusterSpec,
    state: &ClusterState,
    objects: &BTreeMap<String, NodeObject>,
) -> Vec<RecordCommand> {
    let records = &state.nodes.records;
    let is_free = |name: &String, own: &NodeObject| {
        let recorded = records.iter().filter(|(other, _)| *other != name);
        let older = objects
            .values()
            .filter(|other| other.created_at_s < own.created_at_s);
        let mut taken = recorded
            .map(|(_, node)| &node.pod_cidrs)
            .chain(older.map(|other| &other.pod_cidrs));
        !taken.any(|ranges| overlap(ranges, &own.pod_cidrs))
    };
    let mut changes = Vec::new();
    for (name, record) in records
        .iter()
        .filter(|(name, _)| has_kubelet(spec, state, name))
    {
        let is_reassigned = || {
            objects
                .values()
                .any(|other| overlap(&record.pod_cidrs, &other.pod_cidrs))
        };
        let pod_cidrs = match objects.get(name).filter(|own| !own.pod_cidrs.is_empty()) {
            Some(own) if own.pod_cidrs == record.pod_cidrs => continue,
            Some(own) if is_allocation(spec, &own.pod_cidrs) && is_free(name, own) => {
                own.pod_cidrs.clone()
            }
            // Pods keep their network while only their Node is missing.
            None if !is_reassigned() => continue,
            _ => Vec::new(),
        };
        if pod_cidrs != record.pod_cidrs {
            changes.push(RecordCommand::SetPodCidrs {
                name: name.clone(),
                pod_cidrs,
            });
        }
    }
    changes
}

fn overlap(one: &[AddressPrefix], other: &[AddressPrefix]) -> bool {
    one.iter()
        .any(|range| other.iter().any(|taken| range.overlaps(*taken)))
}

/// Whether the controller manager could have allocated these ranges.
fn is_allocation(spec: &ClusterSpec, ranges: &[AddressPrefix]) -> bool {
    let arguments = &spec.control_plane.controller_manager.extra_args;
    let mut pools = spec.effective_pod_cidr().ranges();
    ranges.iter().all(|range| {
        let (flag, default) = if range.address().is_ipv4() {
            ("node-cidr-mask-size-ipv4", 24)
        } else {
            ("node-cidr-mask-size-ipv6", 64)
        };
        let size = arguments
            .get(flag)
            .or_else(|| arguments.get("node-cidr-mask-size"));
        range.prefix()
            == size
                .and_then(|text| text.parse::<u8>().ok())
                .unwrap_or(default)
            && range.address() == range.network()
            && pools
                .next()
                .is_some_and(|pool| pool.contains(range.network()) && pool.contains(range.last()))
    })
}
