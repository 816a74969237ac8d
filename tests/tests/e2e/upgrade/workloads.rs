//! A cluster of 0.7.0 whose workloads the new defaults could harm is upgraded, goes back, is
//! upgraded again and takes those defaults.

use khactl_lab::BUSYBOX_IMAGE;
use khactl_tests::{
    Cluster, LONG, MayFail, MixedCluster, NO_POLICIES, SOON, Version, Writer, until,
};
use serde_json::{Value, json};

use super::{HOSTS, WRITES, replace};

const ALL: [&str; HOSTS] = ["cp1", "cp2", "cp3"];
const ADD_ON: &str = "daemonset.apps/khactl-network-policy";

#[test]
fn a_privileged_daemon_set_a_plain_secret_and_a_dormant_policy_outlast_the_upgrade() {
    let mixed = MixedCluster::boot_with_nodes("e2eupwork7", HOSTS, 0, Version::V0_7);
    let cluster = &mixed.cluster;
    let sections = cluster.node_sections("controlPlane: schedulable");
    cluster.form_from(&(cluster.spec().yaml() + &sections.replace(NO_POLICIES, "")));
    deploy(cluster);
    let drivers = await_drivers(cluster);
    let writer = Writer::start(cluster);
    let assert_unharmed = |what: &str| {
        writer.await_writes(WRITES);
        assert_eq!(await_drivers(cluster), drivers, "after {what}");
        cluster.await_web("cp2", "cp1");
        assert!(!has_add_on(cluster), "after {what}");
        assert!(!is_encrypted(cluster), "after {what}");
    };

    for version in [Version::Current, Version::V0_7, Version::Current] {
        let what = format!("the change to {}", version.number());
        cluster.serves_during(&what, MayFail::AT_UNHELD_MOVES, || {
            for host in ALL {
                replace(&mixed, host, version);
            }
            cluster.await_nodes(&ALL);
        });
        assert_unharmed(&what);
    }
    cluster.serves_during("the routine defaults", MayFail::AT_MOVES, || {
        until("the feature level is raised", SOON, || {
            let raised = cluster.khactl("cp1", &["upgrade", "features", "--yes"]);
            raised.is_ok().then_some(())
        });
        take_defaults(cluster, &[]);
    });
    assert_unharmed("the routine defaults");

    cluster.step("only the DaemonSet's namespace admits privileged Pods");
    let run = "run trial --image trial --privileged --dry-run=server -n kube-public";
    let refused = cluster.kubectl(&run.split(' ').collect::<Vec<_>>());
    assert!(refused.stderr.contains("violates PodSecurity"), "{refused}");
    kubectl(cluster, "-n driver delete pods --all --now");
    assert!(
        await_drivers(cluster)
            .iter()
            .all(|it| !drivers.contains(it))
    );

    cluster.serves_during("the named defaults", MayFail::AT_MOVES, || {
        take_defaults(cluster, &["encryptSecrets", "networkPolicy"]);
    });
    assert!(is_encrypted(cluster));
    let pin = kubectl(cluster, "get secret pin -o=jsonpath={.data.pin}");
    assert_eq!(pin, "NDcxMQ==");
    // The lab has no image of the add-on, so its Pods never start.
    until("the add-on is deployed", LONG, || {
        has_add_on(cluster).then_some(())
    });
    assert_eq!(writer.verify(cluster).1, [""; 0], "acknowledged and lost");
}

fn deploy(cluster: &Cluster) {
    cluster.deploy_web_on(&["cp1"]);
    cluster.await_client_pods(&ALL);
    kubectl(cluster, "create secret generic pin --from-literal pin=4711");
    cluster.create(&json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": "deny"}, "spec": {"podSelector": {}},
    }));
    cluster
        .create(&json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "driver"}}));
    let labels = json!({"app": "driver"});
    cluster.create(&json!({
        "apiVersion": "apps/v1", "kind": "DaemonSet",
        "metadata": {"name": "driver", "namespace": "driver"},
        "spec": {"selector": {"matchLabels": labels}, "template": {
            "metadata": {"labels": labels},
            "spec": {"containers": [{
                "name": "driver", "image": BUSYBOX_IMAGE, "command": ["sleep", "1d"],
                "securityContext": {"privileged": true},
            }]},
        }},
    }));
}

/// The IDs of the DaemonSet's containers, once one runs on every host.
#[track_caller]
fn await_drivers(cluster: &Cluster) -> Vec<Value> {
    until("every host runs the DaemonSet", LONG, || {
        let list = cluster.object(&["-n", "driver", "pods"]);
        let pods = list["items"].as_array()?.iter();
        let running: Vec<_> = pods
            .map(|pod| &pod["status"]["containerStatuses"][0])
            .filter(|container| container["state"]["running"].is_object())
            .map(|container| container["containerID"].clone())
            .collect();
        (running.len() == HOSTS).then_some(running)
    })
}

#[track_caller]
fn take_defaults(cluster: &Cluster, names: &[&str]) {
    let arguments = [&["config", "defaults", "--yes"], names].concat();
    // It runs a rolling update for each default.
    let running = cluster.start("cp1", "khactl", &arguments);
    running.wait(3 * LONG).ok();
}

#[track_caller]
fn has_add_on(cluster: &Cluster) -> bool {
    kubectl(cluster, "-n kube-system get daemonsets -o name").contains(ADD_ON)
}

#[track_caller]
fn is_encrypted(cluster: &Cluster) -> bool {
    let get = "etcdctl get --print-value-only /registry/secrets/default/pin";
    let stored = cluster.sh("cp1", &format!("{get} | tr -cd '[:print:]'"));
    assert!(stored.starts_with("k8s"), "{stored}");
    stored.starts_with("k8s:enc:")
}

#[track_caller]
fn kubectl(cluster: &Cluster, line: &str) -> String {
    cluster.kubectl_until(&line.split(' ').collect::<Vec<_>>(), SOON)
}
