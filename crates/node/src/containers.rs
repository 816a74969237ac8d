//! Imports images, and stops the containers of khanode's runtime.

use std::time::Duration;

use khactl_bundle::Manifest;
use khactl_sys::clock::monotonic;
use serde_json::Value;

use crate::config::Config;
use crate::error::{self, Result};
use crate::state::Node;
use crate::tool;

/// The digest of the bundle whose images containerd has. It is lost together with them.
const IMPORTED: &str = "containerd/khactl-imported";
/// A drain has already given the evictable Pods their own grace periods.
const GRACE: Duration = Duration::from_secs(5);

/// Imports the active bundle's images once, and pins them, because they may not be available from any registry.
pub(crate) async fn import_images(
    node: &Node,
    digest: &str,
    manifest: &Manifest,
    snapshotter: &str,
) -> Result<()> {
    if node.read(IMPORTED) == digest {
        return Ok(());
    }
    let config = &node.config;
    let mut import = vec!["import", "--snapshotter", snapshotter];
    // containerd 2 otherwise uses its transfer service, which unpacks only for the default snapshotter.
    if images(config, &["import", "--help"])
        .await?
        .contains("--local")
    {
        import.push("--local");
    }
    let entries: Vec<_> = manifest.images().collect();
    for entry in entries {
        let archive = config.data("bin").join(&entry.file).display().to_string();
        let mut args = import.clone();
        args.push(&archive);
        images(config, &args).await?;
        images(
            config,
            &[
                "label",
                &qualified(&entry.version),
                "io.cri-containerd.pinned=pinned",
            ],
        )
        .await?;
    }
    node.write(IMPORTED, digest).await
}

async fn images(config: &Config, args: &[&str]) -> Result<String> {
    let socket = config.runtime("containerd.sock").display().to_string();
    let mut all = vec!["--address", &socket, "--namespace", "k8s.io", "images"];
    all.extend_from_slice(args);
    tool::run(config.data("bin/ctr"), &all).await
}

/// The name under which containerd stores an image.
fn qualified(reference: &str) -> String {
    let (registry, path) = match reference.split_once('/') {
        Some((first, rest)) if first == "localhost" || first.contains(['.', ':']) => (first, rest),
        _ => ("docker.io", reference),
    };
    let library = if registry == "docker.io" && !path.contains('/') {
        "library/"
    } else {
        ""
    };
    let tag = if path.contains(':') { "" } else { ":latest" };
    format!("{registry}/{library}{path}{tag}")
}

/// Stops every container and sandbox. It asks runc, so it works while containerd does not.
pub(crate) async fn stop_all(config: &Config) -> Result<()> {
    let root = config.runtime("runc/k8s.io");
    if tool::names_in(&root).is_empty() {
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
    for id in tool::names_in(&root) {
        let _ = runc(config, &["delete", "--force", &id]).await;
    }
    match tool::names_in(&root).first() {
        Some(id) => Err(error::failed(
            "stop the containers",
            format!("runc cannot delete {id}; if that persists, reboot this host"),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_image_names_are_qualified() {
        for (short, full) in [
            ("busybox", "docker.io/library/busybox:latest"),
            ("team/app:1", "docker.io/team/app:1"),
            ("localhost/pause:lab", "localhost/pause:lab"),
            ("mirror:5000/app", "mirror:5000/app:latest"),
        ] {
            assert_eq!(qualified(short), full);
        }
    }
}
