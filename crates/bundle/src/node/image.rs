//! The image archives of a node bundle.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read as _};
use std::path::{Path, PathBuf};

use serde_json::Value;
use tar::Archive;

use super::{BINARIES, CNI_PLUGINS, IMAGE_PREFIX, PAUSE_IMAGE};
use crate::error::BundleError;
use crate::manifest::{BINARIES_MAX, BINARY_BYTES_MAX, MANIFEST_BYTES_MAX};

const IMAGES_MAX: usize = BINARIES_MAX - BINARIES.len() - CNI_PLUGINS.len();

/// An image to include in a node bundle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    /// With registry and tag, as containerd names the image.
    pub(crate) reference: String,
    pub(crate) archive: PathBuf,
}

impl Image {
    /// Parses `REF=ARCHIVE`.
    pub fn parse(text: &str) -> Result<Self, BundleError> {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/:@".contains(&byte);
        match text.split_once('=') {
            Some((reference, archive))
                if reference.starts_with(char::is_alphanumeric)
                    && reference.bytes().all(allowed)
                    && !archive.is_empty() =>
            {
                Ok(Self {
                    reference: qualified(reference),
                    archive: archive.into(),
                })
            }
            _ => Err(BundleError::Argument {
                what: "the image",
                value: text.to_owned(),
                advice: "write REF=ARCHIVE, for example registry.k8s.io/pause:3.10.1=pause.tar",
            }),
        }
    }

    /// Nodes pin the image by its reference, so the import must create exactly that name.
    fn check(&self) -> Result<(), BundleError> {
        let path: &Path = &self.archive;
        let file = File::open(path).map_err(BundleError::file("read", path))?;
        let size = file
            .metadata()
            .map_err(BundleError::file("read", path))?
            .len();
        let reason = match names_in(file) {
            _ if size > BINARY_BYTES_MAX => format!("is larger than {} MiB; serve the image from a registry", BINARY_BYTES_MAX >> 20),
            Ok(names) if names.contains(&self.reference) => return Ok(()),
            Ok(names) if !names.is_empty() => format!("contains only {names:?}; use one of these references"),
            _ => "is not an uncompressed archive of a named image; create one with `docker save` or `ctr images export`".to_owned(),
        };
        Err(self.refused(format!("{} {reason}", path.display())))
    }

    fn refused(&self, reason: String) -> BundleError {
        BundleError::Image {
            reference: self.reference.clone(),
            reason,
        }
    }
}

/// Checks the images, and returns them by their file names in the bundle. Of two with the same reference, the later one counts;
/// otherwise their order makes no difference.
pub(crate) fn by_file_name(
    images: impl Iterator<Item = Image>,
) -> Result<BTreeMap<String, Image>, BundleError> {
    let mut sorted = BTreeMap::new();
    for image in images {
        sorted.insert(image.reference.clone(), image);
    }
    let mut named = BTreeMap::new();
    for image in sorted.into_values() {
        image.check()?;
        let last = image.reference.rsplit('/').next().unwrap_or_default();
        let stem = last.split([':', '@']).next().unwrap_or_default();
        let mut name = format!("{IMAGE_PREFIX}{stem:.64}.tar");
        if named.len() == IMAGES_MAX {
            return Err(image.refused(format!(
                "a bundle holds at most {IMAGES_MAX} images; serve the others from a registry"
            )));
        }
        if name == PAUSE_IMAGE && named.contains_key(&name) {
            return Err(image.refused(
                "the bundle already has a sandbox image; include only one image named pause"
                    .to_owned(),
            ));
        }
        let mut number = 1;
        while named.contains_key(&name) {
            number += 1;
            name = format!("{IMAGE_PREFIX}{stem:.64}-{number}.tar");
        }
        named.insert(name, image);
    }
    Ok(named)
}

/// The names that `ctr images import` gives the archive's images. It prefers an OCI index to Docker's manifest.
fn names_in(file: File) -> io::Result<Vec<String>> {
    let (mut oci, mut docker) = (Value::Null, Value::Null);
    let mut archive = Archive::new(BufReader::new(file));
    for entry in archive.entries()?.raw(true) {
        let entry = entry?;
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let document = match name.trim_start_matches("./") {
            "index.json" => &mut oci,
            "manifest.json" => &mut docker,
            _ => continue,
        };
        *document = serde_json::from_reader(entry.take(MANIFEST_BYTES_MAX))?;
    }
    if let Some(manifests) = oci["manifests"].as_array() {
        let names = manifests.iter().filter_map(|manifest| {
            [
                "io.containerd.image.name",
                "org.opencontainers.image.ref.name",
            ]
            .into_iter()
            .find_map(|key| manifest["annotations"][key].as_str())
        });
        return Ok(names
            .filter(|name| qualified(name) == *name)
            .map(str::to_owned)
            .collect());
    }
    let images = docker.as_array().into_iter().flatten();
    let tags = images
        .filter_map(|image| image["RepoTags"].as_array())
        .flatten();
    Ok(tags.filter_map(Value::as_str).map(qualified).collect())
}

/// Adds the registry, namespace and tag that a short reference implies.
fn qualified(reference: &str) -> String {
    let (registry, path) = reference
        .split_once('/')
        .filter(|(first, _)| first.contains(['.', ':']) || *first == "localhost")
        .unwrap_or(("docker.io", reference));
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
    fn references_are_spelled_as_in_containerd() {
        for (given, reference) in [
            ("busybox", "docker.io/library/busybox:latest"),
            ("docker.io/busybox:1", "docker.io/library/busybox:1"),
            ("team/app:1.2", "docker.io/team/app:1.2"),
            ("localhost/pause:lab", "localhost/pause:lab"),
            ("mirror:5000/app", "mirror:5000/app:latest"),
        ] {
            assert_eq!(
                Image::parse(&format!("{given}=a.tar")).unwrap().reference,
                reference
            );
        }
        for text in ["a.tar", "=a.tar", "app=", "--all=a.tar", "a\"b=a.tar"] {
            assert_eq!(Image::parse(text).unwrap_err().code(), "KHA1201", "{text}");
        }
    }
}
