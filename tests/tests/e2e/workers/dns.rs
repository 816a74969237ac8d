//! CoreDNS's spreading and disruption budget must not block maintenance in a small cluster.

use khactl_lab::CONTROL_PLANE_ROLE;
use khactl_tests::{Cluster, LONG};

use super::list;

const COREDNS: [&str; 2] = ["--namespace=kube-system", "deployment/coredns"];

pub(crate) fn rollout_and_drain_finish_on_two_nodes_and_on_one(cluster: &Cluster) {
    // CoreDNS tolerates the control-plane taint.
    cluster
        .kubectl(&["cordon", "--selector", CONTROL_PLANE_ROLE])
        .ok();
    roll_out(cluster);
    cluster.step("CoreDNS rolls out on two nodes");

    let drain = [
        "drain",
        "w2",
        "--ignore-daemonsets",
        "--pod-selector=k8s-app=kube-dns",
        "--timeout=2m",
    ];
    cluster.kubectl(&drain).ok();
    roll_out(cluster);
    cluster.step("w2 is drained, and CoreDNS rolls out on one node");

    cluster.kubectl(&["uncordon", "w2"]).ok();
    let drain = drain.map(|word| if word == "w2" { "w1" } else { word });
    cluster.kubectl(&drain).ok();
    let pods = cluster.object(&[COREDNS[0], "pods", "--selector=k8s-app=kube-dns"]);
    let pods = list(&pods["items"]);
    assert!(
        pods.len() == 2 && pods.iter().all(|pod| pod["spec"]["nodeName"] == "w2"),
        "{pods:?}"
    );
    cluster.step("the node with both replicas is drained");
}

fn roll_out(cluster: &Cluster) {
    cluster
        .kubectl(&[&["rollout", "restart"], &COREDNS[..]].concat())
        .ok();
    cluster.kubectl_until(
        &[
            &["rollout", "status", "--watch=true", "--timeout=10s"],
            &COREDNS[..],
        ]
        .concat(),
        LONG,
    );
}
