//! The network namespaces in /run/netns of sandboxes on the built-in network.

use std::path::Path;

use rustix::mount::{UnmountFlags, unmount};
use serde_json::Value;

use crate::config::Config;
use crate::{host_ports, tool};

/// Deletes them once the containers have stopped for good. Otherwise their interfaces would keep the addresses of future Pods.
pub(crate) fn release(config: &Config) {
    let directories = [config.host("run/netns"), config.host("var/run/netns")];
    for file in host_ports::cache_files(config) {
        let entry: Value = serde_json::from_str(&tool::text(file)).unwrap_or_default();
        let interfaces = entry["result"]["interfaces"]
            .as_array()
            .into_iter()
            .flatten();
        for path in interfaces.filter_map(|one| one["sandbox"].as_str().map(Path::new)) {
            let is_standard = directories
                .iter()
                .any(|one| path.parent() == Some(one.as_path()));
            if is_standard && entry["networkName"] == host_ports::NETWORK {
                // The cache outlives a reboot, so the namespace may be gone.
                let _ = unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
                let _ = std::fs::remove_file(path);
            }
        }
    }
}
