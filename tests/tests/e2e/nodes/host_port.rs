//! Host ports, for which the CNI plugin portmap runs the node's iptables.

use khactl_tests::{Cluster, LONG, until};
use serde_json::json;

use super::kubectl;

pub(super) fn answers_at_the_nodes_address(cluster: &Cluster, node: &str) {
    cluster.allow_privileged_pods();
    cluster.create(&json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "host-port"},
        "spec": {"nodeName": node, "terminationGracePeriodSeconds": 1, "containers": [{
            "name": "web", "image": "localhost/busybox:lab",
            "command": ["httpd", "-f", "-h", "/etc"],
            "ports": [{"containerPort": 80, "hostPort": 8080}],
        }]},
    }));
    let url = format!("http://{}:8080/hostname", cluster.host(node).address());
    until("the host port answers", LONG, || {
        let page = cluster.run("client", "curl", &["-sm3", "--noproxy", "*", &url]);
        page.stdout.find("host-port")
    });
    kubectl(cluster, "delete pod host-port --ignore-not-found");
    cluster.step(&format!("a host port of {node} answers"));
}
