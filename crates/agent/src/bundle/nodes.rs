//! Validates node bundles. Members only store and serve them, so a missing one never affects the control plane.

use khactl_errors::{chain, codes};
use khactl_host::bundle::{Bundle, DigestCache, Manifest};
use khactl_model::spec::{KubernetesVersion, ValidSpec};
use khactl_plan::maintenance::upgrade::kubelet_skew;
use std::path::Path;

use super::RequiredBundle;
use crate::error::AgentError;

const CONTEXT: &str = "check the node bundle";

/// The digest and the manifest, if `directory` holds a node bundle. The files are not verified.
pub(crate) async fn digest(directory: &str) -> Option<(String, Manifest)> {
    let text = RequiredBundle::for_nodes(directory).manifest().await?;
    let manifest = Manifest::parse(&text).ok().filter(Manifest::is_for_nodes)?;
    Some((khactl_bundle::digest::of_bytes(&text), manifest))
}

/// Checks that `directory` holds an intact node bundle whose kubelet that control plane supports. Reads every file.
pub(crate) async fn check(
    directory: &str,
    control_plane_version: &str,
) -> Result<Manifest, AgentError> {
    let manifest = verify(Path::new(directory), &DigestCache::default()).await?;
    let kubelets = [(String::new(), manifest.kubernetes.clone())];
    let server = KubernetesVersion::parse(control_plane_version);
    if server.is_some_and(|server| kubelet_skew(&kubelets, server).is_some()) {
        return Err(AgentError::new(
            codes::NODE_BUNDLE_VERSION_SKEW,
            CONTEXT,
            format!(
                "{directory} has the kubelet {}, which Kubernetes {control_plane_version} does not support",
                manifest.kubernetes
            ),
            format!(
                "use a bundle from `khactl bundle create --nodes --kubernetes {control_plane_version}`"
            ),
        ));
    }
    Ok(manifest)
}

/// Checks `spec.nodes.bundle`; `None` if the spec has no nodes.
pub(crate) async fn check_spec(spec: &ValidSpec) -> Result<Option<Manifest>, AgentError> {
    let (Some(nodes), Some(version)) = (&spec.nodes, spec.control_plane.kubernetes_version) else {
        return Ok(None);
    };
    check(&nodes.bundle, &version.to_string()).await.map(Some)
}

pub(super) async fn verify(
    directory: &Path,
    digests: &DigestCache,
) -> Result<Manifest, AgentError> {
    let unusable = |cause: String| {
        let advice = "import a bundle from `khactl bundle create --nodes` on this host, and name the directory that the import prints";
        AgentError::new(codes::NODE_BUNDLE_UNUSABLE, CONTEXT, cause, advice)
    };
    let bundle = Bundle::open(directory, digests)
        .await
        .map_err(|error| unusable(chain(&error)))?;
    if let Some(fault) = bundle.manifest().node_fault() {
        return Err(unusable(format!("{}: {fault}", directory.display())));
    }
    match bundle.verify_all().await.first() {
        Some(fault) => Err(unusable(chain(fault))),
        None => Ok(bundle.manifest().clone()),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use khactl_bundle::node::{BINARIES, CNI_PLUGINS};
    use khactl_bundle::{BinaryEntry, MANIFEST, Staging, host_arch};
    use std::fs;

    use super::*;

    /// A node bundle if `etcd` is empty.
    pub(in crate::bundle) fn write_bundle(directory: &Path, kubernetes: &str, etcd: &str) {
        fs::create_dir_all(directory).unwrap();
        let programs = BINARIES.into_iter().chain(CNI_PLUGINS).map(|name| {
            fs::write(directory.join(name), name).unwrap();
            let entry = BinaryEntry {
                file: name.into(),
                version: kubernetes.to_owned(),
                sha256: khactl_bundle::digest::of_bytes(name.as_bytes()),
                size: name.len() as u64,
            };
            (name.to_owned(), entry)
        });
        let manifest = Manifest {
            kubernetes: kubernetes.to_owned(),
            etcd: etcd.to_owned(),
            arch: host_arch().to_owned(),
            programs: programs.collect(),
        };
        fs::write(
            directory.join(MANIFEST),
            serde_json::to_vec(&manifest).unwrap(),
        )
        .unwrap();
    }

    #[tokio::test]
    async fn only_an_intact_node_bundle_within_the_skew_is_accepted() {
        let dir = tempfile::tempdir().unwrap();
        let (path, name) = (dir.path(), dir.path().to_str().unwrap());
        let code =
            |version: &'static str| async move { check(name, version).await.unwrap_err().code };
        assert_eq!(code("v1.33.4").await, codes::NODE_BUNDLE_UNUSABLE);
        write_bundle(path, "v1.33.4", "3.5.30");
        assert_eq!(code("v1.33.4").await, codes::NODE_BUNDLE_UNUSABLE);
        assert_eq!(digest(name).await, None);

        write_bundle(path, "v1.33.4", "");
        for version in ["v1.33.0", "v1.36.1"] {
            assert_eq!(check(name, version).await.unwrap().kubernetes, "v1.33.4");
        }
        for version in ["v1.32.9", "v1.37.0"] {
            assert_eq!(code(version).await, codes::NODE_BUNDLE_VERSION_SKEW);
        }
        let text = fs::read(path.join(MANIFEST)).unwrap();
        let staging = Staging::begin(&path.join("copy"), &text).unwrap();
        assert_eq!(digest(name).await.unwrap().0, staging.digest());

        fs::write(path.join("runc"), "crun").unwrap();
        assert_eq!(code("v1.33.4").await, codes::NODE_BUNDLE_UNUSABLE);
    }
}
