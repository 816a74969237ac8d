//! Three members that run Pods go through both restores and a recovery. A Pod that has not moved keeps its `emptyDir`.

use anyhow::Result;
use khactl_lab::BUSYBOX_IMAGE;
use khactl_tests::{Cluster, LONG, Outcome, built_bundle, until};
use serde_json::{Value, json};

use super::identity::POLICY;
use super::{ALL, khactl, kubectl};

const AWAITS_NODES: &str = "KHA4626";
const HELD: &str = "KHA4630";
const STRANDED: &str = "KHA4631";
const HOSTNAME: &str = "kubernetes.io/hostname";

/// cp4 stays idle until the last restore.
#[test]
fn long_unmoved_pods_keep_their_data_through_power_cuts_a_recovery_and_both_restores() -> Result<()>
{
    let cluster = &Cluster::boot_with_nodes("disasters", 4, 2, &built_bundle());
    let spec = cluster.spec().yaml() + &cluster.node_sections("controlPlane: schedulable");
    cluster.init_with("cp1", &spec).ok();
    cluster.client_kubeconfig("cp1");
    let token = cluster.token("cp1", &["--uses", "2"]);
    cluster.join_at_once(&["cp2", "cp3"].map(str::to_owned), "cp1", &token);
    cluster.join_nodes();
    cluster.await_nodes(&ALL);
    deploy(cluster);
    let pods = ["db-0", "db-1", "db-2", "on-n1-0", "on-n2-0"];
    let before = pods.map(|pod| data_of(cluster, pod));
    let scratch = tempfile::tempdir()?;
    let back_up = |name: &str| {
        let archive = format!("{}/{name}", scratch.path().display());
        khactl(
            cluster,
            &format!("backup create --unencrypted --out {archive}"),
        )
        .ok();
        archive
    };
    let of_three = back_up("three");

    cluster.step("a restore in place");
    khactl(cluster, &format!("backup restore {of_three} --yes")).ok();
    assert_eq!(pods.map(|pod| data_of(cluster, pod)), before);

    cluster.step("the site loses power; cp1 and n1 return, and n2 is late");
    for host in ALL {
        cluster.host(host).kill()?;
    }
    cluster.host("cp1").start()?;
    cluster.host("n1").start()?;
    until("cp1 answers", LONG, || cluster.status("cp1"));
    assert_eq!(
        announced(&cluster.khactl("cp1", &["recover"])),
        ["db-0", "db-1", "on-n2-0"]
    );
    khactl(cluster, "recover --yes").ok();
    cluster.await_problem_about(AWAITS_NODES, ": n2");
    assert_held(cluster, &["cp1", "n1"]);
    cluster.host("n2").start()?;
    assert_eq!(
        ["db-2", "on-n1-0"].map(|pod| data_of(cluster, pod)),
        before[2..4]
    );
    assert_ne!(data_of(cluster, "on-n2-0"), before[4]);
    let stuck = cluster.await_problem(STRANDED);
    assert!(
        stuck.text.contains("default/db ")
            && stuck.advice.contains("delete pvc/disk-db-0 pod/db-0"),
        "{stuck:?}"
    );

    cluster.step("a node that was removed since the backup stays out after a restore in place");
    let with_n2 = back_up("one");
    khactl(cluster, "remove n2 --yes").ok();
    await_node_objects(cluster, "cp1 n1");
    cluster.host("n2").kill()?;
    khactl(cluster, &format!("backup restore {with_n2} --yes")).ok();
    await_node_objects(cluster, "cp1 n1");
    let policy = kubectl(
        cluster,
        &format!(
            "get validatingadmissionpolicy/{POLICY} -o=jsonpath={{.spec.variables[1].expression}}"
        ),
    );
    assert!(policy.contains("n2"), "{policy}");

    cluster.step("the site loses power again, and a new machine restores the first backup");
    cluster.host("cp1").kill()?;
    cluster.host("n1").kill()?;
    cluster.host("n1").start()?;
    let verified = cluster.sh("cp4", &format!("khactl backup verify {of_three}"));
    assert!(verified.contains("need the node bundle /"), "{verified}");
    let prompt = cluster.khactl("cp4", &["backup", "restore", &of_three]);
    assert_eq!(announced(&prompt), ["db-0", "db-1", "db-2", "on-n2-0"]);
    cluster
        .khactl("cp4", &["backup", "restore", &of_three, "--yes"])
        .ok();
    await_node_objects(cluster, "cp4 n1 n2");
    assert_held(cluster, &["n1"]);
    let remove = |flag: &str| cluster.khactl("cp4", &["remove", "n2", "--yes", flag]);
    remove("--timeout=1m").refused_with("KHA4633");
    remove("--powered-off").ok();
    assert_eq!(data_of(cluster, "on-n1-0"), before[3]);
    cluster.await_no_problem(HELD);
    Ok(())
}

