//! Three hosts and a worker go from 1.33.4 to the bundle under test, and back and forth on the way.

use std::path::Path;

use khactl_lab::ADDONS;
use khactl_tests::{
    BundleCopy, Cluster, LONG, SOON, Tier, bundle_of, bundle_versions, fetched, tier, until,
};
use serde_json::json;

use super::traffic::Traffic;
use super::{OLD, ROLLING, arguments, khactl, kubectl};

/// Only cp1 has it at first.
const NEW: &str = "/var/lib/khactl/bundles/new";

#[test]
fn long_kubernetes_and_etcd_are_upgraded_under_traffic() {
    let old = bundle_of(OLD);
    let first = with_older_etcd(&old, "older-etcd");
    let cluster = Cluster::boot_nodes_of("kubeup", 3, 1, Path::new(&first.path()));
    let addons = addons_with_versioned_kube_proxy(&cluster);
    cluster.form_from(&format!("{}{addons}", cluster.spec().yaml()));
    let traffic = Traffic::prepare(&cluster);
    let (new, patched) = (BundleCopy::make(), BundleCopy::of(&old));
    cluster.sh(
        "cp1",
        &format!(
            "install -d -m 755 /var/lib/khactl/bundles; cp -a {} {NEW}",
            new.path()
        ),
    );

    a_skipped_minor_is_refused(&cluster);
    if tier() > Tier::Quick {
        traffic.during("etcd patch upgrade", || {
            apply(&cluster, &patched.path()).ok()
        });
        await_new_etcd(&cluster);
        traffic.during("a broken API server", || {
            a_broken_api_server_is_rolled_back(&cluster);
        });
        assert_runs(&cluster, &patched.path(), false);
    }

    cluster.await_ready(3);
    traffic.during("upgrade", || apply(&cluster, NEW).ok());
    assert_runs(&cluster, NEW, true);
    await_new_etcd(&cluster);
    assert_eq!(
        cluster.await_leaders_status().upgrade.unwrap().state,
        "awaiting-finalize"
    );
    assert_nodes_get(&cluster, OLD);
    a_newer_kubelet_prevents_the_rollback(&cluster);
    if tier() > Tier::Quick {
        traffic.during("rollback", || {
            khactl(&cluster, "cp2", "upgrade rollback --yes").ok()
        });
        assert_runs(&cluster, &patched.path(), false);
        traffic.during("upgrade with a pause and a lost leader", || {
            an_upgrade_is_paused_and_loses_its_leader(&cluster);
        });
        assert_runs(&cluster, NEW, true);
    }

    cluster.await_ready(3);
    traffic.during("finalize", || {
        khactl(&cluster, "cp3", "upgrade finalize --yes").ok()
    });
    assert_runs(&cluster, NEW, false);
    assert_nodes_get(&cluster, &bundle_versions().0);
    khactl(&cluster, "cp1", "upgrade rollback --yes").refused_with("KHA2702");
    khactl(
        &cluster,
        "cp1",
        &format!("upgrade apply --yes --bundle {}", patched.path()),
    )
    .refused_with("KHA2704");
    traffic.assert_logs();
}

fn await_new_etcd(cluster: &Cluster) {
    until("etcd reports its new version", SOON, || {
        let mut members = cluster.leaders_status()?.etcd.into_iter();
        members
            .all(|member| {
                member
                    .health
                    .is_some_and(|health| health.version == bundle_versions().1)
            })
            .then_some(())
    });
}

/// The lab's add-ons pin kube-proxy's image, and a pinned image does not follow an upgrade. Returns them without the pin, and
/// tags the worker's image with both versions.
fn addons_with_versioned_kube_proxy(cluster: &Cluster) -> String {
    let pinned = kube_proxy_image("lab");
    for version in [OLD, &bundle_versions().0] {
        let tagged = kube_proxy_image(version);
        cluster
            .run(
                "w1",
                "ctr",
                &["-n", "k8s.io", "images", "tag", &pinned, &tagged],
            )
            .ok();
    }
    let unpinned = ADDONS.replace(&format!("      image: {pinned}\n"), "");
    format!("{unpinned}    imageRepository: localhost\n")
}

fn kube_proxy_image(tag: &str) -> String {
    format!("localhost/kube-proxy:{tag}")
}

/// `which` is an argument of `scripts/kube`.
pub(super) fn with_older_etcd(bundle: &Path, which: &str) -> BundleCopy {
    let (copy, older) = (BundleCopy::of(bundle), fetched("scripts/kube", which));
    let printed = std::process::Command::new(older.join("etcd"))
        .arg("--version")
        .output()
        .unwrap();
    let printed = String::from_utf8(printed.stdout).unwrap();
    let version = printed.split_whitespace().nth(2).unwrap();
    assert_ne!(version, bundle_versions().1);
    let binaries = ["etcd", "etcdctl", "etcdutl"].into_iter();
    for binary in binaries.filter(|binary| older.join(binary).exists()) {
        copy.replace(binary, &older.join(binary));
        copy.edit_manifest(|manifest| manifest["programs"][binary]["version"] = json!(version));
    }
    copy.edit_manifest(|manifest| manifest["etcd"] = json!(version));
    copy
}

