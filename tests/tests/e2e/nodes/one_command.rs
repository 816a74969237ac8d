//! An upgrade from a mirror with one command, after rehearsals that refuse it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use khactl_errors::codes;
use khactl_tests::{
    BundleCopy, Cluster, LONG, Mirror, Running, SOON, built_bundle, bundle_of, bundle_versions,
    node_bundle_for, until,
};
use serde_json::Value;

use super::{NODES, await_no_operation, khactl, kubectl};

const OLD: &str = "v1.33.4";
/// The kubelet of 1.34 no longer has this flag. The pool has no nodes, so removing it drains none.
const POOL: &str = ", pools: {legacy: {kubelet: {extraArgs: {register-schedulable: 'true'}}}}";

/// Upstream's paths for the node bundle in $1, with the kubelet $2, containerd $3, runc $4 and the CNI plug-ins $5.
const LAY_OUT: &str = r#"set -e
arch="$(dpkg --print-architecture)"
put() { mkdir -p "${1%/*}"; cat >"$1"; sha256sum <"$1" | cut -d' ' -f1 >"$2"; }
echo "$2" >"release/stable-$(echo "${2#v}" | cut -d. -f1,2).txt"
file="release/$2/bin/linux/$arch/kubelet"
put "$file" "$file.sha256" <"$1/kubelet"
file="containerd/containerd/releases/download/v$3/containerd-static-$3-linux-$arch.tar.gz"
tar -C "$1" --transform 's|^|bin/|' -chf - containerd containerd-shim-runc-v2 ctr | gzip -1 | put "$file" "$file.sha256sum"
file="opencontainers/runc/releases/download/v$4/runc"
put "$file.$arch" "$file.sha256sum" <"$1/runc"
file="containernetworking/plugins/releases/download/v$5/cni-plugins-linux-$arch-v$5.tgz"
tar -C "$1" -chf - bridge host-local loopback portmap | gzip -1 | put "$file" "$file.sha256"
"#;

/// An API server that accepts any arguments, and fails at its start with a description of its surroundings.
const BROKEN: &str = r#"#!/bin/sh
case "$*" in *--version) exit 0 ;; esac
echo "cannot decode the data in $(readlink /proc/self/ns/net)" >&2
echo "live files: $(printf '%s\n' "$@" | grep =/ | grep -vc /backup-work/)" >&2
printf '%s\n' "$@" | grep emulated >&2
exit 1
"#;

#[test]
fn long_a_failed_rehearsal_changes_nothing_and_one_command_upgrades_from_a_mirror() {
    let cluster = Cluster::boot_with_nodes("nodesup", 1, 2, &bundle_of(OLD));
    let sections = |pool: &str| {
        let nodes = cluster.node_sections(&format!("controlPlane: none{pool}"));
        format!("  security: {{encryptSecrets: true}}\n{nodes}")
    };
    cluster.form_from(&(cluster.spec().yaml() + &sections(POOL)));
    cluster.join_nodes();
    kubectl(&cluster, "create secret generic kept --from-literal=a=b");
    let scratch = tempfile::tempdir().expect("a directory");
    let mirror = mirror(&cluster, scratch.path());
    let target = format!("--from {} --kubernetes v1.34", mirror.url());
    await_no_operation(&cluster);
    cluster.await_ready(1);

    a_broken_api_server_changes_nothing(&cluster, scratch.path());

    cluster.step("the bundles are downloaded, and the new kubelet rejects a pool's flag");
    let apply = format!("upgrade apply --yes --finalize {target}");
    let refusal = khactl(&cluster, &apply).refused_with(codes::UPGRADE_CHECKS_FAILED);
    for part in ["spec.nodes.pools.legacy", "--register-schedulable"] {
        assert!(refusal.wrong.contains(part), "{refusal:?}");
    }
    assert!(mirror.served("/kubelet") && mirror.served("/kube-apiserver"));
    let plan = khactl(&cluster, &format!("upgrade plan --skip-rehearsal {target}")).ok();
    assert!(!plan.contains("rehearsal"), "{plan}");
    cluster.apply_with(&sections(""));
    await_no_operation(&cluster);
    cluster.await_ready(1);

    cluster.step("one command downloads the bundles and upgrades everything");
    let (new, _) = bundle_versions();
    cluster.sh(
        "cp1",
        &format!("cd /var/lib/khactl/bundles; rm -r {new} nodes-{new}"),
    );
    let printed = khactl(&cluster, &apply).ok();
    assert!(
        printed.contains("rehearsal") && !printed.contains("inconclusive"),
        "{printed}"
    );
    let status = cluster.await_leaders_status();
    assert_eq!(status.kubernetes_version, new);
    assert_eq!(status.upgrade, None);
    until("every kubelet is upgraded", SOON, || {
        let versions = kubectl(&cluster, "get nodes -o=jsonpath={..kubeletVersion}");
        (versions.matches(new.as_str()).count() == NODES.len()).then_some(())
    });
    cluster.await_nodes(&NODES);
    kubectl(
        &cluster,
        "-n kube-system rollout status --timeout=10s deployment/coredns",
    );
    assert_eq!(
        kubectl(&cluster, "get secret kept -o=jsonpath={.data.a}"),
        "Yg=="
    );

    cluster.step("a rerun changes nothing");
    await_no_operation(&cluster);
    let printed = khactl(&cluster, &apply).ok();
    assert!(printed.contains("nothing was changed"), "{printed}");
}

/// Serves the bundles under test on cp1's loopback interface.
pub(super) fn mirror(cluster: &Cluster, scratch: &Path) -> Mirror {
    let mirror = Mirror::serve(scratch, "127.0.0.1", |binary| {
        cluster.host("cp1").exec(binary).expect("a running host")
    });
    let nodes = node_bundle_for(&built_bundle());
    let text = fs::read(nodes.join("manifest.json")).expect("a manifest");
    let manifest: Value = serde_json::from_slice(&text).expect("JSON");
    let versions = ["kubelet", "containerd", "runc", "bridge"]
        .map(|binary| manifest["programs"][binary]["version"].as_str().unwrap());
    let mut command = Command::new("sh");
    command
        .args(["-c", LAY_OUT, "sh"])
        .arg(&nodes)
        .args(versions)
        .current_dir(scratch.join("mirror"));
    Running::start("adding the node binaries", command)
        .wait(LONG)
        .ok();
    mirror
}

fn a_broken_api_server_changes_nothing(cluster: &Cluster, scratch: &Path) {
    cluster.step("the new API server fails its rehearsal");
    let (broken, script) = (BundleCopy::make(), scratch.join("broken"));
    fs::write(&script, BROKEN).expect("a script");
    broken.replace("kube-apiserver", &script);
    let observe = || {
        (
            cluster.component_pids("cp1"),
            khactl(cluster, "config show").ok(),
        )
    };
    let before = observe();
    let apply = format!("upgrade apply --yes --bundle {}", broken.path());
    let refusal = khactl(cluster, &apply).refused_with(codes::UPGRADE_REHEARSAL_FAILED);
    for part in [
        "cannot decode the data in net:[",
        "live files: 0",
        "--emulated-version=1.33",
    ] {
        assert!(refusal.wrong.contains(part), "{refusal:?}");
    }
    let live_network = cluster.sh("cp1", "readlink /proc/self/ns/net");
    assert!(!refusal.wrong.contains(live_network.trim()), "{refusal:?}");
    assert_eq!(observe(), before);
    let begun = until("the journal is read", SOON, || {
        cluster.operations("upgrade")
    });
    assert!(begun.is_empty());
    assert_eq!(cluster.backup_work("cp1"), Vec::<PathBuf>::new());
}
