//! The directory target, and the behavior that all targets share.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::{StreamExt, stream};
use khactl_backup::{Catalog, Directory, Retention, Target};

use crate::support::{CLUSTER, code, full, name, put};

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

/// Downloads an object, and checks the file's mode and the reported progress.
pub(crate) async fn get(target: &dyn Target, path: &str) -> khactl_backup::Result<Vec<u8>> {
    let directory = tempfile::tempdir().unwrap();
    let (into, reported) = (directory.path().join("object"), AtomicU64::new(0));
    let progress = |bytes| reported.store(bytes, Ordering::Relaxed);
    let result = target.get(path, &into, &progress).await;
    assert_eq!(result.is_ok(), into.exists());
    result?;
    let bytes = fs::read(&into).unwrap();
    assert_eq!(mode(&into), 0o600);
    assert_eq!(reported.into_inner(), bytes.len() as u64);
    Ok(bytes)
}

/// `own` is rooted at the directory of the cluster `c2` in `target`.
pub(crate) async fn check_contract(target: &dyn Target, own: &dyn Target) {
    assert_eq!(target.clusters().await.unwrap(), [""; 0]);
    let read = async |id| Catalog::read(target, id).await.unwrap();
    assert_eq!(read(CLUSTER).await, Catalog::default());
    let (old, new) = (full(0, 1, 1), full(2000, 1040, 1040));
    for path in [old.path(CLUSTER), new.path(CLUSTER), old.path("c2")] {
        put(target, &path, b"archive").await.unwrap();
    }
    let segments: Vec<_> = (2..=1050).map(|n| name(n, n, n, n)).collect();
    let upload = |path: String| async move { put(target, &path, b"").await.unwrap() };
    let paths = stream::iter(&segments).map(|name| name.path(CLUSTER));
    paths.for_each_concurrent(16, upload).await;

    assert_eq!(target.clusters().await.unwrap(), [CLUSTER, "c2"]);
    let catalog = read(CLUSTER).await;
    assert_eq!(catalog.fulls, [(old, 7), (new, 7)]);
    assert_eq!(catalog.segments, segments);
    let past = crate::catalog::own();
    let tail = Catalog::read_tail_of(target, CLUSTER, Some(1))
        .await
        .unwrap();
    assert_eq!(
        (tail.segments.len(), tail.tail(&past)),
        (11, catalog.tail(&past))
    );
    let recent = Catalog::read_recent(target, CLUSTER, &past).await.unwrap();
    assert_eq!(recent.tail(&past), catalog.tail(&past));
    crate::lineage::round_trip(target).await;
    assert_eq!(get(target, &old.path(CLUSTER)).await.unwrap(), b"archive");
    assert_eq!(target.read(&segments[0].path(CLUSTER)).await.unwrap(), b"");

    let paths = catalog.prunable(&Retention::default(), CLUSTER, &past);
    target.delete(&paths).await.unwrap();
    target.delete(&paths[..1]).await.unwrap();
    let rest = read(CLUSTER).await;
    assert_eq!((rest.fulls, rest.segments.len()), (vec![(new, 7)], 10));
    assert_eq!(code(get(target, &old.path(CLUSTER)).await), "KHA2512");
    assert_eq!(code(put(target, &old.path(".."), b"").await), "KHA2512");
    assert_eq!(code(target.delete(&["c1/full/a".into()]).await), "KHA2512");
    assert_eq!(
        code(target.list("../full", "", &mut |_, _| ()).await),
        "KHA2512"
    );

    assert_eq!(own.clusters().await.unwrap(), ["c2"]);
    assert_eq!(Catalog::read(own, "c2").await.unwrap().fulls, [(old, 7)]);
    assert_eq!(own.read(&old.path("c2")).await.unwrap(), b"archive");
}

#[tokio::test]
async fn a_directory_meets_the_contract() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().join("backups");
    check_contract(&Directory::new(&root), &Directory::new(root.join("c2"))).await;
    let object = root.join(full(0, 1, 1).path("c2"));
    assert_eq!((mode(&root), mode(&root.join("c2/full"))), (0o700, 0o700));
    assert_eq!(mode(&object), 0o600);
}

#[tokio::test]
async fn only_abandoned_temporary_files_are_removed() {
    let directory = tempfile::tempdir().unwrap();
    let (root, target) = (directory.path(), Directory::new(directory.path()));
    let files = [
        "c1/.tmp/a.partial",
        "c1/.tmp/b.partial",
        "c1/full/notes",
        "lost/x",
    ];
    let files = files.map(|name| root.join(name));
    for file in &files {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "x").unwrap();
    }
    let writer = File::open(&files[1]).unwrap();
    writer.lock().unwrap();
    put(&target, &full(0, 1, 1).path(CLUSTER), b"")
        .await
        .unwrap();
    assert_eq!(files.map(|file| file.exists()), [false, true, true, true]);
    assert_eq!(target.clusters().await.unwrap(), [CLUSTER]);
    assert_eq!(
        Catalog::read(&target, CLUSTER).await.unwrap().fulls.len(),
        1
    );

    let path = name(1, 1, 0, 0).path(CLUSTER);
    put(&target, &path, b"").await.unwrap();
    let huge = File::create(root.join(&path)).unwrap();
    huge.set_len(1 << 30).unwrap();
    assert_eq!(code(target.read(&path).await), "KHA2512");
}
