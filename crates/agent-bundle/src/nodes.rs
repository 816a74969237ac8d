//! Validates node bundles. Members only store and serve them, so a missing one never affects the control plane.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use khactl_agent_state::error::AgentError;
use khactl_errors::{chain, codes};
use khactl_host::bundle::{Bundle, DigestCache, Manifest, host_arch};
use khactl_model::nodes::NodeConfigs;
use khactl_model::spec::{ClusterSpec, KubernetesVersion, NodesSpec, ValidSpec};
use khactl_plan::maintenance::upgrade::kubelet_skew;

use super::RequiredBundle;

const CONTEXT: &str = "check the node bundle";

/// The digest and the manifest, if `directory` holds a node bundle. The files are not verified.
pub async fn digest(directory: &str) -> Option<(String, Manifest)> {
    let text = RequiredBundle::for_nodes(directory).manifest().await?;
    let manifest = Manifest::parse(&text).ok().filter(Manifest::is_for_nodes)?;
    Some((khactl_bundle::digest::of_bytes(&text), manifest))
}

/// The manifest of a node bundle that this member needs now.
pub async fn require(context: &str, directory: &str) -> Result<Manifest, AgentError> {
    let found = digest(directory).await;
    found
        .map(|(_, manifest)| manifest)
        .ok_or_else(|| AgentError {
            kind: tonic::Code::Unavailable,
            ..AgentError::new(
                codes::NODE_SERVICE_UNAVAILABLE,
                context,
                format!("the node bundle {directory} is not on this member yet"),
                "check `khactl status` on a member, then try again",
            )
        })
}

/// The digests and manifests of those of a spec's node bundles that this member has, by directory.
pub struct Found(pub BTreeMap<String, (String, Manifest)>);

impl Found {
    pub async fn of(spec: &ClusterSpec) -> Self {
        let directories: BTreeSet<_> = spec.nodes.iter().flat_map(NodesSpec::bundles).collect();
        let mut found = BTreeMap::new();
        for directory in directories {
            if let Some(bundle) = digest(directory).await {
                found.insert(directory.to_owned(), bundle);
            }
        }
        Self(found)
    }

    /// The names of each bundle's images.
    pub fn images(&self) -> Vec<Vec<&str>> {
        let manifests = self.0.values().map(|(_, manifest)| manifest.images());
        manifests
            .map(|images| images.map(|image| image.version.as_str()).collect())
            .collect()
    }

    pub fn configs(&self, spec: &ClusterSpec) -> NodeConfigs {
        khactl_plan::nodes::pools::configs(spec, |directory| {
            let (digest, manifest) = self.0.get(directory)?;
            Some((digest.as_str(), manifest.kubernetes.as_str()))
        })
    }
}

/// Checks that `directory` holds an intact node bundle for `arch`, or for any architecture, whose kubelet that control plane supports.
/// Reads every file.
pub async fn check(
    directory: &str,
    control_plane_version: &str,
    arch: Option<&str>,
) -> Result<Manifest, AgentError> {
    let manifest = verify(Path::new(directory), &DigestCache::default()).await?;
    if let Some(arch) = arch.filter(|arch| *arch != manifest.arch) {
        return Err(AgentError::new(
            codes::NODE_BUNDLE_UNUSABLE,
            CONTEXT,
            format!(
                "{directory} is for {}, but its nodes need {arch}",
                manifest.arch
            ),
            format!(
                "use a bundle for {arch}; nodes of another architecture need a pool with its own bundle"
            ),
        ));
    }
    check_skew(directory, &manifest, control_plane_version)?;
    Ok(manifest)
}

pub fn check_skew(
    directory: &str,
    manifest: &Manifest,
    control_plane_version: &str,
) -> Result<(), AgentError> {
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
    Ok(())
}

