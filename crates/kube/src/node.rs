//! The few fields of a Node that khactl reads.

use serde::Deserialize;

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
struct Metadata {
    name: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct Spec {
    taints: Vec<Taint>,
}

#[derive(Debug, Clone, Deserialize)]
struct Taint {
    key: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Status {
    node_info: NodeInfo,
    addresses: Vec<Address>,
    conditions: Vec<Condition>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct NodeInfo {
    kubelet_version: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct Address {
    address: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct Condition {
    r#type: String,
    status: String,
}

impl Node {
    pub fn name(&self) -> &str {
        &self.metadata.name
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

    pub(crate) fn is_ready(&self) -> bool {
        self.ready() == Some("True")
    }

    /// Whether it has become able to run Pods. A lost Node still counts, so that CoreDNS is not restarted during an outage.
    pub fn counts_for_spread(&self) -> bool {
        let starting = |taint: &Taint| taint.key == "node.kubernetes.io/not-ready";
        matches!(self.ready(), Some("True" | "Unknown")) && !self.spec.taints.iter().any(starting)
    }

    fn ready(&self) -> Option<&str> {
        let mut conditions = self.status.conditions.iter();
        let ready = conditions.find(|condition| condition.r#type == "Ready")?;
        Some(&ready.status)
    }
}

/// Every Node.
pub async fn list(api: &Api) -> Result<Vec<Node>, ApiError> {
    api.list("/api/v1/nodes").await
}
