//! containerd's images and its state on the disk.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use khactl_plan::node_host::{Image, REBUILD_REQUEST, Store, StoredImage};
use tonic::Request;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::MetadataValue;
use tonic::transport::Endpoint;
use tonic_prost::ProstCodec;

use crate::config::Config;
use crate::error::{Context, NodeError, Result};
use crate::saved_images::{self, Descriptor};
use crate::{bundle, tool, volumes};

const NAMESPACE: &str = "k8s.io";
const PINNED: &str = "io.cri-containerd.pinned";
/// The digest of the bundle's archive that an image came from. Images without it are the operator's, and keep their pins.
const ARCHIVE: &str = "khactl.io/archive";
const METADATA: &str = "io.containerd.metadata.v1.bolt";
const BLOBS: &str = "io.containerd.content.v1.content/blobs";
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

// The fields of containerd's image service that khanode uses.
#[derive(Clone, prost::Message)]
struct ListResponse {
    #[prost(message, repeated, tag = "1")]
    images: Vec<Listed>,
}

#[derive(Clone, prost::Message)]
struct Listed {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(btree_map = "string, string", tag = "2")]
    labels: BTreeMap<String, String>,
    #[prost(message, optional, tag = "3")]
    target: Option<Descriptor>,
}

/// The call is also containerd's health check.
async fn list(config: &Config) -> Option<Vec<Listed>> {
    let address = format!("unix://{}", config.runtime("containerd.sock").display());
    let mut client = Grpc::new(Endpoint::from_shared(address).ok()?.connect().await.ok()?)
        .max_decoding_message_size(usize::MAX);
    client.ready().await.ok()?;
    let mut request = Request::new(());
    let namespace = MetadataValue::from_static(NAMESPACE);
    request
        .metadata_mut()
        .insert("containerd-namespace", namespace);
    let method = PathAndQuery::from_static("/containerd.services.images.v1.Images/List");
    let codec = ProstCodec::<(), ListResponse>::default();
    let response = client.unary(request, method, codec).await.ok()?;
    Some(response.into_inner().images)
}

/// Also returns the content of [`saved_images::INDEX`], if containerd answers.
pub(crate) async fn observe(
    config: &Config,
    snapshotter: &str,
    running: bool,
) -> (Store, Option<String>) {
    let mut listed = if running {
        let answer = tokio::time::timeout(CALL_TIMEOUT, Box::pin(list(config))).await;
        answer.ok().flatten()
    } else {
        None
    };
    let index = listed.as_mut().map(|images| {
        let others: Vec<_> = images
            .extract_if(.., |one| !one.labels.contains_key(ARCHIVE))
            .collect();
        let targets = others
            .iter()
            .filter_map(|one| Some((&*one.name, one.target.as_ref()?)));
        saved_images::index(&targets.collect())
    });
    let root = config.data("containerd");
    let snapshots = root.join(format!("io.containerd.snapshotter.v1.{snapshotter}"));
    let mut targets = listed
        .iter()
        .flatten()
        .filter_map(|one| one.target.as_ref());
    let lacks_files = targets.any(|target| {
        is_lost(&root.join(BLOBS).join(target.digest.replace(':', "/")))
            || is_lost(&snapshots.join("metadata.db"))
            || is_empty(&snapshots.join("snapshots"))
    });
    let stored = |mut image: Listed| StoredImage {
        archive: image.labels.remove(ARCHIVE).unwrap_or_default(),
        pinned: image.labels.contains_key(PINNED),
        name: image.name,
    };
    let store = Store {
        has_database: !is_lost(&root.join(METADATA).join("meta.db")),
        has_content: !is_empty(&root.join(BLOBS).join("sha256")),
        images: listed.map(|images| images.into_iter().map(stored).collect()),
        lacks_files,
        rebuild_requested: config.data(REBUILD_REQUEST).is_file(),
        saved_images: tool::names_in(config.data(saved_images::SAVED)),
        has_unimported_images: !is_empty(&config.data(saved_images::UNIMPORTED)),
    };
    (store, index)
}

/// containerd takes an empty database for a new one.
fn is_lost(file: &Path) -> bool {
    tool::is_missing(file) || file.metadata().is_ok_and(|found| found.len() == 0)
}

fn is_empty(directory: &Path) -> bool {
    tool::is_missing(directory)
        || directory
            .read_dir()
            .is_ok_and(|mut all| all.next().is_none())
}

