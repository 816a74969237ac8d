//! A reset never deletes the files of another file system. Each test runs `khad reset` in namespaces of its own.

use std::fs;
use std::path::Path;
use std::process::Command;

/// Runs `prepare` and then `khad reset` in `root`. Returns khad's output.
fn reset_after(root: &Path, prepare: &str) -> String {
    let script = format!(
        "set -e; mkdir -p data/etcd data/pki data/raft run share; touch data/raft/own; echo kept >share/monday.db; {prepare}
         exec \"$0\" --config /nowhere --host-name cp1 --data-dir \"$PWD/data\" --run-dir \"$PWD/run\" reset --force"
    );
    let output = Command::new("unshare")
        .args(["--mount", "--net", "--pid", "--fork", "--mount-proc"])
        .args(["--cgroup", "sh", "-c"])
        .arg(format!("mount -t tmpfs none /sys/fs/cgroup; {script}"))
        .arg(env!("CARGO_BIN_EXE_khad"))
        .current_dir(root)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_nested_mount_or_a_link_out_is_refused_with_its_path_before_anything_is_deleted() {
    let bind = |at: &str| format!("mkdir -p '{at}'; mount --bind share '{at}'");
    let fetched = "mkdir -p data/state data/bundles/v1; touch data/bundles/v1/.fetched-by-khad; \
                   echo $PWD/data/bundles >data/state/bundle-folders";
    for (path, prepare) in [
        ("data/etcd/snap shots", bind("data/etcd/snap shots")),
        ("data/pki/a/b", bind("data/pki/a/b")),
        ("data/state/processes", bind("data/state/processes")),
        ("run/lease.record", bind("run/lease.record")),
        (
            "data/bundles/v1/extra",
            format!("{fetched}; {}", bind("data/bundles/v1/extra")),
        ),
        ("data/state", "ln -s ../share data/state".to_owned()),
    ] {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let printed = reset_after(root, &prepare);
        let named = root.join(path).display().to_string();
        assert!(
            printed.contains("KHA2098") && printed.contains(&named),
            "{path}: {printed}"
        );
        assert!(root.join("share/monday.db").exists(), "{path}");
        assert!(root.join("data/raft/own").exists(), "{path}");
        assert!(!root.join("data/state/reset").exists(), "{path}");
    }
}

#[test]
fn a_dedicated_disk_for_etcd_is_emptied_and_links_are_not_followed() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    let prepare =
        "mkdir -p disk/member; mount --bind disk data/etcd; ln -s $PWD/share data/etcd/snapshots";
    let printed = reset_after(root, prepare);
    assert!(printed.starts_with("{\"kept\""), "{printed}");
    assert_eq!(fs::read_dir(root.join("disk")).unwrap().count(), 0);
    assert!(!root.join("data/raft").exists());
    assert!(root.join("share/monday.db").exists());
}
