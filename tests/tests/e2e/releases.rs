//! Getting Kubernetes: the oldest release that is accepted, `scripts/kube` without micromamba, and `init --vip`.

use std::fs;
use std::process::Command;

use khactl_tests::{Cluster, LONG, Mirror, Running, bundle_of, bundle_versions, repository};
use serde_json::Value;

#[test]
fn long_kubernetes_1_20_forms_a_cluster_that_tolerates_one_failure() {
    let cluster = Cluster::boot_with("e2eoldest", 3, &bundle_of("v1.20.3"));
    cluster.form_at_once(&cluster.spec());
    cluster.put("before");
    cluster.host(&cluster.holder()).kill().expect("a power cut");
    cluster.put("after");
    cluster.assert_there(&["before", "after"]);
}

#[test]
fn a_bundle_is_downloaded_from_upstreams_paths_and_rebuilt_when_its_etcd_is_outdated() {
    let scratch = tempfile::tempdir().unwrap();
    let mirror = Mirror::serve(scratch.path(), "127.0.0.1", |binary| Command::new(binary));
    let (kubernetes, etcd) = bundle_versions();
    let run = || {
        let mut command = Command::new(repository().join("scripts/kube"));
        command
            .arg(&kubernetes)
            .env("KHACTL_CACHE", scratch.path().join("cache"))
            .env("KHACTL_MIRROR", mirror.url())
            .env("KHACTL_ETCD", &etcd)
            .env("no_proxy", "127.0.0.1")
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        Running::start("scripts/kube", command).wait(LONG).ok()
    };
    let file = scratch
        .path()
        .join(format!("cache/kube/bundles/{kubernetes}/manifest.json"));
    let manifest = || serde_json::from_slice::<Value>(&fs::read(&file).unwrap()).unwrap();

    run();
    assert!(mirror.served("/kube-apiserver.sha256") && mirror.served("/SHA256SUMS"));
    let made = manifest();
    assert_eq!([&made["kubernetes"], &made["etcd"]], [&kubernetes, &etcd]);

    init_needs_only_a_vip(&mirror);

    // From here on nothing can be downloaded.
    fs::remove_dir_all(scratch.path().join("mirror/release")).unwrap();
    let mut outdated = made.clone();
    outdated["etcd"] = "3.5.2".into();
    fs::write(&file, outdated.to_string()).unwrap();
    run();
    assert_eq!(manifest(), made);
}

fn init_needs_only_a_vip(outside: &Mirror) {
    let cluster = Cluster::boot("e2evip", 1);
    let host = cluster.host("cp1");
    let mirror = outside.also_at("127.0.0.1", |binary| host.exec(binary).expect("cp1 runs"));
    let (kubernetes, etcd) = bundle_versions();
    let init = |vip: &str| {
        let script = format!(
            "KHACTL_MIRROR={} NO_PROXY=127.0.0.1 no_proxy=127.0.0.1 \
             khactl init --vip {vip} --kubernetes {kubernetes} --etcd {etcd}",
            mirror.url()
        );
        cluster.run("cp1", "sh", &["-c", &script])
    };

    let refused = init(&host.address().to_string());
    assert!(refused.stderr.contains("KHA1020"), "{refused}");
    assert!(!mirror.served(".sha256"), "it downloaded before checking");

    let printed = init("10.77.0.100").ok();
    assert!(printed.contains("--print-join-command"), "{printed}");
    assert!(mirror.served("/kube-apiserver"));
    let store = cluster.run("cp1", "ls", &["-A", "/var/lib/khactl/bundles"]);
    assert_eq!(store.ok().trim(), kubernetes);
    let spec = cluster.run("cp1", "khactl", &["config", "show"]).ok();
    for setting in ["10.77.0.100/24", "encryptSecrets: true", "coredns"] {
        assert!(spec.contains(setting), "{spec}");
    }
}