pub(crate) async fn import(
    config: &Config,
    bundle: &str,
    image: &Image,
    snapshotter: &str,
) -> Result<()> {
    tracing::info!("importing the image {}", image.name);
    let archive = bundle::directory(config, bundle).join(&image.file);
    import_archive(config, &archive, snapshotter).await?;
    label(config, &image.name, "pinned", &image.archive).await
}

/// containerd checks the digests, so a damaged image does not return.
pub(crate) async fn import_saved(config: &Config, id: &str, snapshotter: &str) -> Result<()> {
    let action = "import an image that was saved from containerd's rebuild";
    let imported = match saved_images::pack(config, id).await.context(action) {
        Ok(archive) => import_archive(config, &archive, snapshotter).await,
        Err(error) => Err(error),
    };
    saved_images::finish(config, id, imported.is_ok()).context(action)?;
    imported
}

async fn import_archive(config: &Config, archive: &Path, snapshotter: &str) -> Result<()> {
    let mut args = vec!["import", "--snapshotter", snapshotter];
    // containerd 2 otherwise uses its transfer service, which unpacks only for the default snapshotter.
    let help = images(config, &["import", "--help"]).await?;
    if help.contains("--local") {
        args.push("--local");
    }
    let archive = archive.display().to_string();
    args.push(&archive);
    images(config, &args).await.map(drop)
}

/// The kubelet may then delete the image.
pub(crate) async fn unpin(config: &Config, name: &str) -> Result<()> {
    label(config, name, "", "").await
}

/// An empty value removes a label.
async fn label(config: &Config, name: &str, pinned: &str, archive: &str) -> Result<()> {
    let (pinned, archive) = (format!("{PINNED}={pinned}"), format!("{ARCHIVE}={archive}"));
    images(config, &["label", name, &pinned, &archive]).await?;
    Ok(())
}

async fn images(config: &Config, args: &[&str]) -> Result<String> {
    let socket = config.runtime("containerd.sock").display().to_string();
    let mut all = vec!["--address", &socket, "--namespace", NAMESPACE, "images"];
    all.extend_from_slice(args);
    tool::run(config.data("bin/ctr"), &all).await
}

/// Deletes what containerd has created; its directory may be a disk with other files. containerd and all containers must have stopped.
pub(crate) async fn clear(config: &Config) -> Result<()> {
    let root = config.data("containerd");
    // The database goes first, so that the next facts show an interrupted deletion.
    let mut paths = vec![
        root.join(METADATA),
        config.runtime("containerd"),
        config.runtime("ipam"),
    ];
    let names = tool::names_in(&root).into_iter();
    let own = names.filter(|name| name.starts_with("io.containerd.") || name == "tmpmounts");
    paths.extend(own.map(|name| root.join(name)));
    let content: Vec<_> = paths
        .extract_if(.., |path| root.join(BLOBS).starts_with(path))
        .collect();
    let remove = async {
        // Before the images are saved, which needs a little disk space.
        volumes::remove(&paths).await?;
        saved_images::save(config, &root.join(BLOBS)).map_err(|cause| {
            let index = config.data(saved_images::INDEX);
            let cause = format!("the images that were imported by hand cannot be saved (to give them up, delete {}): {cause}", index.display());
            crate::error::failed("save images", cause)
        })?;
        volumes::remove(&content).await
    };
    remove.await.map_err(|error| {
        let advice = "fix this error or reboot the node; khanode then continues";
        NodeError::new(
            &error.code,
            "rebuild containerd's state",
            &error.cause,
            advice,
        )
    })
}

/// The name under which containerd stores an image.
pub(crate) fn qualified(reference: &str) -> String {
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

    #[tokio::test]
    async fn clearing_the_state_keeps_volumes_and_the_files_of_others() {
        let root = tempfile::tempdir().unwrap();
        let config = Config::below(root.path());
        let kept = ["data/containerd/notes", "var/lib/kubelet/pods/a/volumes/b"];
        for path in kept {
            config.put(path, "kept");
        }
        config.put(&format!("data/containerd/{METADATA}/meta.db"), "pages");
        config.put(&format!("data/containerd/{BLOBS}/sha256/a"), "layer");
        let (found, _) = observe(&config, "native", false).await;
        assert!(found.has_database && found.has_content);
        clear(&config).await.unwrap();
        let (found, _) = observe(&config, "native", false).await;
        assert!(!found.has_database && !found.has_content);
        assert_eq!(kept.map(|path| tool::text(config.host(path))), ["kept"; 2]);
    }
}
