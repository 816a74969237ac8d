//! The playbooks import a kubeadm cluster while a client writes to it, and roll the import back.
//!
//! `KHACTL_IMPORT_MIB` makes this a benchmark: an uninterrupted import of that much data, which prints how long the API was down.

use std::fs;
use std::path::Path;

use khactl_tests::{
    Hosts, LONG, Outcome, Packages, SOON, Tier, Version, bundle_versions, encryption_configuration,
    fetched, repository, tier, until,
};
use serde_json::{Value, json};

use super::HOSTS;
use super::recap::changed_nothing;
use super::writer::Writer;

const IMPORT: &str = "import_kubeadm";
const ROLLBACK: &str = "rollback_import";
const ETCD_MEMBERS: &str =
    "cp1=https://10.77.0.11:2380,cp2=https://10.77.0.12:2380,cp3=https://10.77.0.13:2380";
const SHARED_FILES: &str = "cd /etc/kubernetes && tar cz encryption.yaml pki/ca.* pki/sa.* pki/front-proxy-ca.* pki/etcd/ca.* | base64 -w 0";

#[test]
fn conda_playbooks_import_a_kubeadm_cluster_and_roll_back() {
    let benchmark = std::env::var("KHACTL_IMPORT_MIB").ok();
    let size_mib: u32 = benchmark.as_ref().map_or(2, |text| {
        text.parse().expect("KHACTL_IMPORT_MIB is a number")
    });
    let hosts = Hosts::up("e2eimport", HOSTS.len());
    let vars = json!({
        "khactl_package": Packages::build(hosts.scratch(), Version::Current).deb,
        "khactl_import_stop": ["old-vip"],
        "khactl_spec": {"network": {"podCidr": "10.244.0.0/16", "serviceCidr": "10.96.0.0/12"}},
    });
    let inventory = hosts.inventory(&HOSTS, &vars);
    start_kubeadm(&hosts);
    kubectl(&hosts, "create secret generic kept --from-literal=a=b").ok();
    let fill = format!("seq {size_mib} | xargs -P 2 -n 1 sh -c 'old-cluster fill'");
    hosts.sh("cp1", &fill).ok();
    let kubeconfig = hosts.sh("cp1", "cat /etc/kubernetes/admin.conf").ok();
    let writer = Writer::with_kubeconfig(&hosts, &kubeconfig);

    if benchmark.is_none() {
        refuse_and_interrupt(&hosts, &inventory, &vars);
    }
    let printed = hosts.playbook(IMPORT, &inventory, &[]).ok();
    let (_, rest) = printed.split_once("The API was down for ").expect(&printed);
    let seconds = rest.split(' ').next().unwrap_or_default();
    assert!(
        seconds.parse::<f64>().is_ok_and(|down| down > 0.0),
        "{rest}"
    );
    hosts.step(&format!(
        "with {size_mib} MiB, the API was down for {seconds} s"
    ));
    hosts.await_ready("cp1", HOSTS.len());

    kubectl(&hosts, "create configmap after-the-import").ok();
    let again = hosts.playbook(IMPORT, &inventory, &[]).ok();
    assert!(changed_nothing(&again), "{again}");
    let (acknowledged, lost) = writer.verify(&hosts);
    assert!(
        acknowledged > 0 && lost == 0,
        "{lost} of {acknowledged} writes are lost"
    );
    assert_refused(
        &hosts.playbook("site", &inventory, &[]),
        "differs from the imported spec",
    );
    every_api_server_decrypts_the_secret(&hosts);
    an_outdated_version_in_kubeadm_config_is_corrected(&hosts);
    the_rollback_needs_a_confirmation_and_a_backup(&hosts, &inventory);
}

