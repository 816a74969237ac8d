//! The state of each node, from its record, its report and its Node object.

mod advisories;
mod lost;
mod paths;
mod pools;
mod problems;

use khactl_model::nodes::{NODE_SILENT_MS, NodeFacts, NodeReport, NodeStatus, NodesSummary};
use khactl_model::spec::{ClusterSpec, PodNetwork};
use khactl_model::state::{ClusterState, NodeRecord};
use khactl_model::status::ClusterStatus;
use khactl_model::status::states;

use super::downtime;
use crate::nodes::has_kubelet;
use paths::Paths;

pub use lost::NETWORK_DOWN_TAINT;
pub use problems::Coverage;

/// The time to fetch the bundle and become Ready.
const JOIN_MS: u64 = 120_000;
const TROUBLED_MAX: usize = 20;
const FIELD_CHARS_MAX: usize = 64;

/// The most urgent comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Silent,
    Fenced,
    NotReady,
    Removing,
    Rebooting,
    Updating,
    Draining,
    Joining,
    Maintenance,
    /// A new leader still lacks the report or the Node object.
    Unknown,
    Ready,
}

/// The values of [`NodeStatus::state`], in the order of `Phase`.
pub const STATES: [&str; 11] = [
    states::SILENT,
    "fenced",
    "not-ready",
    "removing",
    "rebooting",
    "updating",
    "draining",
    states::JOINING,
    "maintenance",
    "unknown",
    states::READY,
];

/// What the leader knows of the nodes.
#[derive(Debug, Clone, Copy)]
pub struct NodesView<'a> {
    pub spec: &'a ClusterSpec,
    pub state: &'a ClusterState,
    pub facts: &'a NodeFacts,
    /// The clock of `facts`.
    pub boot_ms: u64,
    /// The clock of `state`.
    pub wall_ms: i64,
}

impl NodesView<'_> {
    /// The nodes with a kubelet, by name.
    pub fn list(&self) -> Vec<NodeStatus> {
        self.list_with(&Paths::assess(self))
    }

    fn list_with(&self, paths: &Paths<'_>) -> Vec<NodeStatus> {
        let records = self.state.nodes.records.iter();
        records
            .filter(|(name, _)| has_kubelet(self.spec, self.state, name))
            .map(|(name, record)| self.status(name, record, paths))
            .collect()
    }

    /// Adds the summary and the problems.
    pub fn describe(&self, status: &mut ClusterStatus) -> Coverage {
        let Some(spec) = &self.spec.nodes else {
            return Coverage::default();
        };
        let paths = Paths::assess(self);
        status.nodes = Some(summarize(self.list_with(&paths)));
        status.advisories.extend(advisories::all(self));
        status.pod_network = (spec.network == PodNetwork::Builtin).then(|| paths.status());
        problems::add(self, spec, paths, status)
    }

    /// Whether every running node has had time to find this leader.
    fn is_settled(&self) -> bool {
        self.facts.since_ms > 0
            && self.boot_ms.saturating_sub(self.facts.since_ms) >= NODE_SILENT_MS
    }

    /// The phase, apart from anything that is planned for the node.
    fn health(&self, name: &str) -> Phase {
        match self.facts.report(name, self.boot_ms) {
            _ if self.is_lost(name) => Phase::Silent,
            None if self.is_settled() => Phase::Silent,
            None => Phase::Unknown,
            Some(report) if !report.healthy => Phase::NotReady,
            Some(_) if !has_kubelet(self.spec, self.state, name) => Phase::Ready,
            Some(_) if self.facts.objects.is_none() => Phase::Unknown,
            Some(_) if self.facts.object(name).is_some_and(|node| node.ready) => Phase::Ready,
            Some(_) => Phase::NotReady,
        }
    }

    fn phase(&self, name: &str, record: &NodeRecord) -> Phase {
        let (state, health) = (self.state, self.health(name));
        if record.stopping
            || state
                .hosts
                .get(name)
                .is_some_and(|host| host.removal.is_some())
        {
            return Phase::Removing;
        }
        if state.holds_node(name) {
            return Phase::Fenced;
        }
        if state.nodes.maintenance.contains_key(name) {
            return Phase::Maintenance;
        }
        if let Some(turn) = state.node_turn(name)
            && (health == Phase::Ready || downtime::is_in_turn(state, name, self.wall_ms))
        {
            return match (turn.started, &turn.reboot_from) {
                (false, _) => Phase::Draining,
                (true, None) => Phase::Updating,
                (true, Some(_)) => Phase::Rebooting,
            };
        }
        let fell_silent = health == Phase::Silent && self.facts.reports.contains_key(name);
        if health != Phase::Ready
            && !fell_silent
            && self.wall_ms.abs_diff(record.admitted_at_ms) < JOIN_MS
        {
            return Phase::Joining;
        }
        health
    }

    /// A silent node shows the versions of its last report.
    fn status(&self, name: &str, record: &NodeRecord, paths: &Paths<'_>) -> NodeStatus {
        let is_cut_off = paths.affected.contains(name);
        let phase = match self.phase(name, record) {
            Phase::Ready if is_cut_off => Phase::NotReady,
            phase => phase,
        };
        let empty = NodeReport::default();
        let report = self
            .facts
            .reports
            .get(name)
            .map_or(&empty, |(last, _)| last);
        let role = if self.state.hosts.contains_key(name) {
            states::CONTROL_PLANE
        } else {
            states::NODE
        };
        NodeStatus {
            name: name.to_owned(),
            address: record.address.to_string(),
            role: role.to_owned(),
            pool: self.state.pool_of(name).unwrap_or_default().to_owned(),
            state: STATES[phase as usize].to_owned(),
            ready: self.health(name) == Phase::Ready && !is_cut_off,
            up_to_date: self
                .facts
                .configs
                .of(self.state, name)
                .is_some_and(|config| config.id == report.config_id),
            unschedulable: self
                .facts
                .object(name)
                .is_some_and(|node| node.unschedulable),
            reboot_required: report.reboot_required,
            agent_version: field(&report.version),
            kubelet_version: field(&report.kubelet_version),
            containerd_version: field(&report.containerd_version),
            boot_id: field(&report.boot_id),
            pod_cidrs: record.pod_cidrs.iter().map(ToString::to_string).collect(),
        }
    }
}

/// A node is not trusted, and its words reach terminals.
fn field(text: &str) -> String {
    text.chars()
        .filter(char::is_ascii_graphic)
        .take(FIELD_CHARS_MAX)
        .collect()
}

/// Keeps the `limit` most urgent nodes.
pub fn keep_urgent(nodes: &mut Vec<NodeStatus>, limit: usize) {
    nodes.sort_by_key(|node| STATES.iter().position(|state| *state == node.state));
    nodes.truncate(limit);
}

pub fn summarize(mut nodes: Vec<NodeStatus>) -> NodesSummary {
    let mut summary = NodesSummary::default();
    for node in &nodes {
        summary.total += 1;
        summary.ready += u32::from(node.ready);
        summary.up_to_date += u32::from(node.up_to_date);
        summary.reboot_required += u32::from(node.reboot_required);
    }
    nodes.retain(|node| node.state != states::READY);
    keep_urgent(&mut nodes, TROUBLED_MAX);
    summary.troubled = nodes;
    summary
}

#[cfg(test)]
mod tests;
