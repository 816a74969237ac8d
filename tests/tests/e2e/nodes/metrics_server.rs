//! The metrics-server add-on. The lab has no image of it, so its own Pods never start.

use khactl_lab::BUSYBOX_IMAGE;
use khactl_tests::{Cluster, LONG, until};
use serde_json::json;

use super::{khactl, kubectl};

const SET: &str = "khactl-metrics-server";
const DEPLOYMENT: &str = "-n kube-system deployment/metrics-server";

pub(super) fn blocks_nothing_without_its_image(cluster: &Cluster) {
    until("the set is applied, and its API is withheld", LONG, || {
        let sets = cluster.khactl_json("cp1", &["manifests", "list", SET]);
        let status = cluster.leaders_status()?;
        let advised = status.advisories.iter().any(|it| it.code == "KHA4861");
        (advised && !sets.to_string().contains("pending")).then_some(())
    });
    assert!(!is_registered(cluster));
    let account = "--as system:serviceaccount:kube-system:metrics-server";
    for request in [
        "get nodes --subresource metrics",
        "watch pods -A",
        "create subjectaccessreviews",
        "get configmap/extension-apiserver-authentication -n kube-system",
    ] {
        kubectl(cluster, &format!("auth can-i {request} {account}"));
    }
    kubectl(cluster, "create namespace short-lived");
    cluster.kubectl_until(&["delete", "--ignore-not-found", "ns/short-lived"], LONG);
}

/// Another container makes the Deployment available while its set is paused.
pub(super) fn is_registered_while_a_pod_is_available(cluster: &Cluster) {
    khactl(cluster, &format!("manifests pause {SET}")).ok();
    let container =
        json!({"name": "idle", "image": BUSYBOX_IMAGE, "command": ["tail", "-f", "/dev/null"]});
    let pod = json!({"containers": [container], "terminationGracePeriodSeconds": 1});
    let patch = json!({"spec": {"template": {"spec": pod}}});
    kubectl(
        cluster,
        &format!("patch {DEPLOYMENT} --type merge -p {patch}"),
    );
    until("the API is registered", LONG, || {
        is_registered(cluster).then_some(())
    });
    kubectl(cluster, &format!("scale {DEPLOYMENT} --replicas 0"));
    until("the API is withdrawn", LONG, || {
        (!is_registered(cluster)).then_some(())
    });
    khactl(cluster, &format!("manifests resume {SET}")).ok();
}

pub(super) fn waits_until_the_operators_own_is_deleted(cluster: &Cluster) {
    let await_advisory = |code: &str| {
        until(&format!("the status has {code}"), LONG, || {
            let advisories = cluster.leaders_status()?.advisories;
            advisories.iter().any(|it| it.code == code).then_some(())
        });
    };
    let switch = |from: bool| {
        let edit = format!("/metricsServer:/,+1s/enabled: {from}/enabled: {}/", !from);
        let yes = if from { "--yes" } else { "" };
        cluster.sh(
            "cp1",
            &format!("khactl config show | sed '{edit}' | khactl config apply {yes} -f -"),
        );
    };
    switch(true);
    until("the add-on is deleted", LONG, || {
        let sets = cluster.khactl_json("cp1", &["manifests", "list"]);
        (!sets.to_string().contains(SET)).then_some(())
    });
    let own = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "system:metrics-server"}});
    cluster.sh(
        "cp1",
        &format!("echo '{own}' | khactl manifests apply own -f -"),
    );
    switch(false);
    await_advisory("KHA4862");
    khactl(cluster, "manifests delete own --yes").ok();
    await_advisory("KHA4861");
}

fn is_registered(cluster: &Cluster) -> bool {
    kubectl(cluster, "get apiservices -o name").contains("metrics.k8s.io")
}
