//! A web server on one node, which shows whether that node's Pods work.

use anyhow::{Context, Result, ensure};
use khactl_lab::measure::now_us;
use khactl_lab::{BUSYBOX_IMAGE, CLIENT};
use serde_json::{Value, json};

use crate::wait::try_until;
use crate::{Cluster, LONG, SOON};

const HOST_PORT: u16 = 8081;
const NODE_PORT: u16 = 30081;
/// The page needs packets of the full MTU, and ends with the Pod's name. The Pod never writes to its volumes.
const SERVE: &str = "cd /tmp; { yes | head -c 20000; hostname; } >index.html; exec httpd -f";

/// It tolerates every taint, so Kubernetes does not evict it from a broken node.
#[derive(Debug)]
pub struct WebPod<'a> {
    cluster: &'a Cluster,
    node: &'a str,
    name: String,
    has_ports_and_volumes: bool,
}

impl<'a> WebPod<'a> {
    /// Creates one that only the pod network reaches.
    pub fn plain(cluster: &'a Cluster, node: &'a str) -> Self {
        Self::new(cluster, node, false)
    }

    /// Creates one with a hostPort, a NodePort, an emptyDir and a hostPath. A cluster has room for one.
    pub(super) fn with_ports_and_volumes(cluster: &'a Cluster, node: &'a str) -> Self {
        let pod = Self::new(cluster, node, true);
        cluster.create(&json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": pod.name},
            "spec": {"type": "NodePort", "selector": {"app": pod.name}, "ports": [{"port": 80, "nodePort": NODE_PORT}]},
        }));
        pod
    }

    fn new(cluster: &'a Cluster, node: &'a str, has_ports_and_volumes: bool) -> Self {
        let name = format!("web-{}", now_us());
        let pod = Self {
            cluster,
            node,
            name,
            has_ports_and_volumes,
        };
        pod.create();
        pod
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn create(&self) {
        let mut container = json!({"name": "web", "image": BUSYBOX_IMAGE, "imagePullPolicy": "Never", "args": ["-c", SERVE]});
        let mut volumes = json!([]);
        if self.has_ports_and_volumes {
            self.cluster.allow_privileged_pods();
            container["ports"] = json!([{"containerPort": 80, "hostPort": HOST_PORT}]);
            container["volumeMounts"] = json!([{"name": "empty", "mountPath": "/empty"}, {"name": "host", "mountPath": "/host"}]);
            volumes = json!([
                {"name": "empty", "emptyDir": {}},
                {"name": "host", "hostPath": {"path": "/var/lib/web", "type": "DirectoryOrCreate"}},
            ]);
        }
        self.cluster.create(&json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": self.name, "labels": {"app": self.name}},
            "spec": {
                "nodeName": self.node, "terminationGracePeriodSeconds": 1, "tolerations": [{"operator": "Exists"}],
                "containers": [container], "volumes": volumes,
            },
        }));
    }

    pub(super) fn is_deleted(&self) -> bool {
        let found = self.cluster.kubectl(&["get", "pod", &self.name]);
        found.stderr.contains("NotFound")
    }

    /// Also waits until its ports are free.
    pub fn delete(self) {
        let delete = [
            "delete",
            "--ignore-not-found",
            "--timeout=30s",
            "pod,service",
            &self.name,
        ];
        self.cluster.kubectl_until(&delete, LONG);
    }

    /// Tries each way to the Pod once: from cp1 and the other nodes' client Pods, and through its ports.
    pub(super) fn answer(&self) -> Result<()> {
        let (cluster, name) = (self.cluster, self.name.as_str());
        let pod = cluster.kubectl(&["get", "pod", name, "-o=json"]);
        let pod: Value = serde_json::from_str(&pod.stdout).with_context(|| pod.to_string())?;
        let status = &pod["status"];
        let address = status["podIP"].as_str();
        let url = format!(
            "http://{}",
            address.with_context(|| format!("{name} has no address: {status}"))?
        );
        let get = |from: &str, url: &str| {
            let page = cluster
                .run(from, "curl", &["-sm3", "--noproxy", "*", url])
                .stdout;
            ensure!(
                page.trim_end().ends_with(name),
                "{from} does not reach {name} at {url}: {}",
                status["containerStatuses"]
            );
            Ok(())
        };
        get("cp1", &url)?;
        for other in cluster
            .lab()
            .nodes()
            .iter()
            .filter(|other| other.name() != self.node)
        {
            let page = cluster.get_from_pod(other.name(), &url);
            ensure!(
                page.is_some_and(|page| page.ends_with(name)),
                "a Pod on {} does not reach {name} at {url}",
                other.name()
            );
        }
        if self.has_ports_and_volumes {
            for port in [HOST_PORT, NODE_PORT] {
                get(
                    CLIENT,
                    &format!("http://{}:{port}", cluster.host(self.node).address()),
                )?;
            }
        }
        Ok(())
    }

    pub fn await_answer(&self) -> Result<()> {
        try_until(LONG, || self.answer().ok()).map_or_else(|| self.answer(), Ok)
    }

    pub(super) fn write_data(&self) {
        self.sh("hostname >/empty/data; hostname >/host/data");
    }

    /// A Pod that was created again has a new emptyDir.
    pub(super) fn check_data(&self, was_deleted: bool) -> Result<()> {
        let volumes: &[&str] = if was_deleted {
            &["host"]
        } else {
            &["host", "empty"]
        };
        for volume in volumes {
            let data = self.sh(&format!("cat /{volume}/data || true"));
            ensure!(
                data.trim() == self.name,
                "the data in the volume `{volume}` is lost: {data:?}"
            );
        }
        Ok(())
    }

    fn sh(&self, script: &str) -> String {
        self.cluster
            .kubectl_until(&["exec", &self.name, "--", "sh", "-c", script], SOON)
    }
}
