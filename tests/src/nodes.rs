//! Kubernetes nodes on lab hosts.

use std::path::{Path, PathBuf};
use std::time::Duration;

use khactl_lab::measure::now_us;
use khactl_lab::{CONTROL_PLANE_ROLE, LabOptions, NodeBinaries, Role};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::{SOON, binaries, until};

/// The binaries and images of nodes for the bundle under test, fetched if the cache lacks them.
#[track_caller]
pub fn node_binaries() -> PathBuf {
    node_binaries_for(&binaries::bundle())
}

#[track_caller]
pub(crate) fn node_binaries_for(bundle: &Path) -> PathBuf {
    let (kubernetes, _) = binaries::versions_in(bundle);
    match NodeBinaries::new(&binaries::cache(), &kubernetes).and_then(NodeBinaries::fetch) {
        Ok(dir) => dir,
        Err(error) => panic!("{error}"),
    }
}

impl Cluster {
    /// Boots idle control-plane hosts and workers. All of them can join as nodes.
    #[track_caller]
    pub fn boot_with_workers(name: &str, hosts: usize, workers: usize) -> Self {
        Self::boot_nodes_of(name, hosts, workers, &binaries::bundle())
    }

    /// The same with another bundle, and nodes of its version.
    #[track_caller]
    pub fn boot_nodes_of(name: &str, hosts: usize, workers: usize, bundle: &Path) -> Self {
        let options = LabOptions {
            hosts,
            workers,
            node_binaries: Some(node_binaries_for(bundle)),
            binaries_dir: Some(binaries::binaries_dir()),
            ..LabOptions::default()
        };
        Self::boot_lab(name, bundle, options)
    }

    /// Creates a worker token and returns its `kubeadm join` command.
    #[track_caller]
    pub fn join_command(&self, member: &str) -> String {
        let printed = self
            .khactl(member, &["token", "create", "--role", "worker"])
            .ok();
        let created: Value = serde_json::from_str(&printed).expect("JSON");
        created["join_command"]
            .as_str()
            .expect("a join command")
            .to_owned()
    }

    /// Runs the command unmodified on a host; returns the time until its Node is Ready.
    #[track_caller]
    pub fn join_node(&self, host: &str, command: &str) -> Duration {
        let began_us = now_us();
        self.run(host, "sh", &["-c", command]).ok();
        let node = format!("node/{host}");
        self.kubectl_until(&["wait", &node, "--for=condition=Ready"], SOON);
        let took = Duration::from_micros(now_us().saturating_sub(began_us));
        if self.host(host).layout().role == Role::ControlPlane {
            let label = format!("{CONTROL_PLANE_ROLE}=");
            self.kubectl_until(&["label", "--overwrite", &node, &label], SOON);
        }
        took
    }

    /// The result of `kubectl get ARGUMENTS -o json`.
    #[track_caller]
    pub fn object(&self, arguments: &[&str]) -> Value {
        let printed = self.kubectl_until(&[&["get", "-o", "json"], arguments].concat(), SOON);
        serde_json::from_str(&printed).expect("JSON")
    }

    /// Waits until an object exists and satisfies a condition; returns it.
    #[track_caller]
    pub fn await_object(
        &self,
        what: &str,
        arguments: &[&str],
        holds: impl Fn(&Value) -> bool,
    ) -> Value {
        until(what, SOON * 2, || {
            Some(self.object(arguments)).filter(&holds)
        })
    }
}
