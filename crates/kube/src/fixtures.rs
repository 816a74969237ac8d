//! Specs, states and Nodes for tests.

use khactl_model::command::{Command, CreateCluster, Entry};
use khactl_model::spec::{ClusterSpec, ValidSpec};
use khactl_model::state::ClusterState;
use serde_json::{Value, json};

use crate::node::Node;

/// A spec with these lines below `spec` and these fields in `controlPlane`.
pub(crate) fn spec(version: &str, control_plane: &str, rest: &str) -> ValidSpec {
    let text = format!(
        "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  vip: {{addresses: [10.0.0.100/24]}}\n  \
         controlPlane: {{kubernetesVersion: {version}, bundle: /b, {control_plane}}}\n  {rest}\n"
    );
    ClusterSpec::parse(&text).unwrap_or_else(|problems| panic!("{problems}"))
}

/// A cluster whose only host is cp1 at 10.0.0.11.
pub(crate) fn state(spec: &ValidSpec) -> ClusterState {
    let mut state = ClusterState::default();
    let command = Command::CreateCluster(CreateCluster {
        id: String::new(),
        name: spec.name.clone(),
        spec_yaml: spec.to_yaml(),
        host_name: "cp1".to_owned(),
        address: [10, 0, 0, 11].into(),
        key_pin: String::new(),
        authorities: Vec::new(),
        secrets: Vec::new(),
    });
    state
        .apply(&Entry {
            actor: String::new(),
            at_ms: 0,
            command,
        })
        .unwrap();
    state
}

pub(crate) fn node(name: &str, addresses: &[&str], ready: &str) -> Node {
    let addresses: Vec<Value> = addresses
        .iter()
        .map(|address| json!({"address": address}))
        .collect();
    let status =
        json!({"addresses": addresses, "conditions": [{"type": "Ready", "status": ready}]});
    serde_json::from_value(json!({"metadata": {"name": name}, "status": status})).unwrap()
}
