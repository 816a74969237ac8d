//! Three hosts go from etcd 3.4 to 3.5.

use std::fs;
use std::path::{Path, PathBuf};

use khactl_tests::{BundleCopy, Cluster, MayFail, bundle_of, bundle_versions};

use super::upgrade::{apply, with_older_etcd};

const PANIC: &str = "panic: unmarshal should never fail";

#[test]
fn long_members_take_a_snapshot_and_the_next_etcd_is_tried_before_a_minor_upgrade() {
    let newer = bundle_of("v1.20.3");
    let older = with_older_etcd(&newer, "etcd-3.4");
    let cluster = Cluster::boot_with("e2eetcdminor", 3, Path::new(&older.path()));
    cluster.form_at_once(&cluster.spec());
    cluster.put("before");
    let pids = || {
        cluster
            .names()
            .iter()
            .map(|host| cluster.component_pids(host))
            .collect::<Vec<_>>()
    };
    let (before, snapshots) = (
        pids(),
        "ls /var/lib/khactl/etcd/member/snap | grep -c '[.]snap$' || true",
    );
    assert_eq!(cluster.sh("cp3", snapshots).trim(), "0");

    cluster.step("an etcd that cannot replay the log is refused");
    let (broken, scratch) = (
        BundleCopy::of(&newer),
        tempfile::tempdir().expect("a directory"),
    );
    let next = BundleCopy::of(&newer);
    let script = format!(
        "#!/bin/sh\ncase \"$*\" in *--version*) exec {}/etcd \"$@\" ;; esac\n\
         printf '{PANIC}\\n\\ngoroutine 1:\\na\\nb\\nc\\n' >&2\nexit 2\n",
        next.path()
    );
    fs::write(scratch.path().join("etcd"), script).expect("a script");
    broken.replace("etcd", &scratch.path().join("etcd"));
    let refusal = apply(&cluster, &broken.path()).refused_with("KHA2704");
    assert!(refusal.wrong.contains(PANIC), "{refusal:?}");
    assert_eq!(pids(), before);
    for host in cluster.names() {
        assert_ne!(cluster.sh(&host, snapshots).trim(), "0", "{host}");
    }

    cluster.step("the real one starts on the copy, and then on every member");
    let printed = cluster.serves_during("the upgrade", MayFail::AT_MOVES, || {
        apply(&cluster, &next.path()).ok()
    });
    assert!(
        printed.contains("etcd-check") && !printed.contains("was not tried"),
        "{printed}"
    );
    cluster.await_ready(3);
    for host in cluster.names() {
        let status = cluster.sh(&host, "etcdctl endpoint status");
        assert!(status.contains(&bundle_versions().1), "{status}");
    }
    cluster.assert_there(&["before"]);
    assert_eq!(cluster.backup_work("cp1"), Vec::<PathBuf>::new());
}
