//! The manual's recipe for backing up local volumes. The lab has no provisioner, so the test
//! creates the kind of volume that it would.

use khactl_lab::BUSYBOX_IMAGE;
use khactl_model::nodes::trash::VOLUMES;
use khactl_tests::{Cluster, LONG, built_bundle, page_blocks, until};
use serde_json::json;

use super::kubectl;

const PAGE: &str = "docs/operating/storage.md";

#[test]
fn long_a_volume_that_is_lost_with_its_disk_comes_back_from_restic() {
    let cluster = &Cluster::boot_with_nodes("nodesrestic", 1, 0, &built_bundle());
    let sections = cluster.node_sections("controlPlane: schedulable");
    cluster.form_from(&(cluster.spec().yaml() + &sections));
    let [backup, restore] = &page_blocks(PAGE, "Backing up volumes")[..] else {
        panic!("{PAGE} has other commands");
    };
    let share = tempfile::tempdir().unwrap();
    let follow = |script: &str| {
        let at = share.path().display();
        let prelude = format!(
            "export RESTIC_REPOSITORY={at}/volumes RESTIC_CACHE_DIR={at}/cache RESTIC_PASSWORD=lab"
        );
        cluster.sh("cp1", &format!("{prelude}\n{script}"))
    };
    let path = format!("{VOLUMES}/pvc-1_shop_data");
    follow(&format!("restic init; mkdir -p -m 0777 {path}"));
    claim(cluster, &path);
    let write = "umask 077; echo 42 >orders; ln -s orders latest; stat -c '%n %u %a' *";
    let written = run_pod(cluster, "writer", write);
    // Only khactl's trash is left out, and not a user's directory of that name.
    follow(&format!(
        "mkdir -p {VOLUMES}/.trash {path}/.trash; touch {VOLUMES}/.trash/deleted {path}/.trash/kept"
    ));
    follow(&backup.script);
    let files = follow("restic ls latest");
    assert!(
        files.contains("kept") && !files.contains("deleted"),
        "{files}"
    );

    follow(&format!("rm -r {path}"));
    follow(&restore.script.replace("--host n1", "--host $(hostname)"));
    follow(&format!("mv -T {VOLUMES}/rescued {path}"));
    let read = run_pod(cluster, "reader", "stat -c '%n %u %a' *; cat latest");
    assert_eq!(written, "latest 1000 777\norders 1000 600");
    assert_eq!(read, format!("{written}\n42"));
}

fn claim(cluster: &Cluster, path: &str) {
    let (size, modes) = (json!({"storage": "1Gi"}), ["ReadWriteOnce"]);
    let host = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["cp1"]});
    cluster.create(&json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "pvc-1"},
        "spec": {
            "accessModes": modes, "capacity": size, "local": {"path": path},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}},
        },
    }));
    kubectl(cluster, "create namespace shop");
    cluster.create(&json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": "data", "namespace": "shop"},
        "spec": {"accessModes": modes, "resources": {"requests": size}},
    }));
}

/// Runs a script in the volume as an ordinary user, and returns its output.
fn run_pod(cluster: &Cluster, name: &str, script: &str) -> String {
    cluster.create(&json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "shop"},
        "spec": {
            "restartPolicy": "Never", "securityContext": {"runAsUser": 1000},
            "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
            "containers": [{
                "name": name, "image": BUSYBOX_IMAGE, "args": ["-ec", script],
                "workingDir": "/data", "volumeMounts": [{"name": "data", "mountPath": "/data"}],
            }],
        },
    }));
    until(&format!("{name} succeeds"), LONG, || {
        let pod = cluster.object(&["-n", "shop", "pod", name]);
        (pod["status"]["phase"] == "Succeeded").then_some(())
    });
    kubectl(cluster, &format!("-n shop logs {name}"))
}
