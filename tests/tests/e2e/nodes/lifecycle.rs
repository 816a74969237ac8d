//! Nodes in an upgrade, a CA rotation and a restore.

use khactl_tests::{
    BundleCopy, Cluster, LONG, SOON, built_bundle, bundle_versions, node_bundle_for, until,
};

use super::{ALL, NODES, await_no_operation, khactl, kubectl, network};

const STORE: &str = "/var/lib/khactl/bundles";

pub(super) fn upgrade(cluster: &Cluster) {
    let all_run = |version: &str| {
        let versions = kubectl(cluster, "get nodes -o=jsonpath={..kubeletVersion}");
        versions
            .split(' ')
            .filter(|found| found.starts_with(version))
            .count()
            == ALL.len()
    };
    // Only cp1 has the bundles at first.
    for (name, bundle) in [
        ("new", built_bundle()),
        ("new-nodes", node_bundle_for(&built_bundle())),
    ] {
        let copy = BundleCopy::of(&bundle);
        cluster.sh(
            "cp1",
            &format!(
                "install -d -m 755 {STORE}; cp -a {} {STORE}/{name}",
                copy.path()
            ),
        );
    }
    khactl(
        cluster,
        &format!("upgrade apply --yes --bundle {STORE}/new --node-bundle {STORE}/new-nodes"),
    )
    .ok();
    cluster.await_ready(3);
    assert!(
        all_run("v1.33.4"),
        "a kubelet changed while a rollback is possible"
    );
    khactl(cluster, "upgrade finalize --yes").ok();
    until("every kubelet is upgraded", SOON, || {
        all_run(&bundle_versions().0).then_some(())
    });
}

/// Follows docs/operating/certificates.md, and changes nothing on the nodes.
pub(super) fn rotate_cas(cluster: &Cluster) {
    let trusted =
        |node: &str| cluster.sh(node, "cd /var/lib/khactl-node/pki; cat agent-ca.crt ca.crt");
    let before = trusted("n1");
    khactl(cluster, "certs rotate-ca khactl-ca").ok();
    khactl(cluster, "certs rotate-ca kubernetes").ok();
    cluster.client_kubeconfig("cp1");
    let published = ["-n", "kube-system", "configmap/kube-root-ca.crt"];
    cluster.await_object("Pods get both CAs", &published, |found| {
        found["data"].to_string().matches("BEGIN").count() == 2
    });
    for client in ["daemonset/kube-proxy", "deployment/coredns"] {
        kubectl(cluster, &format!("-n kube-system rollout restart {client}"));
        kubectl(
            cluster,
            &format!("-n kube-system rollout status --timeout=10s {client}"),
        );
    }
    await_kubelets(cluster, &ALL);
    khactl(cluster, "certs continue").ok();
    cluster.client_kubeconfig("cp1");
    await_kubelets(cluster, &ALL);
    khactl(cluster, "certs continue --drop").ok();
    await_no_operation(cluster);
    for node in ALL {
        let now = trusted(node);
        let mut old = before.split("-----").filter(|part| part.len() > 100);
        assert!(!old.any(|ca| now.contains(ca)), "{node} trusts an old CA");
    }
    await_kubelets(cluster, &ALL);
}

/// The request needs the kubelet's serving certificate, which the API server verifies, and its
/// client certificate to authorize the request.
fn await_kubelets(cluster: &Cluster, nodes: &[&str]) {
    for node in nodes {
        let request = format!("get --raw /api/v1/nodes/{node}/proxy/healthz");
        assert_eq!(kubectl(cluster, &request), "ok");
    }
}

/// The backup lacks n2's Node object, like one that was taken before n2 joined.
pub(super) fn nodes_follow_a_restore_in_place(cluster: &Cluster) {
    let scratch = tempfile::tempdir().expect("a directory");
    let archive = scratch.path().join("archive").display().to_string();
    network::await_answers(cluster, &NODES);
    let before = cluster.client_pod("n1");
    kubectl(cluster, "delete node n2");
    khactl(
        cluster,
        &format!("backup create --unencrypted --out {archive}"),
    )
    .ok();
    kubectl(cluster, "delete deployment/web");
    khactl(cluster, &format!("backup restore {archive} --yes")).ok();
    until("n2 registers again", LONG, || {
        (kubectl(cluster, "get nodes -o name") == "node/n1\nnode/n2").then_some(())
    });
    cluster.await_nodes(&NODES);
    network::await_answers(cluster, &NODES);
    assert_eq!(cluster.client_pod("n1"), before);
    cluster.step("the nodes run the Pods of a backup that was restored in place");
}

/// The nodes know only cp1 and the VIP.
pub(super) fn nodes_follow_a_restore_on_a_clean_host(cluster: &Cluster) {
    let scratch = tempfile::tempdir().expect("a directory");
    let archive = scratch.path().join("archive").display().to_string();
    network::await_answers(cluster, &NODES);
    let clients = || NODES.map(|node| cluster.client_pod(node));
    let before = clients();
    khactl(
        cluster,
        &format!("backup create --unencrypted --out {archive}"),
    )
    .ok();

    cluster.host("cp1").kill().expect("a power cut");
    cluster.sh("n1", "ip link delete kha-vxlan");
    network::await_answers(cluster, &NODES);
    cluster.step("the network works and repairs itself without a control plane");

    cluster
        .khactl("cp2", &["backup", "restore", &archive, "--yes"])
        .ok();
    cluster.await_nodes(&NODES);
    await_kubelets(cluster, &NODES);
    network::await_webhook(cluster, "cp2");
    kubectl(cluster, "scale deployment/web --replicas=3");
    until("the nodes start a new Pod", LONG, || {
        (cluster.object(&["deployment/web"])["status"]["readyReplicas"] == 3).then_some(())
    });
    network::await_answers(cluster, &NODES);
    assert_eq!(clients(), before);
}
