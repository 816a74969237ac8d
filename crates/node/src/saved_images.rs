//! Keeps the images that no registry or bundle has through a rebuild of containerd.
//!
//! ```text
//! images.json                       their names and digests, because containerd's database may be lost
//! containerd/khactl-saved/ID        an OCI layout of hard links, from the rebuild until the image is imported again
//! containerd/khactl-unimported/ID   the same after a failed import; only an operator deletes it
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use khactl_bundle::digest;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::config::Config;
use crate::tool;

pub(crate) const INDEX: &str = "images.json";
pub(crate) const SAVED: &str = "containerd/khactl-saved";
pub(crate) const UNIMPORTED: &str = "containerd/khactl-unimported";
/// A layout that is not complete yet.
const PARTIAL: &str = "containerd/khactl-partial";
const PACKED: &str = "containerd/khactl-image.tar";

/// An OCI descriptor, as containerd's API and an image's JSON have it.
#[derive(Clone, prost::Message, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Descriptor {
    #[prost(string, tag = "1")]
    media_type: String,
    #[prost(string, tag = "2")]
    pub(crate) digest: String,
    #[prost(int64, tag = "3")]
    size: i64,
}

/// The content of [`INDEX`] for containerd's images by name. The kubelet's pulls also name an image by its repository and digest.
pub(crate) fn index(images: &BTreeMap<&str, &Descriptor>) -> String {
    let mut own = images.clone();
    own.retain(|name, target| {
        let repository = name
            .rsplit_once(':')
            .map_or(*name, |(repository, _)| repository);
        let is_pulled = images.contains_key(format!("{repository}@{}", target.digest).as_str());
        !is_pulled && repository != "sha256" && !name.contains('@')
    });
    json!(own).to_string()
}

/// Links each image's files out of containerd's `blobs`. It can be repeated, also after some of those were deleted.
pub(crate) fn save(config: &Config, blobs: &Path) -> io::Result<()> {
    let images: BTreeMap<String, Descriptor> =
        serde_json::from_str(&tool::text(config.data(INDEX))).unwrap_or_default();
    for (name, target) in images {
        let id = digest::of_bytes(format!("{name}@{}", target.digest).as_bytes());
        let (partial, layout) = (config.data(PARTIAL), config.data(SAVED).join(id));
        let files = files_of(blobs, &target.digest);
        if layout.exists() || files.is_empty() {
            continue;
        }
        remove(&partial)?;
        fs::create_dir_all(partial.join("blobs/sha256"))?;
        for file in files {
            let (from, to) = (blobs.join(&file), partial.join("blobs").join(&file));
            fs::hard_link(&from, &to).or_else(|_| fs::copy(&from, &to).map(drop))?;
        }
        let mut manifest = json!(target);
        manifest["annotations"] = json!({"io.containerd.image.name": name});
        for (file, content) in [
            ("oci-layout", json!({"imageLayoutVersion": "1.0.0"})),
            (
                "index.json",
                json!({"schemaVersion": 2, "manifests": [manifest]}),
            ),
        ] {
            fs::write(partial.join(file), content.to_string())?;
            File::open(partial.join(file))?.sync_all()?;
        }
        fs::create_dir_all(config.data(SAVED))?;
        fs::rename(partial, layout)?;
    }
    Ok(())
}

/// The files below `blobs` that an image consists of. Those of other platforms are usually missing.
fn files_of(blobs: &Path, target: &str) -> BTreeSet<PathBuf> {
    let file = |digest: &str| {
        let digits = digest
            .strip_prefix("sha256:")
            .filter(|rest| rest.bytes().all(|byte| byte.is_ascii_hexdigit()))?;
        Some(Path::new("sha256").join(digits)).filter(|file| blobs.join(file).is_file())
    };
    let described = |descriptor: &Value| file(descriptor["digest"].as_str()?);
    let (mut files, mut manifests) = (BTreeSet::new(), Vec::from_iter(file(target)));
    while let Some(next) = manifests.pop() {
        let manifest: Value =
            serde_json::from_str(&tool::text(blobs.join(&next))).unwrap_or_default();
        if files.insert(next) {
            let list = |field: &str| manifest[field].as_array().into_iter().flatten();
            manifests.extend(list("manifests").filter_map(described));
            files.extend(
                list("layers")
                    .chain([&manifest["config"]])
                    .filter_map(described),
            );
        }
    }
    files
}

/// Writes a saved image as an archive, and returns its path.
pub(crate) async fn pack(config: &Config, id: &str) -> io::Result<PathBuf> {
    let (layout, path) = (config.data(SAVED).join(id), config.data(PACKED));
    let write = move || {
        let mut archive = tar::Builder::new(File::create(&path)?);
        archive.append_dir_all("", layout)?;
        archive.finish().map(|()| path)
    };
    tokio::task::spawn_blocking(write).await?
}

/// Deletes a saved image that was imported, and otherwise leaves it to the operator.
pub(crate) fn finish(config: &Config, id: &str, is_imported: bool) -> io::Result<()> {
    // It is missing if it could not be created.
    let _ = fs::remove_file(config.data(PACKED));
    let (layout, kept) = (
        config.data(SAVED).join(id),
        config.data(UNIMPORTED).join(id),
    );
    remove(&kept)?;
    if is_imported {
        return remove(&layout);
    }
    fs::create_dir_all(config.data(UNIMPORTED))?;
    fs::rename(layout, kept)
}

fn remove(directory: &Path) -> io::Result<()> {
    if tool::is_missing(directory) {
        return Ok(());
    }
    khactl_sys::tree::remove(directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_of_an_imported_image_are_saved_and_a_failed_import_keeps_them() {
        let root = tempfile::tempdir().unwrap();
        let config = Config::below(root.path());
        let [imported, pulled] = ["sha256:a", "sha256:f"].map(|digest| Descriptor {
            digest: digest.to_owned(),
            ..Descriptor::default()
        });
        let images = [
            ("r:5000/own:1", &imported),
            ("sha256:c", &imported),
            ("r/web:1", &pulled),
            ("r/web@sha256:f", &pulled),
        ];
        config.put(&format!("data/{INDEX}"), &index(&images.into()));
        for (name, text) in [
            (
                "a",
                r#"{"manifests": [{"digest": "sha256:b"}, {"digest": "sha256:e"}, {"digest": "sha256:a"}]}"#,
            ),
            (
                "b",
                r#"{"config": {"digest": "sha256:c"}, "layers": [{"digest": "sha256:d"}, {"digest": "sha256:../sha256/f"}]}"#,
            ),
            ("c", ""),
            ("d", ""),
            ("f", ""),
        ] {
            config.put(&format!("data/blobs/sha256/{name}"), text);
        }
        for deleted in ["d", "a"] {
            save(&config, &config.data("blobs")).unwrap();
            fs::remove_file(config.data("blobs/sha256").join(deleted)).unwrap();
        }
        let [id] = &tool::names_in(config.data(SAVED))[..] else {
            panic!("one image is saved")
        };
        finish(&config, id, false).unwrap();
        let mut files = tool::names_in(config.data(UNIMPORTED).join(id).join("blobs/sha256"));
        files.sort();
        assert_eq!(files, ["a", "b", "c", "d"]);
    }
}
