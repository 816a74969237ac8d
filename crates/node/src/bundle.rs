//! Fetches node bundles from the leader, replaces their damaged files, and selects the active one.

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use khactl_bundle::node::IMAGE_PREFIX;
use khactl_bundle::{BinaryEntry, MANIFEST, Manifest, Staging, digest};
use khactl_errors::codes;
use khactl_host::files;
use khactl_plan::node_host::{Bundle, Image, Selection};
use khactl_proto::v1::node_service_client::NodeServiceClient;
use khactl_proto::v1::{DescribeNodeBundleRequest, PullProgramRequest};
use tokio::io::AsyncWriteExt;
use tonic::transport::Channel;

use crate::config::Config;
use crate::error::{self, Context, Result};
use crate::link::{CALL_TIMEOUT, call};
use crate::runtime::ACTIVE;
use crate::state::Node;
use crate::{store, tool};

const FETCH: &str = "fetch the node bundle";
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The inode and change time that each file had when its digest was right.
type Verified = BTreeMap<PathBuf, (u64, i64, i64)>;

fn stamp_of(file: &Metadata) -> (u64, i64, i64) {
    (file.ino(), file.ctime(), file.ctime_nsec())
}

pub(crate) fn directory(config: &Config, digest: &str) -> PathBuf {
    config.data("bundles").join(digest)
}

/// `None` if it is missing or damaged.
pub(crate) fn manifest(config: &Config, digest: &str) -> Option<Manifest> {
    let text = std::fs::read(directory(config, digest).join(MANIFEST)).ok()?;
    Manifest::parse(&text)
        .ok()
        .filter(|_| digest::of_bytes(&text) == digest)
}

fn is_present(directory: &Path, entry: &BinaryEntry) -> bool {
    let file = directory.join(&entry.file).metadata();
    file.is_ok_and(|file| file.len() == entry.size && file.mode() & 0o100 != 0)
}

/// Describes every directory. A file's contents are left to [`run`], which removes it if they are wrong.
pub(crate) fn observe(config: &Config) -> BTreeMap<String, Bundle> {
    let names = tool::names_in(config.data("bundles")).into_iter();
    names
        .map(|name| (name.clone(), describe(config, &name).unwrap_or_default()))
        .collect()
}

fn describe(config: &Config, digest: &str) -> Option<Bundle> {
    let (manifest, directory) = (manifest(config, digest)?, directory(config, digest));
    let has_all = |archives: bool| {
        let entries = manifest.programs.iter();
        entries
            .filter(|(name, _)| name.starts_with(IMAGE_PREFIX) == archives)
            .all(|(_, entry)| is_present(&directory, entry))
    };
    let images = manifest.images().map(|entry| Image {
        name: store::qualified(&entry.version),
        file: entry.file.display().to_string(),
        archive: entry.sha256.clone(),
    });
    Some(Bundle {
        has_binaries: has_all(false),
        has_archives: has_all(true),
        images: images.collect(),
    })
}

