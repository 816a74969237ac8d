//! Nodes in the status, the list, the metrics and the support bundle.

use khactl_tests::{Cluster, SOON, until};

use super::ALL;

pub(super) fn nodes_show_everywhere(cluster: &Cluster) {
    cluster.await_status("every node is ready and up to date", |status| {
        let nodes = status.nodes.as_ref();
        nodes.is_some_and(|nodes| {
            [nodes.total, nodes.ready, nodes.up_to_date] == [5; 3] && nodes.troubled.is_empty()
        })
    });
    for member in &ALL[..3] {
        until(&format!("{member} lists every node"), SOON, || {
            let table = cluster.sh(member, "khactl node list || true");
            let names: Vec<_> = table
                .lines()
                .skip(1)
                .filter_map(|line| line.split(' ').next())
                .collect();
            (names == ALL).then_some(())
        });
    }
    until("the leader's metrics count the nodes", SOON, || {
        let metrics = cluster.sh(
            &cluster.leader(),
            "curl --silent --noproxy '*' 127.0.0.1:9440/metrics || true",
        );
        metrics
            .contains("khactl_nodes{state=\"ready\"} 5\n")
            .then_some(())
    });
    let refusal = cluster.sh("n1", "khactl status 2>&1 || true");
    assert!(
        refusal.contains("this host is a node") && refusal.contains("KHA3050"),
        "{refusal}"
    );
    let script = "cd $(mktemp -d); khactl support-bundle --out bundle.tar.gz >&2; tar -tzf bundle.tar.gz; rm bundle.tar.gz; rmdir \"$PWD\"";
    for (host, expected) in [
        ("cp1", ["/nodes.json", "/cp2/node.json", "/cp2/kubelet.log"]),
        (
            "n1",
            ["/n1/node.json", "/n1/khanode.log", "/n1/containerd.log"],
        ),
    ] {
        let files = cluster.sh(host, script);
        assert!(
            expected.into_iter().all(|file| files.contains(file)),
            "{files}"
        );
    }
}