fn refuse_and_interrupt(hosts: &Hosts, inventory: &Path, vars: &Value) {
    let incomplete = hosts.playbook(IMPORT, &hosts.inventory(&["cp1"], vars), &[]);
    assert_refused(&incomplete, "is on no kubeadm host of the inventory");
    if tier() > Tier::Quick {
        let moved = hosts.playbook(
            IMPORT,
            inventory,
            &["-e", "khactl_endpoint=10.77.0.100:8443"],
        );
        assert_refused(&moved, "clients would lose the API");
        // `init` finds the VIP in use.
        let failed = hosts.playbook(IMPORT, inventory, &["-e", r#"{"khactl_import_stop": []}"#]);
        assert_refused(&failed, "control plane is running again");
    }

    let run = hosts.start_playbook("admin", IMPORT, inventory, &[]);
    assert!(
        run.shows(LONG, |line| line.contains("Run the step snapshot")),
        "{}",
        run.lines().join("\n")
    );
    run.kill();
    hosts.step("a run was killed while the API was down");
}

fn start_kubeadm(hosts: &Hosts) {
    let (version, _) = bundle_versions();
    let kubeadm = fetched("scripts/kubeadm", &version);
    let script = repository().join("tests/tests/e2e/rollout/kubeadm.sh");
    let mut share = format!("echo '{}' >encryption.yaml", encryption_configuration(&[1]));
    for (host, number) in HOSTS.into_iter().zip(11..) {
        hosts.bring(host, &kubeadm, "/usr/local/bin/kubeadm");
        hosts.bring(host, &script, "/usr/local/bin/old-cluster");
        let configure = format!(
            "set -e; chmod +x /usr/local/bin/*; mkdir /etc/kubernetes; cd /etc/kubernetes; {share}
             old-cluster configure {version} 10.77.0.{number} {ETCD_MEMBERS}"
        );
        hosts.sh(host, &configure).ok();
        let files = hosts.sh(host, SHARED_FILES).ok();
        share = format!("echo {} | base64 -d | tar xz", files.trim());
    }
    for host in HOSTS {
        hosts.sh(host, "old-cluster start").ok();
    }
    until("kubeadm's API is ready", LONG, || {
        kubectl(hosts, "get --raw /readyz").is_ok().then_some(())
    });
    // This also gives admin.conf its permissions.
    let upload = "kubeadm init phase upload-config kubeadm --config /etc/kubeadm.yaml";
    hosts.sh("cp1", upload).ok();
    hosts.step("kubeadm's cluster is ready");
}

fn every_api_server_decrypts_the_secret(hosts: &Hosts) {
    for number in 11..=13 {
        let read = format!(
            "--server https://10.77.0.{number}:6443 get secret kept -o jsonpath={{.data.a}}"
        );
        until("the Secret is readable", SOON, || {
            (kubectl(hosts, &read).stdout.trim() == "Yg==").then_some(())
        });
    }
}

fn an_outdated_version_in_kubeadm_config_is_corrected(hosts: &Hosts) {
    const GET: &str = "-n kube-system get configmap kubeadm-config -o";
    let read = || kubectl(hosts, &format!("{GET} jsonpath={{.data}}")).ok();
    let before = read();
    let outdate = format!(
        "{GET} yaml | sed 's/kubernetesVersion: .*/kubernetesVersion: v1.20.0/' | old-cluster kubectl replace -f - -o yaml"
    );
    assert!(kubectl(hosts, &outdate).ok().contains("v1.20.0"));
    until("kubeadm-config is as before", SOON, || {
        (read() == before).then_some(())
    });
}

fn the_rollback_needs_a_confirmation_and_a_backup(hosts: &Hosts, inventory: &Path) {
    assert_refused(
        &hosts.playbook(ROLLBACK, inventory, &[]),
        "writes since the import are lost",
    );
    let backups = hosts.scratch().join("fetched");
    let mut vars = json!({"khactl_really": "rollout", "khactl_backup_directory": backups});
    let roll_back = |vars: &Value| hosts.playbook(ROLLBACK, inventory, &["-e", &vars.to_string()]);
    // The backup has no recipient.
    assert_refused(&roll_back(&vars), "KHA2524");
    kubectl(hosts, "get configmap after-the-import").ok();

    let key = hosts
        .sh("cp1", "khactl -o json backup keygen --out /root/key")
        .ok();
    let key: Value = serde_json::from_str(&key).expect("JSON");
    vars["khactl_backup_recipients"] = json!([key["recipient"]]);
    // Hard links cannot cross this mount.
    hosts
        .sh(
            "cp2",
            "mount --bind /var/lib/khactl-import /var/lib/khactl-import",
        )
        .ok();
    roll_back(&vars).ok();
    for host in HOSTS {
        let kept_after_etcd_stopped = "set -e; cd $(ls -d /var/lib/khactl-import/etcd-* | tail -n 1); \
            grep -qa after-the-import member/snap/db; test . -nt /var/log/khactl/etcd.log";
        hosts.sh(host, kept_after_etcd_stopped).ok();
    }
    every_api_server_decrypts_the_secret(hosts);
    let newer = kubectl(hosts, "get configmap after-the-import");
    assert!(newer.stderr.contains("NotFound"), "{newer}");
    hosts.sh("cp2", "systemctl is-enabled old-vip").ok();
    let again = roll_back(&vars).ok();
    assert!(changed_nothing(&again), "{again}");
    assert_eq!(fs::read_dir(&backups).expect("the backups").count(), 1);
}

/// With kubeadm's `admin.conf`.
#[track_caller]
fn kubectl(hosts: &Hosts, arguments: &str) -> Outcome {
    hosts.sh("cp1", &format!("old-cluster kubectl {arguments}"))
}

#[track_caller]
fn assert_refused(run: &Outcome, text: &str) {
    assert!(!run.is_ok() && run.stdout.contains(text), "{text}: {run}");
}
