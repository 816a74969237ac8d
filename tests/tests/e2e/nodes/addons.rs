//! The objects of the add-ons for storage and NetworkPolicy. The lab has neither program, so their containers never start.

use khactl_lab::BUSYBOX_IMAGE;
use khactl_tests::{Cluster, LONG, NO_POLICIES, until};
use serde_json::json;

use super::kubectl;

const STORAGE: &str = "khactl-local-storage";
const POLICY: &str = "khactl-network-policy";
const IS_DEFAULT: &str = "storageclass.kubernetes.io/is-default-class";

/// One claim has no class, and the other's volume is on a node that does not exist. The leader notices them during other steps.
pub(super) fn create_claims(cluster: &Cluster) {
    let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["gone"]}]});
    cluster.create(&json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "left"}, "spec": {
        "storageClassName": "khactl-local", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
        "local": {"path": "/opt/local-path-provisioner/left"}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
    }}));
    for (name, class) in [("pending", None), ("bound", Some("khactl-local"))] {
        cluster.create(&json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": {
            "storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}},
        }}));
    }
}

/// `sections` are those of the active spec, and end with `addons`.
pub(super) fn are_turned_on_and_off(cluster: &Cluster, sections: &str) {
    until("the status names both claims", LONG, || {
        let advisories = cluster.leaders_status()?.advisories;
        let has = |code: &str, claim: &str| {
            advisories
                .iter()
                .any(|it| it.code == code && it.text.contains(claim))
        };
        (has("KHA4863", "default/pending") && has("KHA4864", "default/bound")).then_some(())
    });
    cluster.create(&json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "example.test/other",
        "metadata": {"name": "other", "annotations": {IS_DEFAULT: "true"}},
    }));
    cluster.create(&json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": "deny"}, "spec": {"podSelector": {}},
    }));
    let others = sections.replace(NO_POLICIES, "");
    cluster.apply_with(&format!(
        "{others}    localStorage: {{image: '{BUSYBOX_IMAGE}'}}\n    networkPolicy: {{image: '{BUSYBOX_IMAGE}'}}\n"
    ));
    let is_default = || {
        cluster.object(&["storageclass/khactl-local"])["metadata"]["annotations"][IS_DEFAULT]
            == "true"
    };
    assert!(!is_default());
    kubectl(cluster, "delete --ignore-not-found storageclass/other");
    pods_are_admitted_and_authorized(cluster);
    until("the class is the default", LONG, || {
        is_default().then_some(())
    });
    cluster.step("the add-ons' objects are applied");
    super::trash::keeps_and_gives_up_volumes(cluster);
    let policy_is_reported = |expected: bool| {
        let problems = cluster.leaders_status()?.problems;
        (problems.iter().any(|it| it.code == "KHA4508") == expected).then_some(())
    };
    until(
        "the status says that nothing enforces the policy",
        LONG,
        || policy_is_reported(true),
    );

    cluster.sh("n1", "iptables -N KUBE-ROUTER-FORWARD && iptables -I FORWARD -m comment --comment 'kube-router netpol' -j KUBE-ROUTER-FORWARD");
    cluster.apply_with(sections);
    until("the add-ons and their rules are deleted", LONG, || {
        let sets = cluster
            .khactl_json("cp1", &["manifests", "list"])
            .to_string();
        let rules = cluster.sh("n1", "iptables -S");
        let remains =
            sets.contains(STORAGE) || sets.contains(POLICY) || rules.contains("KUBE-ROUTER");
        (!remains && rules.contains("KUBE-FORWARD")).then_some(())
    });
    until("the declined add-on is no problem", LONG, || {
        policy_is_reported(false)
    });
    assert_eq!(cluster.object(&["pv/left"])["status"]["phase"], "Bound");
    kubectl(
        cluster,
        "delete --ignore-not-found --wait=false pvc/pending pvc/bound pv/left networkpolicy/deny",
    );
    cluster.step("the add-ons are off");
}

fn pods_are_admitted_and_authorized(cluster: &Cluster) {
    for (name, requests) in [
        (
            STORAGE,
            [
                "create pods -n kube-system",
                "get configmap/khactl-local-storage -n kube-system",
                "create persistentvolumes -A",
            ],
        ),
        (
            POLICY,
            [
                "watch pods -A",
                "watch networkpolicies -A",
                "watch endpointslices -A",
            ],
        ),
    ] {
        until(&format!("{name} has a Pod"), LONG, || {
            kubectl(
                cluster,
                &format!("get pods -n kube-system -l k8s-app={name} -o name"),
            )
            .find("pod/")
        });
        for request in requests {
            kubectl(
                cluster,
                &format!("auth can-i {request} --as system:serviceaccount:kube-system:{name}"),
            );
        }
    }
    let config = cluster.object(&["-n", "kube-system", "configmap", STORAGE]);
    let file = "/etc/khactl/helper.yaml";
    cluster.write(
        "client",
        file,
        config["data"]["helperPod.yaml"].as_str().unwrap(),
    );
    kubectl(
        cluster,
        &format!("create -n kube-system --dry-run=server -f {file}"),
    );
}
