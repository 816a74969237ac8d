//! Finds and stops the containers of khanode's runtime.

use std::time::Duration;

use khactl_sys::clock::monotonic;
use serde_json::Value;

use crate::config::Config;
use crate::error::{self, Result};
use crate::{handlers, tool};

/// A drain has already given the evictable Pods their own grace periods.
const GRACE: Duration = Duration::from_secs(5);

/// The containers and sandboxes of all runtime handlers.
pub(crate) fn ids(config: &Config) -> Vec<String> {
    let mut ids = tool::names_in(config.runtime("runc/k8s.io"));
    ids.extend(handlers::ids(config));
    ids.sort();
    ids.dedup();
    ids
}

/// Stops every container and sandbox. It asks runc and the shims, so it works while containerd does not.
pub(crate) async fn stop_all(config: &Config) -> Result<()> {
    if ids(config).is_empty() {
        return Ok(());
    }
    // A container may exit at any moment, so only the final state counts.
    for id in running(config).await {
        let _ = runc(config, &["kill", &id, "TERM"]).await;
    }
    let deadline = monotonic() + GRACE;
    while monotonic() < deadline && !running(config).await.is_empty() {
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    for id in ids(config) {
        // runc would remove the record of another handler's container, and leave it running.
        if handlers::delete(config, &id).await.is_err() {
            continue;
        }
        let _ = runc(config, &["delete", "--force", &id]).await;
    }
    match ids(config).first() {
        Some(id) => Err(error::failed(
            "stop the containers",
            format!("the container {id} cannot be deleted; if that persists, reboot this host"),
        )),
        None => Ok(()),
    }
}

/// The running containers, without the sandboxes.
async fn running(config: &Config) -> Vec<String> {
    let json = runc(config, &["list", "--format", "json"])
        .await
        .unwrap_or_default();
    let all: Vec<Value> = serde_json::from_str(&json).unwrap_or_default();
    all.iter()
        .filter(|found| {
            found["status"] == "running"
                && found["annotations"]["io.kubernetes.cri.container-type"] != "sandbox"
        })
        .filter_map(|found| found["id"].as_str().map(str::to_owned))
        .collect()
}

async fn runc(config: &Config, args: &[&str]) -> Result<String> {
    let root = config.runtime("runc/k8s.io").display().to_string();
    let mut all = vec!["--root", &root];
    all.extend_from_slice(args);
    tool::run(config.data("bin/runc"), &all).await
}
