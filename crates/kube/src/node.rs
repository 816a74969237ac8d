//! The few fields of a Node that khactl reads.

use std::net::{IpAddr, Ipv6Addr};

use serde::Deserialize;

use crate::api::escape;
use crate::metadata::{Metadata, nullable};
use crate::timestamp::{Time, unix_seconds};
use crate::{Api, ApiError};

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Node {
    metadata: Metadata,
    spec: Spec,
    status: Status,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct Spec {
    taints: Vec<Taint>,
    unschedulable: bool,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Taint {
    pub(crate) key: String,
    pub(crate) value: String,
    pub(crate) effect: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Status {
    pub(crate) node_info: NodeInfo,
    pub(crate) addresses: Vec<Address>,
    pub(crate) conditions: Vec<Condition>,
    daemon_endpoints: DaemonEndpoints,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct DaemonEndpoints {
    kubelet_endpoint: Endpoint,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Endpoint {
    port: i64,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct NodeInfo {
    pub(crate) kubelet_version: String,
    #[serde(rename = "bootID", deserialize_with = "nullable")]
    pub(crate) boot_id: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Address {
    r#type: String,
    pub(crate) address: String,
}

/// A status condition. Pods and workloads have the same fields.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Condition {
    pub(crate) r#type: String,
    pub(crate) status: String,
    pub(crate) reason: String,
    last_transition_time: Option<Time>,
}

impl Condition {
    pub(crate) fn since_s(&self) -> i64 {
        unix_seconds(self.last_transition_time.as_ref())
    }
}

/// The label with a managed node's address of the other IP family, as its Node first had it. A kubelet cannot change it.
pub(crate) const SECOND_ADDRESS: &str = "node-restriction.kubernetes.io/khactl-second-address";

/// The value of [`SECOND_ADDRESS`]. A label cannot have colons.
pub(crate) fn address_label(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => format!("{:032x}", Ipv6Addr::to_bits(address)),
    }
}

impl Node {
    pub fn name(&self) -> &str {
        &self.metadata.name
    }

    pub(crate) fn label(&self, key: &str) -> Option<&str> {
        self.metadata.labels.get(key).map(String::as_str)
    }

    /// As its kubelet reports it, such as `v1.34.3`.
    pub fn kubelet_version(&self) -> &str {
        &self.status.node_info.kubelet_version
    }

    /// Its name and the addresses that its kubelet reports.
    pub(crate) fn claims(&self) -> impl Iterator<Item = &str> {
        let addresses = self.status.addresses.iter();
        std::iter::once(self.name()).chain(addresses.map(|entry| entry.address.as_str()))
    }

    pub fn has_address(&self, address: IpAddr) -> bool {
        self.claims().any(|claim| claim.parse() == Ok(address))
    }

    /// Where an API server with these comma-separated address types connects to the kubelet.
    /// `None` for a lost Node, whose address may be another machine's by now.
    pub fn kubelet_endpoint(&self, types: &str) -> Option<(&str, u16)> {
        let port = u16::try_from(self.status.daemon_endpoints.kubelet_endpoint.port).ok()?;
        let addresses = &self.status.addresses;
        let of_type = |wanted: &str| addresses.iter().find(|entry| entry.r#type == wanted);
        let entry = types.split(',').find_map(of_type)?;
        (port != 0 && self.ready() != Some("Unknown")).then_some((&entry.address, port))
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.ready() == Some("True")
    }

    /// Whether it has become able to run Pods. A lost Node still counts, so that CoreDNS is not restarted during an outage.
    pub fn counts_for_spread(&self) -> bool {
        let starting = |taint: &Taint| taint.key == "node.kubernetes.io/not-ready";
        matches!(self.ready(), Some("True" | "Unknown")) && !self.spec.taints.iter().any(starting)
    }

    /// Ready and not cordoned.
    pub(crate) fn is_schedulable(&self) -> bool {
        self.is_ready() && !self.spec.unschedulable
    }

    pub(crate) fn taints(&self) -> &[Taint] {
        &self.spec.taints
    }

    pub(crate) fn has_condition(&self, kind: &str) -> bool {
        let mut conditions = self.status.conditions.iter();
        conditions.any(|found| found.r#type == kind && found.status == "True")
    }

    pub(crate) fn ready_condition(&self) -> Option<&Condition> {
        let mut conditions = self.status.conditions.iter();
        conditions.find(|condition| condition.r#type == "Ready")
    }

    fn ready(&self) -> Option<&str> {
        Some(&self.ready_condition()?.status)
    }
}

pub(crate) fn node_path(name: &str) -> String {
    format!("/api/v1/nodes/{}", escape(name))
}

pub(crate) fn pods_path(node: &str) -> String {
    let node = escape(node);
    format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}")
}

/// Every Node.
pub async fn list(api: &Api) -> Result<Vec<Node>, ApiError> {
    api.list("/api/v1/nodes").await
}
