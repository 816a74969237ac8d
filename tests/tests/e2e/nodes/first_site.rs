//! A first installation on hosts that have a second network, a local resolver and no default route.

use khactl_lab::BUSYBOX_IMAGE;
use khactl_tests::{Cluster, LONG, SOON, built_bundle, until};
use serde_json::json;

use super::integrations::{await_finding, await_no_finding};
use super::{khactl, kubectl};

const SECOND_NETWORKS: [&str; 3] = ["10.96.0.11/24", "10.244.8.11/24", "10.244.9.11/24"];

#[test]
fn long_unsuitable_hosts_are_refused_and_warnings_stay_in_the_status() {
    let cluster = Cluster::boot_with_nodes("nodessite", 2, 1, &built_bundle());
    let spec = cluster.spec().yaml() + &cluster.node_sections("controlPlane: schedulable");
    let addresses = |host: &str, verb: &str, networks: &[&str]| {
        for network in networks {
            cluster.sh(host, &format!("ip address {verb} {network} dev eth0"));
        }
    };
    let resolve_with = |host: &str, server: &str| {
        cluster.sh(host, &format!("echo nameserver {server} >/etc/resolv.conf"));
    };

    cluster.step("init names every overlap at once");
    addresses("cp1", "add", &SECOND_NETWORKS);
    resolve_with("cp1", "10.96.0.10");
    let refused = cluster.init_with("cp1", &spec);
    refused.refused_with("KHA1100");
    for part in [
        "10.96.0.0/24",
        "10.244.8.0/24",
        "10.244.9.0/24",
        "name server 10.96.0.10",
        "--service-cidr",
    ] {
        assert!(refused.to_string().contains(part), "{part}: {refused}");
    }
    addresses("cp1", "del", &SECOND_NETWORKS);
    resolve_with("cp1", "10.77.0.200");
    let created = cluster.init_with("cp1", &spec);
    assert!(created.to_string().contains("holds 256 nodes"), "{created}");
    cluster.client_kubeconfig("cp1");

    cluster.step("a member that would resolve no name is refused");
    resolve_with("cp2", "10.96.0.10");
    let token = cluster.token("cp1", &[]);
    cluster.join("cp2", "cp1", &token).refused_with("KHA4313");

    cluster.step("a node that would resolve no name is refused, and the others are warned");
    let token = cluster.token("cp1", &["--role", "node"]);
    resolve_with("n1", "10.96.0.10");
    let refused = cluster.join("n1", "cp1", &token);
    assert!(
        refused.code != Some(0) && refused.to_string().contains("KHA4313"),
        "{refused}"
    );
    resolve_with("n1", "127.0.0.1");
    addresses("n1", "add", &SECOND_NETWORKS[..1]);
    let joined = cluster.join("n1", "cp1", &token);
    assert_eq!(joined.code, Some(0), "{joined}");
    for (code, words) in [("KHA4210", "127.0.0.1"), ("KHA4312", "10.96.0.0/24")] {
        assert!(joined.to_string().contains(code), "{code}: {joined}");
        await_finding(&cluster, code, words);
    }
    cluster.sh("n1", ": >/etc/resolv.conf");
    await_finding(&cluster, "KHA4210", "no name server");
    resolve_with("n1", "10.77.0.200");
    addresses("n1", "del", &SECOND_NETWORKS[..1]);
    await_no_finding(&cluster, "KHA4210");
    await_no_finding(&cluster, "KHA4312");

    cluster.step("an address that kube-proxy does not translate fails at once");
    let connect = "timeout 2 bash -c '</dev/tcp/10.96.200.200/80' 2>&1 || true";
    assert!(cluster.sh("cp1", connect).contains("refused"));

    a_webhook_that_hangs_is_named(&cluster);
}

/// The API server reaches the webhook through its Service, and the webhook never answers.
fn a_webhook_that_hangs_is_named(cluster: &Cluster) {
    let overrides = json!({"spec": {"containers": [{"name": "mute", "image": BUSYBOX_IMAGE, "args": ["-c", "nc -ll -p 8443 -e sleep 60"]}]}});
    cluster.kubectl_until(
        &[
            "run",
            "mute",
            "--image",
            BUSYBOX_IMAGE,
            "--overrides",
            &overrides.to_string(),
        ],
        SOON,
    );
    kubectl(cluster, "expose pod mute --port 8443");
    cluster.kubectl_until(&["wait", "pod/mute", "--for=condition=Ready"], LONG);
    // The components only update their Leases, so they keep them.
    cluster.create(&json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration", "metadata": {"name": "mute"},
        "webhooks": [{
            "name": "mute.example.org", "admissionReviewVersions": ["v1"], "sideEffects": "None",
            "clientConfig": {"service": {"namespace": "default", "name": "mute", "port": 8443}},
            "rules": [{"operations": ["CREATE"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["leases"]}],
        }],
    }));
    until("the status names the webhook that hangs", LONG, || {
        let status = khactl(cluster, "status").stdout;
        (status.contains("no response within") && status.contains("mute.example.org")).then_some(())
    });
}
