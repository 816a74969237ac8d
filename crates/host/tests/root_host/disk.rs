//! What a full disk does to a write; needs root to mount a small file system.

use std::io::{Seek, SeekFrom, Write};
use std::path::Path;
use std::process::Command;

use khactl_host::HostError;
use khactl_host::files::{self, Attributes};
use khactl_host::{logs, network};

/// A small file system that is unmounted on drop.
struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    /// `size` as mount(8) wants it.
    fn mount(size: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let status = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={size}"), "khactl-test"])
            .arg(directory.path())
            .status()
            .unwrap();
        assert!(status.success(), "mounting a tmpfs");
        Self(directory)
    }

    fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(self.path()).status();
    }
}

#[tokio::test]
async fn write_to_a_full_disk_is_reported_and_keeps_the_old_file() {
    let disk = SmallDisk::mount("64k");
    let path = disk.path().join("spec.json");
    files::write(&path, b"old".to_vec(), Attributes::mode(0o600))
        .await
        .unwrap();
    let error = files::write(&path, vec![b'x'; 1 << 20], Attributes::mode(0o600))
        .await
        .unwrap_err();
    assert!(matches!(error, HostError::DiskFull { .. }), "{error}");
    assert_eq!(files::read(&path, 1 << 20).await.unwrap().unwrap(), b"old");
    let names: Vec<_> = std::fs::read_dir(disk.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name())
        .collect();
    assert_eq!(
        names,
        ["spec.json"],
        "nothing half written stays and takes room"
    );
    assert!(network::disk_space(disk.path()).unwrap().total <= 64 << 10);
    files::write(&path, b"new".to_vec(), Attributes::mode(0o600))
        .await
        .unwrap();
}

#[tokio::test]
async fn rotation_without_disk_space_keeps_the_tail() {
    let disk = SmallDisk::mount("70m");
    let log = disk.path().join("etcd.log");
    let mut file = std::fs::File::create(&log).unwrap();
    // A sparse file exceeds the limit without using space.
    file.seek(SeekFrom::Start(logs::ROTATE_BYTES)).unwrap();
    file.write_all(b"last words\n").unwrap();
    let rotated = logs::rotate(disk.path()).await.unwrap();
    assert_eq!(rotated, std::slice::from_ref(&log));
    let left = std::fs::read(&log).unwrap();
    assert!(left.len() <= 1 << 20 && left.ends_with(b"last words\n"));
    assert_eq!(std::fs::read_dir(disk.path()).unwrap().count(), 1);
}
