//! Clusters whose nodes khactl runs.

use std::path::{Path, PathBuf};
use std::time::Duration;

use khactl_lab::{ADDONS, LabOptions, NodeBinaries};
use khactl_model::nodes::NodeStatus;
use serde::Deserialize;

use crate::cluster::Cluster;
use crate::nodes::node_binaries_for;
use crate::{LONG, binaries, until};

/// The line of `spec.addons` that declines kube-router, of which the lab has no image.
pub const NO_POLICIES: &str = "    networkPolicy: {enabled: false}\n";

/// What `khactl node list -o json` prints.
#[derive(Deserialize)]
struct Listed {
    nodes: Vec<NodeStatus>,
}

/// The node bundle of the same Kubernetes version as a control-plane bundle, fetched if the cache lacks it.
#[track_caller]
pub fn node_bundle_for(bundle: &Path) -> PathBuf {
    let (kubernetes, _) = binaries::versions_in(bundle);
    match NodeBinaries::new(&binaries::cache(), &kubernetes).and_then(|found| found.node_bundle()) {
        Ok(directory) => directory,
        Err(error) => panic!("{error}"),
    }
}

/// A lab whose control-plane hosts and nodes run khanode.
#[track_caller]
pub fn node_lab(hosts: usize, nodes: usize, bundle: &Path) -> LabOptions {
    LabOptions {
        hosts,
        nodes,
        node_binaries: Some(node_binaries_for(bundle)),
        node_bundle: Some(node_bundle_for(bundle)),
        binaries_dir: Some(binaries::binaries_dir()),
        ..LabOptions::default()
    }
}

impl Cluster {
    /// Boots control-plane hosts and nodes; their agents are idle.
    #[track_caller]
    pub fn boot_with_nodes(name: &str, hosts: usize, nodes: usize, bundle: &Path) -> Self {
        Self::boot_lab(name, bundle, node_lab(hosts, nodes, bundle))
    }

    /// `spec.nodes` with these fields in flow style, and then `spec.addons` with [`NO_POLICIES`].
    #[track_caller]
    pub fn node_sections(&self, fields: &str) -> String {
        let bundle = self.lab().node_bundle_inside().expect("a lab with nodes");
        format!(
            "  nodes: {{bundle: {}, {fields}}}\n{ADDONS}{NO_POLICIES}",
            bundle.display()
        )
    }

    /// Creates a node token and returns its `khactl join` command.
    #[track_caller]
    pub fn node_join_command(&self) -> String {
        self.sh(
            "cp1",
            "khactl token create --role node --print-join-command",
        )
    }

    /// Joins the lab's nodes one by one; returns for each the time until its Node is Ready.
    #[track_caller]
    pub fn join_nodes(&self) -> Vec<Duration> {
        let mut times = Vec::new();
        for node in self.lab().nodes() {
            let took = self.join_node(node.name(), &self.node_join_command());
            self.step(&format!(
                "{}: {took:.1?} from the join command to Ready",
                node.name()
            ));
            times.push(took);
        }
        times
    }

    /// The result of `khactl node list` on the first member that has one.
    pub fn node_list(&self) -> Option<Vec<NodeStatus>> {
        self.lab().hosts().iter().find_map(|host| {
            let mut command = host.exec("khactl").ok()?;
            let printed = command.args(["-o", "json", "node", "list"]).output().ok()?;
            Some(
                serde_json::from_slice::<Listed>(&printed.stdout)
                    .ok()?
                    .nodes,
            )
        })
    }

    /// Waits until a node's status satisfies a condition.
    #[track_caller]
    pub fn await_node(&self, name: &str, what: &str, holds: impl Fn(&NodeStatus) -> bool) {
        until(&format!("node {name} {what}"), LONG, || {
            let mut nodes = self.node_list()?.into_iter();
            nodes.find(|node| node.name == name && holds(node))
        });
    }

    /// Waits until these nodes are ready in their current boot, up to date and not cordoned.
    #[track_caller]
    pub fn await_nodes(&self, names: &[&str]) {
        for name in names {
            self.await_node(name, "is ready, up to date and not cordoned", |node| {
                let current = self.host(name).boot_id().as_ref() == Some(&node.boot_id);
                current && node.state == "ready" && node.up_to_date && !node.unschedulable
            });
        }
    }
}