pub(super) fn apply(cluster: &Cluster, bundle: &str) -> khactl_tests::Outcome {
    khactl(
        cluster,
        "cp1",
        &format!("upgrade apply --yes --bundle {bundle}"),
    )
}

fn assert_runs(cluster: &Cluster, bundle: &str, emulates: bool) {
    cluster.await_ready(3);
    for host in cluster.names() {
        for component in [
            "etcd",
            "kube-apiserver",
            "kube-controller-manager",
            "kube-scheduler",
        ] {
            let line = arguments(cluster, &host, component);
            assert!(line.starts_with(bundle), "{host}: {line}");
            assert_eq!(
                line.contains("--emulated-version=1.33"),
                emulates && component != "etcd",
                "{host}: {line}"
            );
        }
    }
}

fn assert_nodes_get(cluster: &Cluster, version: &str) {
    assert_eq!(cluster.await_leaders_status().kubernetes_version, version);
    let object = ["-n", "kube-system", "configmap/kubeadm-config"];
    cluster.await_object("kubeadm-config", &object, |found| {
        found.to_string().contains(version)
    });
    let image = kube_proxy_image(version);
    let object = ["-n", "kube-system", "daemonset/kube-proxy"];
    cluster.await_object(&format!("{image} is rolled out"), &object, |found| {
        let status = &found["status"];
        found["spec"]["template"]["spec"]["containers"][0]["image"] == image.as_str()
            && status["observedGeneration"] == found["metadata"]["generation"]
            && status["updatedNumberScheduled"] == 1
            && status["numberAvailable"] == 1
    });
}

fn a_skipped_minor_is_refused(cluster: &Cluster) {
    let far = BundleCopy::make();
    far.edit_manifest(|manifest| manifest["kubernetes"] = json!("v1.35.0"));
    let count = || {
        until("the journal is read", SOON, || {
            cluster.operations("upgrade")
        })
        .len()
    };
    let before = count();
    let refused = apply(cluster, &far.path());
    assert!(
        refused.stderr.contains("skips a minor version"),
        "{refused}"
    );
    assert_eq!(count(), before);
}

fn a_broken_api_server_is_rolled_back(cluster: &Cluster) {
    let broken = BundleCopy::make();
    broken.replace("kube-apiserver", Path::new("/bin/false"));
    apply(cluster, &broken.path()).refused_with("KHA2704");
    let failed = apply(cluster, &format!("{} --skip-rehearsal", broken.path()));
    failed.refused_with("KHA2706");
    assert!(failed.stderr.contains("kube-apiserver of cp"), "{failed}");
}

fn a_newer_kubelet_prevents_the_rollback(cluster: &Cluster) {
    cluster.create(&json!({
        "apiVersion": "v1", "kind": "Node", "metadata": {"name": "early"}, "spec": {"unschedulable": true},
        "status": {"nodeInfo": {"kubeletVersion": bundle_versions().0}},
    }));
    let refused = khactl(cluster, "cp1", "upgrade rollback --yes");
    refused.refused_with("KHA2703");
    assert!(refused.stderr.contains("early"), "{refused}");
    kubectl(cluster, "delete node early");
}

fn an_upgrade_is_paused_and_loses_its_leader(cluster: &Cluster) {
    // The command's host must not lead. The new leader has no reports yet, which must not make the upgrade fail its checks.
    let next = if cluster.leader() == "cp2" {
        "cp3"
    } else {
        "cp2"
    };
    khactl(cluster, "cp1", &format!("leader transfer {next}")).ok();
    let command = cluster.start(
        "cp1",
        "khactl",
        &["upgrade", "apply", "--yes", "--bundle", NEW],
    );
    assert!(command.shows(LONG, |line| line.contains("restart-kube-apiserver")));
    let id = cluster.await_leaders_status().operations[0].id;
    khactl(cluster, "cp1", &format!("operation pause {id}")).ok();
    assert_eq!(
        cluster.await_leaders_status().upgrade.unwrap().state,
        "paused"
    );
    let leader = cluster.leader();
    cluster.kill_agent(&leader);
    until("another host leads", SOON, || {
        cluster.status("cp1")?.leader.filter(|new| *new != leader)
    });
    khactl(cluster, "cp1", &format!("operation resume {id}")).ok();
    cluster.start_agent(&leader);
    command.wait(ROLLING).ok();
}
