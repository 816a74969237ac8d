//! Joining and resetting.

use khactl_lab::CONTROL_PLANE_ROLE;
use khactl_tests::{Cluster, SOON, until};

use super::{ALL, NODES, kubectl};

pub(super) fn a_token_admits_one_node(cluster: &Cluster) {
    let command = cluster.node_join_command();
    cluster.sh("n1", &command);
    let refused = cluster.run("n2", "sh", &["-c", &command]);
    assert!(
        refused.code == Some(1) && refused.stderr.contains("token"),
        "{refused}"
    );
    let took = cluster.join_node("n2", &cluster.node_join_command());
    cluster.step(&format!("n2: {took:.1?} from the join command to Ready"));
    cluster.await_nodes(&ALL);
    cluster.await_status("the summary has five ready nodes", |status| {
        let nodes = status.nodes.as_ref();
        nodes.is_some_and(|nodes| (nodes.total, nodes.ready, nodes.troubled.len()) == (5, 5, 0))
    });
    let tokens =
        "-n kube-system get secrets -o name --field-selector=type=bootstrap.kubernetes.io/token";
    assert_eq!(kubectl(cluster, tokens), "");
}

pub(super) fn labels_and_taints_are_set(cluster: &Cluster) {
    for name in ALL {
        let is_member = !NODES.contains(&name);
        let what = format!("{name} has its labels and taints");
        let node = cluster.await_object(&what, &["node", name], |node| {
            let labels = &node["metadata"]["labels"];
            labels["site"] == "lab"
                && labels[CONTROL_PLANE_ROLE].is_string() == is_member
                && node["spec"]["taints"]
                    .to_string()
                    .contains(CONTROL_PLANE_ROLE)
                    == is_member
        });
        let own = cluster.host(name).address().to_string();
        assert_eq!(node["status"]["addresses"][0]["address"], own);
    }
}

/// For a node that has been removed.
pub(super) fn reset_leaves_nothing(cluster: &Cluster, node: &str) {
    cluster.khactl(node, &["reset", "--yes"]).ok();
    until(
        "the kubelet, the runtime and the containers are gone",
        SOON,
        || {
            let names = ["kubelet", "containerd", "containerd-shim-runc-v2", "tail"];
            names
                .iter()
                .all(|name| cluster.host(node).processes_named(name).is_empty())
                .then_some(())
        },
    );
    let network = cluster.sh(node, "ip -o link; ip route; nft list tables; iptables-save");
    for trace in ["kha-", "10.244.", "khactl-pods", "KUBE-"] {
        assert!(!network.contains(trace), "{trace} remains:\n{network}");
    }
    let files =
        "find /var/lib/khactl-node /var/lib/kubelet /etc/khactl/node -type f 2>/dev/null || true";
    assert_eq!(cluster.sh(node, files), "");
    until("the Node object is gone", SOON, || {
        cluster
            .kubectl(&["get", "node", node])
            .stderr
            .find("NotFound")
    });
    cluster.step(&format!("{node} is removed and reset"));
}
