//! Power cuts of nodes.

use std::collections::BTreeSet;

use khactl_tests::Cluster;
use serde_json::Value;

use super::{condition, list, web};

const DNS_PODS: [&str; 3] = [
    "--namespace=kube-system",
    "pods",
    "--selector=k8s-app=kube-dns",
];

/// Both hosts go at once, to share the node controller's grace period. Returns their names.
/// If they run both CoreDNS Pods, DNS returns only after Kubernetes has evicted and replaced those.
pub(crate) fn holder_and_worker_lose_power(cluster: &Cluster) -> [String; 2] {
    cluster.await_object("CoreDNS runs on two nodes", &DNS_PODS, |pods| {
        dns_nodes(pods).len() == 2
    });
    let lost = [cluster.holder(), "w2".to_owned()];
    let mut survivors = cluster.names();
    survivors.retain(|host| *host != lost[0]);
    survivors.push("w1".to_owned());
    let readiness = |node: &String| {
        let node = cluster.object(&["node", node]);
        let ready = condition(&node, "Ready");
        (ready["status"].clone(), ready["lastTransitionTime"].clone())
    };
    let before: Vec<_> = survivors.iter().map(readiness).collect();
    assert!(
        before.iter().all(|(status, _)| status == "True"),
        "{before:?}"
    );

    cluster.step(&format!("{} (the VIP's holder) and w2 lose power", lost[0]));
    for host in &lost {
        cluster.host(host).kill().expect("a power cut");
    }
    let pod = web::await_pods(cluster, "w1", 2);
    web::await_answer(cluster, &pod, "w1");
    cluster.step("the lost worker's Pod runs on w1");

    // A survivor that renews its lease after both losses were detected has outlasted the grace period.
    await_status(cluster, &lost, "Unknown");
    let leases = |node: &str| {
        [
            "--namespace=kube-node-lease".to_owned(),
            format!("lease/{node}"),
        ]
    };
    let renewed = |lease: &Value| lease["spec"]["renewTime"].clone();
    let seen: Vec<_> = survivors
        .iter()
        .map(|node| renewed(&cluster.object(&leases(node).each_ref().map(String::as_str))))
        .collect();
    for (node, seen) in survivors.iter().zip(seen) {
        let what = format!("{node} renews its lease");
        cluster.await_object(
            &what,
            &leases(node).each_ref().map(String::as_str),
            |lease| renewed(lease) != seen,
        );
    }
    assert_eq!(
        survivors.iter().map(readiness).collect::<Vec<_>>(),
        before,
        "{survivors:?}"
    );
    cluster.step("no other Node was ever NotReady");
    lost
}

/// The nodes of the CoreDNS Pods that are ready and not being deleted.
fn dns_nodes(pods: &Value) -> BTreeSet<&str> {
    list(&pods["items"])
        .iter()
        .filter(|pod| pod["metadata"]["deletionTimestamp"].is_null())
        .filter(|pod| condition(pod, "Ready")["status"] == "True")
        .filter_map(|pod| pod["spec"]["nodeName"].as_str())
        .collect()
}

pub(crate) fn nodes_return(cluster: &Cluster, lost: &[String]) {
    for host in lost {
        cluster.host(host).start().expect("a boot");
    }
    await_status(cluster, lost, "True");
    cluster.await_ready(3);
}

fn await_status(cluster: &Cluster, nodes: &[String], status: &str) {
    for node in nodes {
        cluster.await_object(
            &format!("Ready is {status} on {node}"),
            &["node", node],
            |node| condition(node, "Ready")["status"] == status,
        );
    }
}
