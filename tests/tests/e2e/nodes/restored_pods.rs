//! A restore never starts a StatefulSet's Pod beside its successor, and does not disturb one that has not moved.

use anyhow::{Result, ensure};
use khactl_lab::BUSYBOX_IMAGE;
use khactl_tests::{Cluster, Instance, LONG, StatefulWriter, built_bundle, until};
use serde_json::json;

use super::{NODES, kubectl};

const AWAITS_NODES: &str = "KHA4626";

/// cp2 and cp3 stay idle until their restores.
#[test]
fn long_a_pod_that_has_moved_since_the_backup_never_runs_twice() -> Result<()> {
    let cluster = Cluster::boot_with_nodes("restorepod", 3, 2, &built_bundle());
    let spec = cluster.spec().yaml() + &cluster.node_sections("controlPlane: none");
    cluster.init_with("cp1", &spec).ok();
    cluster.client_kubeconfig("cp1");
    join(&cluster, "cp1", "n1");
    let writer = StatefulWriter::deploy(&cluster)?;
    let scratch = tempfile::tempdir()?;
    let back_up = |name: &str| {
        let archive = scratch.path().join(name).display().to_string();
        cluster
            .khactl(
                "cp1",
                &["backup", "create", "--unencrypted", "--out", &archive],
            )
            .ok();
        archive
    };
    let restore = |host: &str, archive: &str| {
        cluster.step(&format!("restoring on {host}"));
        cluster
            .khactl(host, &["backup", "restore", archive, "--yes"])
            .ok();
    };
    let without_n2 = back_up("one");
    join(&cluster, "cp1", "n2");
    let (archive, first) = (back_up("two"), writer.await_write()?);

    restore("cp1", &archive);
    is_undisturbed(&cluster, &writer, &first)?;

    let successor = move_to_n2(&cluster, &writer)?;
    cluster.lab().cut("n2")?;
    restore("cp1", &archive);
    waits_for_n2(&cluster, "these nodes")?;
    ensure!(writer.await_write()? == successor);
    cluster.lab().kill("n2")?;
    cluster
        .khactl("cp1", &["node", "fence", "n2", "--powered-off", "--yes"])
        .ok();
    writer.await_replacement(&successor)?;
    writer.boot_fenced_node(&successor)?;

    let successor = move_to_n2(&cluster, &writer)?;
    cluster.lab().cut("n2")?;
    cluster.lab().kill("cp1")?;
    restore("cp2", &archive);
    waits_for_n2(&cluster, "these nodes")?;
    ensure!(writer.await_write()? == successor);
    cluster.lab().heal("n2")?;
    writer.await_replacement(&successor)?;
    cluster.await_nodes(&NODES);

    let successor = move_to_n2(&cluster, &writer)?;
    cluster.lab().kill("cp2")?;
    restore("cp3", &without_n2);
    waits_for_n2(&cluster, "these unknown nodes")?;
    join(&cluster, "cp3", "n2");
    writer.await_replacement(&successor)?;
    cluster.await_no_problem(AWAITS_NODES);
    writer.check()
}

/// cp3 stays idle until the restore.
#[test]
fn long_a_pod_that_has_not_moved_runs_through_a_recovery_and_a_restore_on_a_clean_host()
-> Result<()> {
    let cluster = Cluster::boot_with_nodes("recoverpod", 3, 1, &built_bundle());
    let spec = cluster.spec().yaml() + &cluster.node_sections("controlPlane: none");
    cluster.init_with("cp1", &spec).ok();
    cluster.client_kubeconfig("cp1");
    join_as(&cluster, "cp1", "cp2", "control-plane");
    join(&cluster, "cp1", "n1");
    let writer = StatefulWriter::deploy(&cluster)?;
    let running = writer.await_write()?;

    cluster.lab().kill("cp2")?;
    cluster.khactl("cp1", &["recover", "--yes"]).ok();
    is_undisturbed(&cluster, &writer, &running)?;

    let scratch = tempfile::tempdir()?;
    let archive = scratch.path().join("archive").display().to_string();
    cluster
        .khactl(
            "cp1",
            &["backup", "create", "--unencrypted", "--out", &archive],
        )
        .ok();
    cluster.lab().kill("cp1")?;
    cluster
        .khactl("cp3", &["backup", "restore", &archive, "--yes"])
        .ok();
    is_undisturbed(&cluster, &writer, &running)
}

fn join(cluster: &Cluster, member: &str, node: &str) {
    join_as(cluster, member, node, "node");
    cluster.await_nodes(&[node]);
}

fn join_as(cluster: &Cluster, member: &str, host: &str, role: &str) {
    let create = format!("khactl token create --role {role} --host {host} --print-join-command");
    cluster.sh(host, &cluster.sh(member, &create));
}

/// Waits until the StatefulSet controller runs again.
fn is_undisturbed(
    cluster: &Cluster,
    writer: &StatefulWriter<'_>,
    running: &Instance,
) -> Result<()> {
    cluster.step("the API is back");
    let generation = cluster.object(&["statefulset/db"])["metadata"]["generation"].clone();
    kubectl(
        cluster,
        &format!(r#"patch statefulset/db -p {{"spec":{{"minReadySeconds":{generation}}}}}"#),
    );
    until("the StatefulSet controller runs", LONG, || {
        let observed = cluster.object(&["statefulset/db"])["status"]["observedGeneration"].as_u64();
        (observed > generation.as_u64()).then_some(())
    });
    cluster.step("the StatefulSet controller runs");
    ensure!(writer.await_write()? == *running, "db-0 was restarted");
    writer.check()
}

/// As a drain does, so no fence records it.
fn move_to_n2(cluster: &Cluster, writer: &StatefulWriter<'_>) -> Result<Instance> {
    let old = writer.await_write()?;
    kubectl(cluster, "cordon n1");
    kubectl(cluster, "delete pod/db-0 --wait=false");
    let new = writer.await_replacement(&old)?;
    kubectl(cluster, "uncordon n1");
    ensure!(new.node == "n2", "{new:?}");
    Ok(new)
}

/// Other Pods start meanwhile.
fn waits_for_n2(cluster: &Cluster, group: &str) -> Result<()> {
    let container = json!({"name": "other", "image": BUSYBOX_IMAGE, "command": ["true"]});
    cluster.create(&json!({
        "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "other"},
        "spec": {"template": {"spec": {"nodeName": "n1", "restartPolicy": "Never", "containers": [container]}}},
    }));
    kubectl(cluster, "wait job/other --for=condition=Complete");
    let problem = cluster.await_problem(AWAITS_NODES);
    ensure!(
        problem.text.contains(group) && problem.text.ends_with(": n2"),
        "{problem:?}"
    );
    let pods = kubectl(cluster, "get pods -l app=db -o name");
    ensure!(pods.is_empty(), "the API has {pods}");
    cluster.step("db-0 waits for n2");
    Ok(())
}
