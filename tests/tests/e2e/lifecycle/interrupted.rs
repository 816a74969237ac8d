//! One host: rotations and an upgrade that cannot finish say why, and can be completed.

use std::path::Path;

use khactl_tests::{BundleCopy, Cluster, LONG, SOON, bundle_of, bundle_versions, until};

use super::{ENCRYPTED, OLD, arguments, assert_all_encrypted, khactl, kubectl};

#[test]
fn long_rotations_and_an_upgrade_that_cannot_finish_are_reported_and_completed() {
    let old = BundleCopy::of(&bundle_of(OLD));
    let cluster = Cluster::boot_with("stuck", 1, Path::new(&old.path()));
    cluster.form_from(&format!("{}{ENCRYPTED}", cluster.spec().yaml()));
    the_keys_that_a_stopped_agent_has_left_are_reported(&cluster);
    a_secret_without_a_namespace_is_explained(&cluster);
    let bundle = a_broken_bundle_is_replaced_after_an_irreversible_step(&cluster);
    a_corrupt_manifest_is_reported(&cluster, &bundle);
}

fn await_none(cluster: &Cluster, code: &str) {
    until(&format!("{code} is gone"), SOON, || {
        let status = cluster.status("cp1")?;
        let mut found = status.problems.iter().chain(&status.advisories);
        found.all(|found| found.code != code).then_some(())
    });
}

fn the_keys_that_a_stopped_agent_has_left_are_reported(cluster: &Cluster) {
    cluster.step("the agent stops in the first stage of a rotation");
    let keys = [
        "certs",
        "rotate-ca",
        "sealing-key",
        "khactl-ca",
        "lease-key",
    ];
    let command = cluster.start("cp1", "khactl", &keys);
    assert!(command.shows(SOON, |line| line.contains("trust: started")));
    cluster.kill_agent("cp1");
    command.kill();
    cluster.start_agent("cp1");
    let advice = cluster.await_problem("KHA3271").advice;
    assert!(
        advice.ends_with("lease-key`") && !advice.contains("sealing-key"),
        "{advice}"
    );
    cluster.await_ready(1);
    cluster.sh("cp1", advice.split('`').nth(1).unwrap());
    await_none(cluster, "KHA3271");
}

fn a_secret_without_a_namespace_is_explained(cluster: &Cluster) {
    cluster.step("a Secret has outlived its namespace");
    cluster.create_shop();
    cluster.sh("cp1", "etcdctl del /registry/namespaces/shop");
    let command = cluster.start("cp1", "khactl", &["encryption", "rotate", "--yes"]);
    let explained =
        |line: &str| line.contains("shop/till") && line.contains("kubectl create namespace shop");
    assert!(command.shows(LONG, explained), "{:?}", command.lines());
    kubectl(cluster, "create namespace shop");
    command.wait(LONG).ok();
    assert_all_encrypted(cluster);
}

fn a_broken_bundle_is_replaced_after_an_irreversible_step(cluster: &Cluster) -> BundleCopy {
    cluster.step("the API server of the new bundle does not start");
    let apply = |bundle: &BundleCopy, options: &str| {
        khactl(
            cluster,
            "cp1",
            &format!("upgrade apply --bundle {} {options}", bundle.path()),
        )
    };
    let (broken, good) = (BundleCopy::make(), BundleCopy::make());
    broken.replace("kube-apiserver", Path::new("/bin/false"));
    apply(&broken, "--no-emulation --skip-rehearsal --yes").refused_with("KHA2705");
    let advice = cluster.await_problem("KHA3300").advice;
    assert!(advice.contains("another patch release"), "{advice}");
    let safety_backups = "sha256sum /var/lib/khactl/built-in-backup/*/full/*96Z-*";
    let before = cluster.sh("cp1", safety_backups);

    cluster.step("another bundle replaces it");
    apply(&BundleCopy::of(&bundle_of(OLD)), "--yes").refused_with("KHA2704");
    apply(&good, "--no-emulation").refused_with("KHA0914");
    apply(&good, "--yes").ok();
    cluster.await_ready(1);
    for component in [
        "etcd",
        "kube-apiserver",
        "kube-controller-manager",
        "kube-scheduler",
    ] {
        assert!(arguments(cluster, "cp1", component).starts_with(&good.path()));
    }
    let status = cluster.status("cp1").unwrap();
    assert_eq!(
        (status.upgrade, status.kubernetes_version),
        (None, bundle_versions().0)
    );
    assert!(cluster.sh("cp1", safety_backups).starts_with(&before));
    kubectl(cluster, "-n shop get secret till");
    good
}

fn a_corrupt_manifest_is_reported(cluster: &Cluster, bundle: &BundleCopy) {
    cluster.step("the manifest of the running bundle is damaged");
    let mut intact = serde_json::Value::Null;
    bundle.edit_manifest(|manifest| intact = manifest.take());
    let text = cluster.await_problem("KHA3272").text;
    assert!(
        text.contains(&bundle.path()) && text.contains("invalid"),
        "{text}"
    );
    bundle.edit_manifest(|manifest| *manifest = intact);
    await_none(cluster, "KHA3272");
}