/// After each answer of the leader, fetches what the desired and the active bundle lack.
pub(crate) async fn run(node: Arc<Node>) {
    let mut contact = node.contact.subscribe();
    let mut verified = Verified::new();
    loop {
        let channel = contact.borrow_and_update().channel.clone();
        if let Some(channel) = channel {
            let active = node.load::<Selection>(ACTIVE).unwrap_or_default().config;
            let configs = [node.current().desired.config, active];
            let mut digests: Vec<String> = configs
                .into_iter()
                .flatten()
                .map(|one| one.bundle_digest)
                .collect();
            digests.dedup();
            let mut error = None;
            for digest in &digests {
                discard_damaged(&node.config, digest, &mut verified).await;
                let is_new = !directory(&node.config, digest).exists();
                let fetched = Box::pin(fetch(&node, channel.clone(), digest)).await;
                if is_new && fetched.is_ok() {
                    note_verified(&node.config, digest, &mut verified);
                }
                error = error.or(fetched.err());
            }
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

/// A new bundle's installation has checked every digest. Reading the files again would slow down the import of its images.
fn note_verified(config: &Config, digest: &str, verified: &mut Verified) {
    verified.retain(|known, _| known.exists());
    let entries = manifest(config, digest).map(|manifest| manifest.programs);
    for entry in entries.unwrap_or_default().into_values() {
        let path = directory(config, digest).join(&entry.file);
        if let Ok(file) = path.metadata() {
            verified.insert(path, stamp_of(&file));
        }
    }
}

/// Reads each file once after khanode's start, and again when it has changed.
async fn discard_damaged(config: &Config, digest: &str, verified: &mut Verified) {
    let entries = manifest(config, digest).map(|manifest| manifest.programs);
    for entry in entries.unwrap_or_default().into_values() {
        let path = directory(config, digest).join(&entry.file);
        let Ok(file) = path.metadata() else { continue };
        let stamp = stamp_of(&file);
        if verified.get(&path) == Some(&stamp) {
            continue;
        }
        let owned = path.clone();
        let found = tokio::task::spawn_blocking(move || digest::of_reader(File::open(owned)?));
        match found.await {
            Ok(Ok(found)) if found == entry.sha256 => {
                verified.retain(|known, _| known.exists());
                verified.insert(path, stamp);
            }
            Ok(Ok(_)) => {
                tracing::warn!("{} is damaged; fetching it again", path.display());
                // If this fails, the next pass finds the file again.
                let _ = files::remove(path).await;
            }
            _ => {}
        }
    }
}

async fn fetch(node: &Node, channel: Channel, wanted: &str) -> Result<()> {
    if !digest::is_hex(wanted) {
        return Err(error::failed(FETCH, "the leader sent no valid digest"));
    }
    if describe(&node.config, wanted).is_some_and(|one| one.has_binaries && one.has_archives) {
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
    let mut missing = staging.manifest().programs.clone();
    missing.retain(|_, entry| !is_present(&target, entry));
    for (name, entry) in &missing {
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
            let transfers = &node.transfers;
            if transfers.send_if_modified(|all| all.advance(&staging, name, offset)) {
                // The error of an earlier attempt no longer applies.
                node.set_error("bundle", None);
            }
        }
        file.flush().await.context(FETCH)?;
    }
    let _guard = node.uninterrupted.read().await;
    let install = move || {
        if !target.exists() {
            return staging.commit().context(FETCH);
        }
        // The other files stay in place, because running containers need runc.
        for (name, entry) in missing {
            staging.verify(&name).context(FETCH)?;
            let file = File::open(staging.path(&name));
            file.and_then(|file| file.sync_all()).context(FETCH)?;
            std::fs::rename(staging.path(&name), target.join(entry.file)).context(FETCH)?;
        }
        std::fs::write(target.join(MANIFEST), text).context(FETCH)?;
        staging.discard().context(FETCH)
    };
    tokio::task::spawn_blocking(install)
        .await
        .context(FETCH)??;
    node.transfers.send_modify(khactl_bundle::Transfers::finish);
    node.wake.notify_one();
    Ok(())
}

/// The digest of the bundle that `bin` points at, or an empty string.
pub(crate) fn linked(config: &Config) -> String {
    let target = config.data("bin").read_link().unwrap_or_default();
    let name = target.strip_prefix(config.data("bundles"));
    name.map(|name| name.display().to_string())
        .unwrap_or_default()
}

/// Points `bin` at the bundle. Running shims find runc through that link, so they do not need their own bundle.
pub(crate) async fn activate(config: &Config, digest: &str) -> Result<()> {
    let action = "activate the node bundle";
    let temporary = config.data("bin.new");
    files::remove(&temporary).await.context(action)?;
    std::os::unix::fs::symlink(directory(config, digest), &temporary).context(action)?;
    files::rename(temporary, config.data("bin"))
        .await
        .context(action)
}

/// Keeps a bundle that has become the desired one since the plan was made.
pub(crate) async fn remove(node: &Node, name: &str) -> Result<()> {
    let wanted = node.current().desired.config;
    if wanted.is_some_and(|wanted| name.contains(&wanted.bundle_digest)) {
        return Ok(());
    }
    files::remove_tree(directory(&node.config, name))
        .await
        .context("remove an unused bundle")
}
