//! Fetches node bundles from the leader, and selects the active one.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use khactl_bundle::{MANIFEST, Manifest, Staging, digest};
use khactl_errors::codes;
use khactl_host::files;
use khactl_proto::v1::node_service_client::NodeServiceClient;
use khactl_proto::v1::{DescribeNodeBundleRequest, PullProgramRequest};
use tokio::io::AsyncWriteExt;
use tonic::transport::Channel;

use crate::config::Config;
use crate::error::{self, Context, Result};
use crate::link::{CALL_TIMEOUT, call};
use crate::state::Node;
use crate::tool;

const FETCH: &str = "fetch the node bundle";
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) fn directory(config: &Config, digest: &str) -> PathBuf {
    config.data("bundles").join(digest)
}

/// The manifest of a bundle whose files are all present. Their contents were verified when it was fetched.
pub(crate) fn manifest(config: &Config, digest: &str) -> Option<Manifest> {
    let directory = directory(config, digest);
    let manifest = Manifest::parse(&std::fs::read(directory.join(MANIFEST)).ok()?).ok()?;
    let complete = manifest.programs.values().all(|entry| {
        directory
            .join(&entry.file)
            .metadata()
            .is_ok_and(|file| file.len() == entry.size)
    });
    complete.then_some(manifest)
}

/// After each answer of the leader, fetches the desired bundle if it is missing.
pub(crate) async fn run(node: Arc<Node>) {
    let mut contact = node.contact.subscribe();
    loop {
        let channel = contact.borrow_and_update().channel.clone();
        if let (Some(channel), Some(wanted)) = (channel, node.current().desired.config) {
            let error = Box::pin(fetch(&node, channel, &wanted.bundle_digest))
                .await
                .err();
            let failed = error.is_some();
            // The leader limits downloads, and waiting for one is no fault of this node.
            node.set_error(
                "bundle",
                error.filter(|error| error.code != codes::NODE_SERVICE_UNAVAILABLE),
            );
            if failed {
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            }
        }
        let _ = contact.changed().await;
    }
}

async fn fetch(node: &Node, channel: Channel, wanted: &str) -> Result<()> {
    if !digest::is_hex(wanted) {
        return Err(error::failed(FETCH, "the leader sent no valid digest"));
    }
    if manifest(&node.config, wanted).is_some() {
        return Ok(());
    }
    let mut client = NodeServiceClient::new(channel);
    let text = call(client.describe_bundle(DescribeNodeBundleRequest {
        digest: wanted.to_owned(),
    }))
    .await?
    .manifest;
    if digest::of_bytes(&text) != wanted {
        return Err(error::failed(
            FETCH,
            "the leader's manifest has another digest",
        ));
    }
    let target = directory(&node.config, wanted);
    let staging = Staging::begin(&target, &text).context(FETCH)?;
    for (name, entry) in &staging.manifest().programs {
        let (file, mut offset) = staging.open(name).context(FETCH)?;
        if offset >= entry.size {
            continue;
        }
        let mut file = tokio::fs::File::from_std(file);
        let request = PullProgramRequest {
            digest: wanted.to_owned(),
            program: name.clone(),
            offset,
        };
        let mut chunks = call(client.pull_bundle(request)).await?;
        while offset < entry.size {
            let chunk = tokio::time::timeout(CALL_TIMEOUT, chunks.message())
                .await
                .context(FETCH)?
                .map_err(|status| error::call_failed(&status))?;
            let chunk =
                chunk.ok_or_else(|| error::failed(FETCH, format!("{name} is incomplete")))?;
            file.write_all(&chunk.data).await.context(FETCH)?;
            offset += chunk.data.len() as u64;
        }
        file.flush().await.context(FETCH)?;
    }
    let _guard = node.uninterrupted.read().await;
    // An incomplete copy would be in the way.
    files::remove_tree(target).await.context(FETCH)?;
    tokio::task::spawn_blocking(move || staging.commit().context(FETCH))
        .await
        .context(FETCH)??;
    node.wake.notify_one();
    Ok(())
}

/// Points `bin` at the bundle. Running shims find runc through that link, so they do not need their own bundle.
pub(crate) async fn activate(config: &Config, digest: &str) -> Result<()> {
    let action = "activate the node bundle";
    let (target, link, temporary) = (
        directory(config, digest),
        config.data("bin"),
        config.data("bin.new"),
    );
    if link.read_link().is_ok_and(|found| found == target) {
        return Ok(());
    }
    files::remove(&temporary).await.context(action)?;
    std::os::unix::fs::symlink(target, &temporary).context(action)?;
    files::rename(temporary, link).await.context(action)
}

/// Removes the bundles and partial downloads that are neither active nor desired.
pub(crate) async fn prune(node: &Node, active: &str) -> Result<()> {
    for name in tool::names_in(node.config.data("bundles")) {
        if name != active
            && node
                .current()
                .desired
                .config
                .is_some_and(|wanted| !name.contains(&wanted.bundle_digest))
        {
            files::remove_tree(directory(&node.config, &name))
                .await
                .context("remove an unused bundle")?;
        }
    }
    Ok(())
}
