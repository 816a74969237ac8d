//! Volumes and supervised processes, with real mounts in temporary directories.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use khactl_errors::codes;
use khactl_host::process::{Ensured, ProcessName, ProcessSpec, Processes};
use khactl_node::volumes;
use khactl_sys::pidfd::PidFd;
use rustix::mount::{
    MountPropagationFlags, UnmountFlags, mount_bind_recursive, mount_change, unmount,
};

/// Runs the test again in a mount namespace of its own, and returns its directory there.
fn isolated(test: &str) -> Option<std::path::PathBuf> {
    const DIRECTORY: &str = "KHACTL_TEST_VOLUMES";
    if let Some(directory) = std::env::var_os(DIRECTORY) {
        return Some(directory.into());
    }
    let directory = tempfile::tempdir().unwrap();
    let status = Command::new("unshare")
        .args(["--mount", "--propagation", "private"])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", test])
        .env(DIRECTORY, directory.path())
        .status()
        .unwrap();
    assert!(status.success());
    assert_eq!(
        fs::read(directory.path().join("volume/data")).unwrap(),
        b"only copy"
    );
    None
}

/// A bind mount has the device number of its surroundings, so only the mount table reveals it.
fn bind(source: &Path, target: &Path) {
    fs::create_dir_all(source).unwrap();
    fs::write(source.join("data"), "only copy").unwrap();
    fs::create_dir_all(target).unwrap();
    mount_bind_recursive(source, target).unwrap();
}

#[tokio::test]
async fn nothing_is_deleted_while_a_volume_is_mounted() {
    let Some(root) = isolated("nothing_is_deleted_while_a_volume_is_mounted") else {
        return;
    };
    fs::create_dir(root.join("disk")).unwrap();
    symlink(root.join("disk"), root.join("kubelet")).unwrap();
    let paths = [root.join("state"), root.join("kubelet/pods")];
    fs::write(&paths[0], "").unwrap();

    bind(&root.join("volume"), &paths[1]);
    assert_eq!(
        volumes::remove(&paths).await.unwrap_err().code,
        codes::NODE_HOST_STILL_MOUNTED
    );
    unmount(&paths[1], UnmountFlags::empty()).unwrap();

    let point = paths[1].join("a/my volume");
    bind(&root.join("volume"), &point);
    let busy = fs::File::open(point.join("data")).unwrap();
    let error = volumes::remove(&paths).await.unwrap_err();
    assert!(error.cause.contains("a/my volume"), "{error}");
    assert!(paths[0].exists() && point.join("data").exists());

    drop(busy);
    volumes::remove(&paths).await.unwrap();
    assert!(!paths[0].exists() && !paths[1].exists());
}

#[tokio::test]
async fn stacked_nested_and_linked_volumes_keep_their_data() {
    let Some(root) = isolated("stacked_nested_and_linked_volumes_keep_their_data") else {
        return;
    };
    let (volume, pods, shared) = (root.join("volume"), root.join("pods"), root.join("shared"));
    bind(&volume, &pods.join("a/hidden"));
    bind(&volume, &pods.join("a"));
    bind(&volume, &pods.join("a"));
    symlink(&volume, pods.join("link")).unwrap();
    bind(&shared, &shared);
    mount_change(&shared, MountPropagationFlags::SHARED).unwrap();
    bind(&volume, &shared.join("disk"));
    bind(&shared, &pods.join("b"));

    volumes::remove(std::slice::from_ref(&pods)).await.unwrap();
    assert!(!pods.exists());
    assert!(
        shared.join("disk/data").exists(),
        "the host's own mount is gone"
    );
}

#[tokio::test]
async fn a_shim_outlives_containerd_and_is_never_adopted_in_its_place() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let name = ProcessName::Containerd;
    symlink("/bin/sh", root.join("containerd")).unwrap();
    let script = format!(
        "setsid sh -c 'echo $$ >{}/shim; exec sleep 60' & wait",
        root.display()
    );
    let spec = ProcessSpec {
        name,
        program: root.join("containerd"),
        digest: "1".into(),
        args: vec!["-c".into(), script],
        env: Vec::new(),
        user: None,
    };
    let open = async || {
        let processes = Processes::open_for(&[name], root, root).await.unwrap();
        processes.adopt_all("").await.unwrap();
        processes
    };
    open().await.ensure(spec.clone()).await.unwrap();
    let started = async {
        loop {
            if let Ok(pid) = fs::read_to_string(root.join("shim"))
                .unwrap_or_default()
                .trim()
                .parse()
            {
                break PidFd::open(pid).unwrap();
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let shim = tokio::time::timeout(Duration::from_secs(20), started)
        .await
        .unwrap();

    let second = open().await;
    assert_eq!(second.ensure(spec).await.unwrap(), Ensured::AlreadyRunning);
    let pid = second.fact(name).unwrap().pid;
    second.stop(name, Duration::from_secs(5)).await.unwrap();
    assert!(
        !Path::new(&format!("/proc/{pid}")).exists(),
        "a zombie remains"
    );
    assert!(!shim.has_exited().unwrap());

    let third = open().await;
    assert!(!third.fact(name).unwrap().running);
    third.kill_descendants(name).await.unwrap();
    assert!(shim.has_exited().unwrap());
}