/// `db` has a local volume on each member, and db-2 is on cp1. Each node has a StatefulSet of its own.
fn deploy(cluster: &Cluster) {
    for (ordinal, host) in ["cp3", "cp2", "cp1"].iter().enumerate() {
        let term =
            json!({"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": [host]}]});
        cluster.create(&json!({
            "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": host},
            "spec": {
                "capacity": {"storage": "1Mi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/var/lib/db"},
                "claimRef": {"namespace": "default", "name": format!("disk-db-{ordinal}")},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
            },
        }));
    }
    let mut db = stateful_set("db", &json!({}));
    db["spec"]["replicas"] = 3.into();
    db["spec"]["volumeClaimTemplates"] = json!([{
        "metadata": {"name": "disk"}, "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}},
    }]);
    cluster.create(&db);
    for node in ["n1", "n2"] {
        cluster.create(&stateful_set(
            &format!("on-{node}"),
            &json!({HOSTNAME: node}),
        ));
    }
}

/// Each Pod writes a random ID to its `emptyDir` once.
fn stateful_set(name: &str, node_selector: &Value) -> Value {
    let script = "[ -s /data/id ] || cat /proc/sys/kernel/random/uuid >/data/id; exec sleep 9999";
    let container = json!({
        "name": "app", "image": BUSYBOX_IMAGE, "command": ["sh", "-c", script], "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    });
    json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name},
        "spec": {"selector": {"matchLabels": {"app": name}}, "template": {
            "metadata": {"labels": {"app": name}},
            "spec": {"nodeSelector": node_selector, "containers": [container], "volumes": [{"name": "data", "emptyDir": {}}]},
        }},
    })
}

#[track_caller]
fn data_of(cluster: &Cluster, pod: &str) -> String {
    kubectl(cluster, &format!("exec {pod} -- grep . /data/id"))
}

/// The Pods whose deletion an unconfirmed command announces.
#[track_caller]
fn announced(prompt: &Outcome) -> Vec<&str> {
    assert!(
        !prompt.is_ok() && prompt.to_string().contains("--yes"),
        "{prompt}"
    );
    let lines = prompt
        .stdout
        .lines()
        .filter(|line| line.contains("will be deleted"));
    let names = lines.flat_map(|line| line.split("default/").skip(1));
    let mut names: Vec<_> = names
        .filter_map(|rest| rest.split([',', '"']).next())
        .collect();
    names.sort_unstable();
    names
}

#[track_caller]
fn assert_held(cluster: &Cluster, nodes: &[&str]) {
    cluster.await_status("it names the held kubelets", |status| {
        let held = status.problems.iter().filter(|found| found.code == HELD);
        held.map(|found| &found.host).eq(nodes)
    });
    for node in nodes {
        assert_eq!(cluster.sh(node, "ss -Hltn sport = :10250"), "", "{node}");
    }
}

#[track_caller]
fn await_node_objects(cluster: &Cluster, names: &str) {
    until(&format!("the Nodes are {names}"), LONG, || {
        (kubectl(cluster, "get nodes -o=jsonpath={.items[*].metadata.name}") == names).then_some(())
    });
}
