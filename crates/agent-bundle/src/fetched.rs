//! Tracks the bundles that khad fetched. `khactl reset` deletes those and keeps imported ones.
//!
//! A fetched bundle contains a marker file from the start of its download, so replacing the bundle also removes the marker. The spec
//! may name any directory, so the parent directories to search for markers are recorded under `state`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use khactl_agent_state::config::Config;
use khactl_bundle::FETCHED;
use khactl_host::HostError;
use khactl_host::files::{self, Attributes};

/// Lists the parent directories of fetched bundles, one per line. Relative to the data directory.
const STORES: &str = "state/bundle-folders";

/// Creates the marker file `mark` in a staging directory that will be renamed to `bundle`, and records the parent directory.
pub(super) async fn record(config: &Config, bundle: &Path, mark: PathBuf) -> Result<(), HostError> {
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

/// All fetched bundles, including partial downloads.
pub fn directories(config: &Config) -> BTreeSet<PathBuf> {
    let entries = stores(config).into_iter().flat_map(fs::read_dir).flatten();
    entries
        .flatten()
        // khad fetches into real directories, so a symbolic link points to a copy that it does not own.
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| entry.path())
        .filter(|bundle| bundle.join(FETCHED).is_file())
        .collect()
}

/// Deletes all fetched bundles.
///
/// # Errors
/// A file system operation fails.
pub async fn remove(config: &Config) -> Result<(), HostError> {
    for bundle in directories(config) {
        remove_one(&bundle).await?;
    }
    for store in stores(config) {
        if store.starts_with(&config.data_dir) {
            // khad created this directory. The removal fails, as intended, if it contains another bundle.
            let _ = fs::remove_dir(store);
        }
    }
    Ok(())
}

/// Deletes the marker last, so that an interrupted removal can be resumed.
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
    async fn remove_deletes_fetched_and_partial_bundles_and_keeps_imported_ones() {
        let data = tempfile::tempdir().unwrap();
        let config = Config {
            data_dir: data.path().to_owned(),
            run_dir: data.path().join("run"),
            log_dir: data.path().join("log"),
            host_name: "cp1".to_owned(),
            advertise_address: None,
        };
        let store = config.data("bundles");
        let (complete, partial) = (store.join("v1.2.3"), store.join(".v1.2.3.0a.partial"));
        let imported = store.join("v1.2.4");
        for directory in [&config.data("state"), &complete, &partial, &imported] {
            fs::create_dir_all(directory).unwrap();
        }
        assert!(directories(&config).is_empty());
        for directory in [&complete, &partial] {
            record(&config, &complete, directory.join(FETCHED))
                .await
                .unwrap();
        }
        assert_eq!(
            directories(&config),
            BTreeSet::from([complete.clone(), partial.clone()])
        );
        remove(&config).await.unwrap();
        assert!(!complete.exists() && !partial.exists() && imported.exists());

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
