//! The backup and restore playbooks, and a drill within the limits of the packaged unit.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use khactl_tests::{Hosts, Packages, Running, SOON, Version, binaries_dir};
use serde_json::{Value, json};

use super::kubectl;

const HOST: &str = "cp1";

#[test]
fn playbooks_back_up_and_restore_and_the_unit_allows_a_drill() {
    let hosts = Hosts::up("e2eplaybackup", 1);
    let (key, fetched) = (hosts.scratch().join("key"), hosts.scratch().join("fetched"));
    let mut keygen = Command::new(binaries_dir().join("khactl"));
    keygen
        .args(["-o", "json", "backup", "keygen", "--out"])
        .arg(&key);
    let generated = Running::start("keygen", keygen).wait(SOON).ok();
    let generated: Value = serde_json::from_str(&generated).expect("JSON");
    let mut vars = json!({
        "khactl_package": Packages::build(hosts.scratch(), Version::Current).deb,
        "khactl_spec": {"backup": {
            "recipients": [generated["recipient"]],
            "targets": {"hosts": {"directory": "/var/backups/khactl", "allHosts": true}},
        }},
        "khactl_backup_directory": fetched,
    });
    let inventory = hosts.inventory(&[HOST], &vars);
    hosts.playbook("site", &inventory, &[]).ok();
    kubectl(
        &hosts,
        HOST,
        "create secret generic kept --from-literal=a=b",
    )
    .ok();
    hosts
        .sh(HOST, "khactl backup create && khactl backup drill")
        .ok();
    let backup = hosts.status(HOST).expect("a status")["backup"].take();
    assert_eq!(backup["last_drill"]["result"], "passed", "{backup}");

    a_run_keeps_what_was_turned_on_without_it(&hosts, &inventory);

    hosts.playbook("backup", &inventory, &[]).ok();
    let archive = fs::read_dir(&fetched)
        .expect("the directory")
        .flatten()
        .next();
    let archive = archive.expect("an archive").path();
    let mode = archive.metadata().expect("its mode").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    hosts.sh(HOST, "khactl reset --yes --force").ok();

    vars["khactl_restore_archive"] = json!(archive);
    vars["khactl_restore_key"] = json!(key);
    vars["khactl_restore_signer"] = backup["signer"].clone();
    let inventory = hosts.inventory(&[HOST], &vars);
    let refused = hosts.playbook("restore", &inventory, &[]);
    assert!(
        refused.stdout.contains("khactl_really=rollout"),
        "{refused}"
    );
    let really = ["-v", "-e", "khactl_really=rollout"];
    let printed = hosts.playbook("restore", &inventory, &really).ok();
    assert!(!printed.contains("AGE-SECRET-KEY"), "{printed}");
    hosts.await_ready(HOST, 1);
    let read = kubectl(&hosts, HOST, "get secret kept -o jsonpath={.data.a}");
    assert_eq!(read.ok(), "Yg==");
    let left = "ls -d /var/tmp/khactl-* /run/khactl-restore* 2>/dev/null || true";
    assert_eq!(hosts.sh(HOST, left).ok(), "");
}

fn a_run_keeps_what_was_turned_on_without_it(hosts: &Hosts, inventory: &Path) {
    let turn_on = r#"EDITOR="sed -i '/^spec:/a\  metrics: {remote: yes}'" khactl config edit"#;
    hosts.sh(HOST, turn_on).ok();
    let is_on = || {
        let shown = hosts.sh(HOST, "khactl config show").ok();
        shown.contains("remote: true")
    };
    let refused = hosts.playbook("site", inventory, &[]);
    for part in ["spec.metrics.remote", "khactl_confirm_spec=true"] {
        assert!(refused.stdout.contains(part), "{refused}");
    }
    assert!(!refused.is_ok() && is_on(), "{refused}");
    let confirmed = ["-e", "khactl_confirm_spec=true"];
    hosts.playbook("site", inventory, &confirmed).ok();
    assert!(!is_on());
}
