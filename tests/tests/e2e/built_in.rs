//! The backup that every cluster has, without a setting or a key.

use std::path::Path;
use std::process::Command;

use khactl_errors::codes;
use khactl_lab::VIP;
use khactl_tests::{Cluster, LONG, Running, SOON, now_ms, until};

use crate::people;

pub(crate) const DIRECTORY: &str = "/var/lib/khactl/built-in-backup";

/// Runs the README's `init`, and joins the other hosts.
pub(crate) fn create(name: &str, hosts: usize) -> Cluster {
    let cluster = Cluster::boot(name, hosts);
    let bundle = cluster.lab().bundle_inside().expect("a bundle");
    let init = format!("khactl init --vip {VIP} --bundle {}", bundle.display());
    cluster.sh("cp1", &init);
    if hosts > 1 {
        cluster.join_all_others();
    }
    cluster.client_kubeconfig("cp1");
    cluster
}

fn copy(from: &Path, to: &Path) {
    let mut command = Command::new("cp");
    command.arg("-a").arg(from).arg(to);
    Running::start("cp", command).wait(LONG).ok();
}

/// Makes a change, and waits until every copy has it.
pub(crate) fn put_and_await(cluster: &Cluster, name: &str) {
    let before_ms = now_ms();
    cluster.put(name);
    let revision = cluster.revision();
    cluster.put(&format!("{name}-too"));
    until("every copy has the change", SOON, || {
        let listings = cluster.khactl_json("cp1", &["backup", "list"]);
        let mut listings = listings.as_array()?.iter();
        let has_it = |listing: &serde_json::Value| {
            let last = listing["ranges"].as_array().and_then(|all| all.last());
            last.is_some_and(|range| {
                range["to_revision"].as_i64() > Some(revision)
                    && range["to_ms"].as_i64() >= Some(before_ms)
            })
        };
        listings.all(has_it).then_some(())
    });
}

#[test]
fn a_cluster_without_any_setting_is_restored_from_one_surviving_disk() {
    let cluster = &create("e2ebuiltin", 2);
    let token = cluster.create_shop();
    people::add(cluster);
    people::alice_leaves(cluster);
    put_and_await(cluster, "last");
    let status = cluster.sh("cp1", "khactl status --details");
    assert!(status.contains("target   builtIn"), "{status}");
    let status = cluster.sh("cp1", "khactl status");
    let verdict = status.lines().next().unwrap_or_default();
    assert!(verdict.starts_with("kubernetes: ") && verdict.contains("problem"));
    for shown in ["\nhosts    ", "\nbackup   ", "iB free on cp"] {
        assert!(status.contains(shown), "no {shown} in:\n{status}");
    }

    cluster.step("all hosts are lost, and a new one mounts the disk of cp2");
    cluster.lose_all_hosts("cp1");
    let mount = tempfile::tempdir().expect("a directory");
    let disk = mount.path().join("khactl");
    copy(&cluster.host("cp2").data_dir(), &disk);
    cluster.await_idle("cp1");
    let source = format!("{}/built-in-backup", disk.display());
    let first = cluster.start("cp1", "khactl", &["backup", "restore", &source, "--yes"]);
    assert!(first.shows(LONG, |line| {
        assert!(!line.contains("--signer"), "{line}");
        line.contains("etcd: started")
    }));
    first.kill();
    until("the restore finishes without its command", LONG, || {
        let newest = cluster.status("cp1")?.operations.into_iter().next()?;
        (newest.state == "done").then_some(())
    });
    put_and_await(cluster, "restored");

    cluster.step("the interrupted command is run again, and discards nothing");
    let printed = cluster.sh("cp1", &format!("khactl backup restore {source} --yes 2>&1"));
    assert!(printed.contains("nothing is restored again"), "{printed}");
    cluster.assert_shop(&token);
    cluster.assert_there(&["last", "restored"]);
    people::assert_admins(cluster, &["eve"]);

    cluster.step("the only member is reset by force alone, and keeps its backup");
    let reset = ["reset", "--yes", "--force"];
    let refused = cluster.khactl("cp1", &reset[..2]);
    refused.refused_with(codes::RESET_HOST_NEEDED);
    let kept = cluster.khactl("cp1", &reset).ok();
    assert!(kept.contains("still holds the cluster's keys"), "{kept}");
    let mode = cluster.sh("cp1", "stat -c %a /var/lib/khactl/backup-keys/*");
    assert_eq!(mode.trim(), "600");
    let verified = cluster.khactl_json("cp1", &["backup", "verify", DIRECTORY]);
    assert_eq!(verified["signer_checked"], true);

    cluster.step("a restore refuses a signer that the key file does not name");
    let other = format!("s/sha256:.*/sha256:{}/", "0".repeat(64));
    let script = format!("sed '{other}' /var/lib/khactl/backup-keys/* >/etc/khactl/other.key");
    cluster.sh("cp1", &script);
    let restore = [
        "backup",
        "restore",
        DIRECTORY,
        "--yes",
        "--key",
        "/etc/khactl/other.key",
    ];
    let refused = cluster.khactl("cp1", &restore);
    refused.refused_with(codes::BACKUP_SIGNER_MISMATCH);
}

#[test]
fn long_the_built_in_backup_is_restored_across_a_rotation_and_a_reset() {
    let cluster = &create("e2ebuiltkey", 1);
    put_and_await(cluster, "before");
    let revision = cluster.revision();
    let stale = cluster.sh("cp1", "khactl backup key");

    cluster.step("the sealing key is rotated");
    let printed = cluster.sh("cp1", "khactl certs rotate-ca sealing-key --yes 2>&1");
    assert!(printed.contains("khactl backup key"), "{printed}");
    put_and_await(cluster, "after");
    let current = cluster.sh("cp1", "khactl backup key");
    assert!(current.starts_with(&stale) && current != stale);

    cluster.step("a restore in place returns to the time of the former key");
    let restore = format!("khactl backup restore {DIRECTORY} --yes");
    cluster.sh("cp1", &format!("{restore} --to-revision {revision}"));
    cluster.assert_there(&["before"]);
    assert_eq!(cluster.config_maps("after"), [""; 0]);
    put_and_await(cluster, "restored");

    cluster.step("a reset is undone");
    cluster.sh("cp1", &format!("khactl reset --yes --force; {restore}"));
    cluster.assert_there(&["before", "restored"]);
    assert_eq!(cluster.config_maps("after"), [""; 0]);
}
