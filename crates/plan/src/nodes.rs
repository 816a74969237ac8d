//! Decisions about the nodes that khactl runs: who may join, what each is told, and what their Node objects mean.

pub mod copies;
mod desired;
pub mod fencing;
mod image_pruning;
#[cfg(test)]
mod keepalive_tests;
mod key_rollout;
pub mod lost;
mod objects;
pub mod pools;
pub mod protection;
mod pulls;
#[cfg(test)]
mod tests;
pub mod unfenced;

use std::net::IpAddr;

use khactl_model::event::AUTOMATION;
use khactl_model::nodes::{EVENTS_MAX, NodeFacts, NodeReport, PATHS_MAX, overlay_address};
use khactl_model::spec::{AddressPrefix, ClusterSpec, ControlPlaneNodes, PodNetwork};
use khactl_model::state::{ClusterState, Host, Role};

pub use desired::{Assignment, Common, config, peers};
pub use key_rollout::{KeyRollout, KubeletKeys};
pub use objects::{
    RemovedNodes, is_settled, labels, needs_fresh_objects, pod_range_changes, taints,
};
pub use pulls::pulls;

const REPORT_PROBLEMS_MAX: usize = 8;
const REPORT_TEXT_MAX: usize = 400;
const REPORT_FIELD_MAX: usize = 80;

/// Whether khactl runs a kubelet on that host.
pub fn has_kubelet(spec: &ClusterSpec, state: &ClusterState, name: &str) -> bool {
    state.nodes.records.contains_key(name)
        && (members_run_kubelets(spec) || !state.hosts.contains_key(name))
}

pub fn members_run_kubelets(spec: &ClusterSpec) -> bool {
    let nodes = spec.nodes.as_ref();
    nodes.is_some_and(|nodes| nodes.control_plane != ControlPlaneNodes::None)
}

fn has_builtin_network(spec: &ClusterSpec) -> bool {
    let nodes = spec.nodes.as_ref();
    nodes.is_some_and(|nodes| nodes.network == PodNetwork::Builtin)
}

pub fn adds_builtin_network(present: &ClusterSpec, next: &ClusterSpec) -> bool {
    !has_builtin_network(present) && has_builtin_network(next)
}

/// Whether a change of the spec drains and updates the nodes that are in no pool.
pub fn causes_rollout(present: &ClusterSpec, next: &ClusterSpec) -> bool {
    let both = present.nodes.as_ref().zip(next.nodes.as_ref());
    both.is_some_and(|(old, new)| {
        config(present, &old.bundle, "").id != config(next, &new.bundle, "").id
    })
}

/// Whether the leader deletes a Node, given the key in its annotation. A former member's Node without one is another kubelet's.
pub fn deletes_object(state: &ClusterState, name: &str, key_pin: &str) -> bool {
    state.nodes.removed.contains(name)
        && (!key_pin.is_empty() || !state.nodes.removed_members.contains(name))
}

/// Whether a member's node agent has anything to run.
pub fn member_needs_record(spec: &ClusterSpec, host: &Host) -> bool {
    host.role == Role::ControlPlane
        && host.removal.is_none()
        && (members_run_kubelets(spec) || has_builtin_network(spec))
}

/// Why no node can have this address.
pub fn address_fault(
    spec: &ClusterSpec,
    state: &ClusterState,
    address: IpAddr,
) -> Option<&'static str> {
    let is_overlay = |range: AddressPrefix| {
        (overlay_address(0, range).address()..=overlay_address(u64::MAX, range).address())
            .contains(&address)
    };
    let same_family = |host: &Host| host.address.is_ipv4() == address.is_ipv4();
    let (pods, builtin) = (spec.effective_pod_cidr(), has_builtin_network(spec));
    if address.is_loopback()
        || address.is_unspecified()
        || address.is_multicast()
        || address != address.to_canonical()
    {
        Some("is not the address of one host")
    } else if spec
        .vip
        .addresses
        .iter()
        .any(|vip| vip.address() == address)
    {
        Some("is the cluster's VIP")
    } else if pods.contains(address) || (builtin && pods.ranges().any(is_overlay)) {
        Some("is in the pod network")
    } else if spec.effective_service_cidr().contains(address) {
        Some("is in the service network")
    } else if builtin && !state.hosts.values().any(same_family) {
        Some("is not in the IP family of the members' addresses")
    } else {
        None
    }
}

