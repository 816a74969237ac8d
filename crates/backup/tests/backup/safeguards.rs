//! Directory targets that hang, are not mounted or are full.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use khactl_backup::{Catalog, Directory, Reserve, Safeguards, Space, Target, Usage};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::support::{CLUSTER, code, full, message, put, run};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

fn path() -> String {
    full(0, 1, 1).path(CLUSTER)
}

fn reserve(host: &Path, quota_bytes: u64) -> Reserve {
    Reserve {
        etcd_directory: host.join("etcd"),
        quota_bytes,
        kubelet_files: vec![host.join("absent.yaml"), host.join("kubelet.yaml")],
        kubelet_flags: Vec::new(),
    }
}

fn disk(bytes: u64, files: u64) -> Space {
    Space {
        total: Usage { bytes, files },
        ..Space::default()
    }
}

/// The target `mnt/prod` of a host whose root directory is `host`.
fn target(host: &Path, established: Option<bool>) -> Directory {
    Directory::new(host.join("mnt/prod")).with_safeguards(Safeguards {
        cluster_id: CLUSTER.to_owned(),
        reserve: reserve(host, 0),
        established: established.map(|known| Arc::new(known.into())),
        fstab: host.join("fstab"),
    })
}

#[test]
fn a_call_that_hangs_fails_and_holds_up_neither_other_targets_nor_the_shutdown() {
    let host = tempfile::tempdir().unwrap();
    let (root, pipe) = (host.path().join("a"), host.path().join("a").join(path()));
    fs::create_dir_all(pipe.parent().unwrap()).unwrap();
    // Opening it blocks until there is a writer.
    run(Command::new("mkfifo").arg(&pipe));
    let runtime = || tokio::runtime::Runtime::new().unwrap();
    runtime().block_on(async {
        let hung = Directory::new(&root).with_stall_timeout(Duration::from_millis(200));
        assert_eq!(code(hung.read(&path()).await), "KHA2552");
        assert_eq!(code(Directory::new(&root).probe(CLUSTER).await), "KHA2552");
        let other = Directory::new(host.path().join("b"));
        put(&other, &path(), b"archive").await.unwrap();
    });
    fs::write(&pipe, "").unwrap();
    runtime().block_on(async {
        let recovered = async {
            while Directory::new(&root).probe(CLUSTER).await.is_err() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(Duration::from_secs(30), recovered).await.unwrap();
    });
}

#[tokio::test]
async fn a_share_that_has_lost_the_clusters_directory_is_not_written() {
    let host = tempfile::tempdir().unwrap();
    let (host, mount) = (host.path(), host.path().join("mnt"));
    let new = target(host, Some(false));
    new.probe(CLUSTER).await.unwrap();
    fs::remove_dir_all(&mount).unwrap();
    for share in [new, target(host, Some(true))] {
        assert_eq!(code(put(&share, &path(), b"").await), "KHA2550");
        assert_eq!(code(share.probe(CLUSTER).await), "KHA2550");
        assert_eq!(code(Catalog::read(&share, CLUSTER).await), "KHA2550");
        assert!(!mount.exists());
    }

    let (share, own) = (target(host, Some(true)), mount.join("prod").join(CLUSTER));
    let text = message(share.probe(CLUSTER).await);
    assert!(text.starts_with(&format!("{} ", own.display())), "{text}");
    fs::create_dir_all(own).unwrap();
    put(&share, &path(), b"").await.unwrap();

    let copies = target(host, None);
    for _ in 0..2 {
        fs::remove_dir_all(&mount).unwrap();
        put(&copies, &path(), b"").await.unwrap();
    }
}

#[tokio::test]
async fn a_mount_point_of_fstab_must_be_mounted() {
    let host = tempfile::tempdir().unwrap();
    let (host, root) = (host.path(), host.path().display());
    for (fstab, expected) in [
        (format!("nas:/b {root}/mnt/ nfs nofail 0 0"), "KHA2550"),
        (format!(" # nas:/b {root}/mnt nfs"), "accepted"),
        (
            format!("nas:/b {root}/mn nfs\n/a / ext4\n/b none swap"),
            "accepted",
        ),
    ] {
        fs::write(host.join("fstab"), &fstab).unwrap();
        let stored = put(&target(host, Some(false)), &path(), b"").await;
        assert_eq!(code(stored), expected, "{fstab}");
    }
}

#[tokio::test]
async fn a_backup_leaves_the_reserve_on_etcds_file_system() {
    let host = tempfile::tempdir().unwrap();
    let target = target(host.path(), None);
    put(&target, &path(), b"").await.unwrap();
    target.probe(CLUSTER).await.unwrap();
    let space = rustix::fs::statvfs(host.path()).unwrap();
    let size = space.f_bavail * space.f_frsize - 64 * MIB;
    let result = target.put_chunks(&path(), size, mpsc::channel(1).1).await;
    assert!(message(result).contains("512 MiB that are kept for etcd"));

    // A sparse file stands for a backup of that size.
    let newest = fs::File::create(host.path().join("mnt/prod").join(path()));
    newest.unwrap().set_len(size).unwrap();
    assert_eq!(code(target.probe(CLUSTER).await), "KHA2551");
}

#[test]
fn the_reserve_follows_the_quota_up_to_a_quarter_of_the_disk() {
    for (quota_bytes, total, expected) in [
        (2 * GIB, 100 * GIB, 2 * GIB + 512 * MIB),
        (8 * GIB, 20 * GIB, 5 * GIB),
        (2 * GIB, GIB, 512 * MIB),
    ] {
        let reserve = reserve(Path::new("/nowhere"), quota_bytes);
        assert_eq!(reserve.of(disk(total, 0)).bytes, expected);
    }
}

#[test]
fn the_reserve_always_has_room_for_the_next_backup() {
    let host = tempfile::tempdir().unwrap();
    fs::create_dir_all(host.path().join("etcd/member/snap")).unwrap();
    let database = fs::File::create(host.path().join("etcd/member/snap/db")).unwrap();
    database.set_len(5 * GIB).unwrap();
    let kept = reserve(host.path(), 8 * GIB).of(disk(20 * GIB, 0));
    assert_eq!(kept.bytes, 5 * GIB + 512 * MIB);
}

#[tokio::test]
async fn the_reserve_is_clear_of_the_kubelets_thresholds_for_bytes_and_inodes() {
    let host = tempfile::tempdir().unwrap();
    let kept = || reserve(host.path(), 2 * GIB).of(disk(100 * GIB, 1_000_000));
    assert_eq!(kept().files, 10_000);
    let configure = |text: &str| fs::write(host.path().join("kubelet.yaml"), text).unwrap();
    configure("kind: KubeletConfiguration");
    let (bytes, files) = (15 * GIB + 512 * MIB, 60_000);
    assert_eq!(kept(), Usage { bytes, files });
    let mut flagged = reserve(host.path(), 0);
    flagged.kubelet_flags = vec!["--eviction-hard=nodefs.available<30Gi".to_owned()];
    assert_eq!(flagged.eviction(disk(100 * GIB, 0)).bytes, 30 * GIB);

    configure("evictionHard: {nodefs.available: 0%, imagefs.available: 0%, nodefs.inodesFree: 1T}");
    let stored = put(&target(host.path(), None), &path(), b"").await;
    assert!(message(stored).contains("free inodes"));
}

#[tokio::test]
async fn chunks_are_stored_only_if_they_have_the_announced_size() {
    let host = tempfile::tempdir().unwrap();
    let target = target(host.path(), None);
    for size in [3, 5, 4] {
        let (sender, chunks) = mpsc::channel(2);
        for chunk in ["da", "ta"] {
            sender.send(chunk.into()).await.unwrap();
        }
        drop(sender);
        let stored = target.put_chunks(&path(), size, chunks).await;
        assert_eq!(stored.is_ok(), size == 4);
        let read = target.read(&path()).await.ok();
        assert_eq!(read, (size == 4).then(|| b"data".to_vec()));
    }
    let temporaries = host.path().join(format!("mnt/prod/{CLUSTER}/.tmp"));
    assert_eq!(fs::read_dir(temporaries).unwrap().count(), 0);
}
