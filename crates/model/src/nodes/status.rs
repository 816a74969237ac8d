//! Nodes in `khactl status` and `khactl node list`. Scripts depend on these fields.

use serde::{Deserialize, Serialize};

/// The nodes with a kubelet that khactl runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodesSummary {
    pub total: u32,
    /// Those that report, are healthy, have a Ready Node, and have no fault in the pod network.
    pub ready: u32,
    /// Those that run the spec's bundle and configuration.
    pub up_to_date: u32,
    pub reboot_required: u32,
    /// The most urgent nodes whose state is not `ready`.
    pub troubled: Vec<NodeStatus>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    pub name: String,
    pub address: String,
    /// `node` or `control-plane`.
    pub role: String,
    /// Empty if it is in none.
    pub pool: String,
    /// `ready`, `not-ready`, `joining`, `silent`, `draining`, `updating`, `rebooting`, `maintenance` or `removing`; `unknown` while
    /// a new leader lacks its report or its Node.
    pub state: String,
    /// See [`NodesSummary::ready`].
    pub ready: bool,
    pub up_to_date: bool,
    pub unschedulable: bool,
    pub reboot_required: bool,
    pub agent_version: String,
    pub kubelet_version: String,
    pub containerd_version: String,
    pub boot_id: String,
    pub pod_cidrs: Vec<String>,
}