/// Limits what a node can put into the leader's memory and an operator's terminal, and keeps it from blaming another host.
pub fn sanitize(name: &str, report: &mut NodeReport) {
    let limit = |text: &mut String, length: usize| {
        let printable = text.chars().map(|c| if c.is_control() { ' ' } else { c });
        *text = printable.take(length).collect();
    };
    for field in [
        &mut report.version,
        &mut report.boot_id,
        &mut report.config_id,
        &mut report.fetched_id,
        &mut report.kubelet_version,
        &mut report.containerd_version,
        &mut report.rejected_id,
    ]
    .into_iter()
    .chain(&mut report.imported_id)
    {
        limit(field, REPORT_FIELD_MAX);
    }
    report.events.truncate(EVENTS_MAX);
    report.events.shrink_to_fit();
    for event in &mut report.events {
        (event.host, event.kind, event.actor) = (name.into(), AUTOMATION.into(), String::new());
        limit(&mut event.action, REPORT_FIELD_MAX);
        limit(&mut event.message, REPORT_TEXT_MAX);
        limit(&mut event.cause, REPORT_TEXT_MAX);
    }
    report.held_back.truncate(REPORT_PROBLEMS_MAX);
    report.held_back.shrink_to_fit();
    for held in &mut report.held_back {
        for field in [&mut held.action, &mut held.subject, &mut held.reason] {
            limit(field, REPORT_FIELD_MAX);
        }
        limit(&mut held.evidence, REPORT_TEXT_MAX);
    }
    report.paths.truncate(PATHS_MAX);
    report.paths.shrink_to_fit();
    report.problems.truncate(REPORT_PROBLEMS_MAX);
    report.problems.shrink_to_fit();
    report.advisories.truncate(REPORT_PROBLEMS_MAX);
    report.advisories.shrink_to_fit();
    for problem in report.problems.iter_mut().chain(&mut report.advisories) {
        name.clone_into(&mut problem.host);
        problem.host.shrink_to_fit();
        limit(&mut problem.code, REPORT_FIELD_MAX);
        limit(&mut problem.subject, REPORT_FIELD_MAX);
        limit(&mut problem.text, REPORT_TEXT_MAX);
        limit(&mut problem.advice, REPORT_TEXT_MAX);
    }
}

/// Why a phase of a CA rotation cannot end yet: a node that misses one would no longer trust its cluster.
pub fn rotation_blocker(state: &ClusterState, facts: &NodeFacts, now_ms: u64) -> Option<String> {
    let is_behind = |name: &str| {
        let last = facts.reports.get(name);
        last.is_none_or(|(report, _)| report.keys_revision != state.keys.revision)
    };
    let records = state.nodes.records.iter();
    let behind = records.filter(|(name, node)| !node.stopping && is_behind(name));
    let (name, _) = behind.min_by_key(|(name, _)| facts.report(name, now_ms).is_some())?;
    Some(if let Some(report) = facts.report(name, now_ms) {
        // Only the code: this text may enter the journal, and a problem's text may keep changing.
        let problem = report
            .problems
            .first()
            .map(|problem| format!(", and reports {} (see `khactl status`)", problem.code));
        format!(
            "node {name} is updating its CAs and certificates{}",
            problem.unwrap_or_default()
        )
    } else {
        format!(
            "node {name} is not reporting; start khanode there, or run `khactl remove {name}` if the host is permanently lost"
        )
    })
}
