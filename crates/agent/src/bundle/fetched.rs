//! Which bundles khad fetched by itself: `khactl reset` takes those away, and leaves what somebody imported.
//!
//! Such a bundle has a mark among its files from the first byte on: whoever puts another one into its place has one
//! without. The spec may name any directory, so those in which marks are to be looked for are kept below `state`.

use khactl_bundle::FETCHED;
use khactl_host::HostError;
use khactl_host::files::{self, Attributes};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::config::Config;

/// Below the data directory: the directories in which fetched bundles lie, a line each.
const STORES: &str = "state/bundle-folders";

/// What lies beside `mark` now, and at `bundle` when it is whole, is fetched.
pub(super) async fn note(config: &Config, bundle: &Path, mark: PathBuf) -> Result<(), HostError> {
    let mut stores = stores(config);
    if let Some(store) = bundle.parent()
        && stores.insert(store.to_owned())
    {
        let lines: Vec<_> = stores.iter().map(|s| s.display().to_string()).collect();
        let text = lines.join("\n").into_bytes();
        files::write(config.data(STORES), text, Attributes::mode(0o600)).await?;
    }
    files::write(mark, Vec::new(), Attributes::mode(0o644)).await
}

/// All that were fetched, also those that are not whole.
pub(crate) fn directories(config: &Config) -> BTreeSet<PathBuf> {
    let entries = stores(config).into_iter().flat_map(fs::read_dir).flatten();
    entries
        .flatten()
        // khad fetches into real directories. A symbolic link leads to somebody else's copy.
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| entry.path())
        .filter(|bundle| bundle.join(FETCHED).is_file())
        .collect()
}

/// Removes them.
///
/// # Errors
/// The file system's.
pub(crate) async fn remove(config: &Config) -> Result<(), HostError> {
    for bundle in directories(config) {
        remove_one(&bundle).await?;
    }
    for store in stores(config) {
        if store.starts_with(&config.data_dir) {
            // Made for them; it stays where somebody has put another one into it.
            let _ = fs::remove_dir(store);
        }
    }
    Ok(())
}

/// The mark goes last, so that an interrupted removal is found again.
pub(super) async fn remove_one(bundle: &Path) -> Result<(), HostError> {
    for entry in fs::read_dir(bundle).into_iter().flatten().flatten() {
        if entry.file_name() != FETCHED {
            files::remove_tree(entry.path()).await?;
        }
    }
    files::remove_tree(bundle).await
}

fn stores(config: &Config) -> BTreeSet<PathBuf> {
    let text = fs::read_to_string(config.data(STORES)).unwrap_or_default();
    text.lines().map(PathBuf::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_was_fetched_goes_whole_or_not_and_what_was_imported_stays() {
        let data = tempfile::tempdir().unwrap();
        let config = Config {
            data_dir: data.path().to_owned(),
            run_dir: data.path().join("run"),
            log_dir: data.path().join("log"),
            host_name: "cp1".to_owned(),
            advertise_address: None,
        };
        let store = config.data("bundles");
        let (whole, partial) = (store.join("v1.2.3"), store.join(".v1.2.3.0a.partial"));
        let imported = store.join("v1.2.4");
        for directory in [&config.data("state"), &whole, &partial, &imported] {
            fs::create_dir_all(directory).unwrap();
        }
        assert!(directories(&config).is_empty());
        for directory in [&whole, &partial] {
            note(&config, &whole, directory.join(FETCHED))
                .await
                .unwrap();
        }
        assert_eq!(
            directories(&config),
            BTreeSet::from([whole.clone(), partial.clone()])
        );
        remove(&config).await.unwrap();
        assert!(!whole.exists() && !partial.exists() && imported.exists());

        let elsewhere = data.path().join("elsewhere");
        fs::rename(&imported, &elsewhere).unwrap();
        std::os::unix::fs::symlink(&elsewhere, &imported).unwrap();
        for name in [FETCHED, "etcd"] {
            fs::write(elsewhere.join(name), "").unwrap();
        }
        remove(&config).await.unwrap();
        assert!(elsewhere.join("etcd").exists(), "a link was followed");

        fs::remove_file(&imported).unwrap();
        remove(&config).await.unwrap();
        assert!(!store.exists(), "nothing else was in it");
    }
}
