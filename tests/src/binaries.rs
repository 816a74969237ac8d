//! Locates the binaries under test and the bundle.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::{LONG, Running, repository};

/// The bundle that `make kube` fetches, below the cache.
pub(crate) const BUNDLE: &str = "kube/bundles/v1.34.3";

/// The directory with `khad`, `khavip` and `khactl`: KHACTL_PROGRAMS, or where cargo put them when it
/// built this test.
#[track_caller]
pub fn binaries_dir() -> PathBuf {
    let dir = match std::env::var_os("KHACTL_PROGRAMS") {
        Some(dir) => PathBuf::from(dir),
        // target/debug/deps/e2e-…
        None => match std::env::current_exe() {
            Ok(test) => test
                .ancestors()
                .nth(2)
                .map(Path::to_owned)
                .unwrap_or_default(),
            Err(error) => panic!("cannot tell where this test lies: {error}"),
        },
    };
    for binary in ["khad", "khavip", "khactl"] {
        assert!(
            dir.join(binary).is_file(),
            "there is no {binary} in {}: run `cargo build --workspace` first",
            dir.display()
        );
    }
    dir
}

/// The bundle: KHACTL_BUNDLE, or what `make kube` built.
#[track_caller]
pub fn bundle() -> PathBuf {
    let bundle = match std::env::var_os("KHACTL_BUNDLE") {
        Some(bundle) => PathBuf::from(bundle),
        None => cache().join(BUNDLE),
    };
    assert!(
        bundle.join("manifest.json").is_file(),
        "there is no bundle in {}: run `make kube` first",
        bundle.display()
    );
    bundle
}

/// The bundle of another release of Kubernetes, fetched if the cache lacks it.
#[track_caller]
pub fn bundle_of(release: &str) -> PathBuf {
    let mut command = Command::new(repository().join("scripts/kube"));
    command.arg(release);
    Running::start("scripts/kube", command).wait(LONG).ok();
    cache().join("kube/bundles").join(release)
}

/// The directory with the binaries of a released commit.
#[track_caller]
pub(crate) fn released_binaries(commit: &str) -> PathBuf {
    let dir = cache().join("released").join(commit);
    assert!(
        dir.join("khad").is_file(),
        "there is no khad in {}: run `scripts/fetch/released` first",
        dir.display()
    );
    dir
}

/// The versions of Kubernetes and etcd in the bundle under test.
#[track_caller]
pub fn bundle_versions() -> (String, String) {
    versions_in(&bundle())
}

/// The versions of Kubernetes and etcd in a bundle's directory.
#[track_caller]
pub(crate) fn versions_in(bundle: &Path) -> (String, String) {
    let manifest = std::fs::read_to_string(bundle.join("manifest.json")).expect("a manifest");
    let manifest: Value = serde_json::from_str(&manifest).expect("the manifest is JSON");
    let word = |field: &str| manifest[field].as_str().unwrap_or_default().to_owned();
    (word("kubernetes"), word("etcd"))
}

/// The persistent cache of builds and tests: KHACTL_CACHE.
pub(crate) fn cache() -> PathBuf {
    match std::env::var_os("KHACTL_CACHE") {
        Some(cache) => PathBuf::from(cache),
        None => PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".cache/khactl"),
    }
}