/// Checks `spec.nodes.bundle` and the pools' bundles. Returns the manifest of the first; `None` if the spec has no nodes.
pub async fn check_spec(spec: &ValidSpec) -> Result<Option<Manifest>, AgentError> {
    let (Some(nodes), Some(version)) = (&spec.nodes, spec.control_plane.kubernetes_version) else {
        return Ok(None);
    };
    let version = version.to_string();
    let manifest = check(&nodes.bundle, &version, Some(host_arch())).await?;
    let mut others: BTreeSet<_> = nodes.bundles().collect();
    others.remove(nodes.bundle.as_str());
    for directory in others {
        check(directory, &version, None).await?;
    }
    Ok(Some(manifest))
}

pub(super) async fn verify(
    directory: &Path,
    digests: &DigestCache,
) -> Result<Manifest, AgentError> {
    let unusable = |cause: String| {
        let advice = "import a bundle from `khactl bundle create --nodes` on this host, and name the directory that the import prints";
        AgentError::new(codes::NODE_BUNDLE_UNUSABLE, CONTEXT, cause, advice)
    };
    let bundle = Bundle::open_to_serve(directory, digests)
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
    use khactl_bundle::{BinaryEntry, MANIFEST, Staging};
    use std::fs;

    use super::*;

    /// A node bundle if `etcd` is empty.
    pub(crate) fn write_bundle(directory: &Path, kubernetes: &str, etcd: &str) {
        write_bundle_for(directory, kubernetes, etcd, host_arch());
    }

    pub(crate) fn write_bundle_for(directory: &Path, kubernetes: &str, etcd: &str, arch: &str) {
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
            arch: arch.to_owned(),
            programs: programs.collect(),
        };
        fs::write(
            directory.join(MANIFEST),
            serde_json::to_vec(&manifest).unwrap(),
        )
        .unwrap();
    }

    #[tokio::test]
    async fn only_a_pool_may_have_a_bundle_of_another_architecture() {
        let dir = tempfile::tempdir().unwrap();
        write_bundle(&dir.path().join("own"), "v1.34.3", "");
        write_bundle_for(&dir.path().join("foreign"), "v1.34.3", "", "s390x");
        write_bundle_for(&dir.path().join("old"), "v1.30.1", "", "s390x");
        for (shared, pool, refusal) in [
            ("own", "foreign", None),
            ("foreign", "own", Some(codes::NODE_BUNDLE_UNUSABLE)),
            ("own", "missing", Some(codes::NODE_BUNDLE_UNUSABLE)),
            ("own", "old", Some(codes::NODE_BUNDLE_VERSION_SKEW)),
        ] {
            let store = dir.path().display();
            let text = format!(
                "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  vip: {{addresses: [10.77.0.100/24]}}\n  \
                 controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  \
                 nodes: {{bundle: {store}/{shared}, pools: {{a: {{bundle: {store}/{pool}}}}}}}\n"
            );
            let checked = check_spec(&ClusterSpec::parse(&text).unwrap()).await;
            let code = checked.err().map(|error| error.code);
            assert_eq!(code.as_deref(), refusal, "{shared} {pool}");
        }
    }

    #[tokio::test]
    async fn only_an_intact_node_bundle_within_the_skew_is_accepted() {
        let dir = tempfile::tempdir().unwrap();
        let (path, name) = (dir.path(), dir.path().to_str().unwrap());
        let code = |version: &'static str| async move {
            check(name, version, None).await.unwrap_err().code
        };
        assert_eq!(code("v1.33.4").await, codes::NODE_BUNDLE_UNUSABLE);
        write_bundle(path, "v1.33.4", "3.5.30");
        assert_eq!(code("v1.33.4").await, codes::NODE_BUNDLE_UNUSABLE);
        assert_eq!(digest(name).await, None);

        write_bundle(path, "v1.33.4", "");
        for version in ["v1.33.0", "v1.36.1"] {
            assert_eq!(
                check(name, version, None).await.unwrap().kubernetes,
                "v1.33.4"
            );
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
