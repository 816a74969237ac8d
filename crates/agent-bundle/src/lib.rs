//! Distributes the bundles of the spec and of an upgrade. A host that lacks one fetches it from its peers, so one import is enough for
//! a cluster.
//!
//! ```text
//! present ─▶ nothing to do
//! missing ─▶ ask a member for its manifest ─▶ pull each binary, resuming partial downloads ─▶ verify ─▶ rename
//!              ▲───────── try the next member if the bundle is missing or corrupt ◀─────────────┘
//! ```

pub mod fetched;
pub mod former;
pub mod nodes;
mod pull;

use std::io;
use std::path::{Path, PathBuf};

use khactl_agent_state::member::Member;
use khactl_host::bundle::{MANIFEST, MANIFEST_BYTES_MAX, Manifest};
use khactl_host::files;
use khactl_model::spec::{NodesSpec, ValidSpec};
use khactl_model::state::ClusterState;
use khactl_proto::v1::CheckBundleRequest;
use rustix::fs::{Access, access};

pub use pull::run;

/// The disk space that must remain free after a fetch, because etcd may share the disk.
const RESERVE_BYTES: u64 = 256 << 20;

/// The advice for a directory that khad cannot write to; see [`write_blocker`].
pub const IMPORT_LOCALLY_ADVICE: &str = "import the bundle on this host too (`khactl bundle import --store` can write where khad cannot), or set a directory \
 under /var/lib/khactl in the spec";

/// The bundle that a spec requires.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequiredBundle {
    pub directory: PathBuf,
    /// `None` for a node bundle, whose version the spec does not state.
    kubernetes: Option<String>,
}

impl RequiredBundle {
    fn of(spec: &ValidSpec) -> Option<Self> {
        Some(Self {
            directory: PathBuf::from(spec.control_plane.bundle.as_ref()?),
            kubernetes: Some(spec.control_plane.kubernetes_version?.to_string()),
        })
    }

    /// The active spec's bundle. `None` before the first spec and in external mode.
    pub fn of_state(state: &ClusterState) -> Option<Self> {
        Self::of(&state.readable_spec()?)
    }

    /// The target bundle of the upgrade in progress.
    fn of_upgrade(state: &ClusterState) -> Option<Self> {
        let to = state.upgrade_target()?;
        Some(Self {
            directory: PathBuf::from(to.bundle),
            kubernetes: Some(to.kubernetes),
        })
    }

    fn for_nodes(directory: &str) -> Self {
        Self {
            directory: PathBuf::from(directory),
            kubernetes: None,
        }
    }

    /// The node bundles of the active spec and of the upgrade in progress, including the pools'.
    pub fn of_nodes(state: &ClusterState) -> Vec<Self> {
        let spec = state.readable_spec();
        let nodes = spec.as_ref().and_then(|spec| spec.nodes.as_ref());
        let next = state.nodes.next_bundle.iter();
        let next = next.chain(state.nodes.pools.next_bundles.values());
        let mut seen = std::collections::BTreeSet::new();
        nodes
            .into_iter()
            .flat_map(NodesSpec::bundles)
            .chain(next.map(String::as_str))
            .filter(|directory| seen.insert(*directory))
            .map(Self::for_nodes)
            .collect()
    }

    /// Why a member's bundle with that manifest is not this one.
    fn mismatch(&self, manifest: &Manifest) -> Option<String> {
        match &self.kubernetes {
            None => manifest.node_fault(),
            Some(_) if manifest.is_for_nodes() => Some("its bundle is a node bundle".to_owned()),
            Some(required) => (manifest.kubernetes != *required).then(|| {
                format!(
                    "its bundle contains Kubernetes {}, but {required} is required",
                    manifest.kubernetes
                )
            }),
        }
    }

    /// The bundles of the active spec and of the upgrade in progress, the control plane's first.
    pub fn all(state: &ClusterState) -> Vec<Self> {
        Self::of_state(state)
            .into_iter()
            .chain(Self::of_upgrade(state))
            .chain(Self::of_nodes(state))
            .collect()
    }

    /// The manifest's bytes, if the bundle is there.
    pub async fn manifest(&self) -> Option<Vec<u8>> {
        files::read(self.directory.join(MANIFEST), MANIFEST_BYTES_MAX)
            .await
            .ok()
            .flatten()
    }
}

/// Whether this host can expect to fetch the spec's bundle: it has no manifest at that path, and a member has a bundle for its
/// architecture.
pub async fn is_fetchable(spec: &ValidSpec, member_arch: &str) -> bool {
    let Some(wanted) = RequiredBundle::of(spec) else {
        return false;
    };
    member_arch == khactl_host::bundle::host_arch() && wanted.manifest().await.is_none()
}

/// The reason why khad cannot write a bundle to `directory`, if any. The packaged systemd unit makes `/usr` and home directories
/// read-only.
pub fn write_blocker(directory: &Path) -> Option<String> {
    let ancestor = directory
        .ancestors()
        .skip(1)
        .find(|ancestor| ancestor.exists())?;
    let error = io::Error::from(access(ancestor, Access::WRITE_OK).err()?);
    Some(format!(
        "khad may not write to {}: {error}",
        ancestor.display()
    ))
}

/// The architecture of this host's bundle; empty if it has none.
pub async fn own_arch(state: &ClusterState) -> String {
    let Some(wanted) = RequiredBundle::of_state(state) else {
        return String::new();
    };
    let text = wanted.manifest().await.unwrap_or_default();
    Manifest::parse(&text).map_or_else(|_| String::new(), |manifest| manifest.arch)
}

/// Why the bundle that the spec names is not on this host yet; `None` if it is.
pub async fn missing(member: &Member) -> Option<String> {
    let wanted = RequiredBundle::of_state(&member.cluster.state())?;
    if wanted.manifest().await.is_some() {
        return None;
    }
    let problem = member.views.bundle_problem.borrow();
    Some(problem.as_ref().map_or_else(
        || "it is being fetched from the other hosts".to_owned(),
        |problem| problem.text.clone(),
    ))
}

/// Why this host neither has the bundle of a planned upgrade nor could fetch it.
pub async fn fetch_blocker(request: &CheckBundleRequest) -> Option<String> {
    let (directory, path) = (&request.bundle, Path::new(&request.bundle));
    if let Ok(Some(text)) = files::read(path.join(MANIFEST), MANIFEST_BYTES_MAX).await {
        return match Manifest::parse(&text) {
            Ok(own) if own.kubernetes == request.kubernetes && own.etcd == request.etcd => None,
            Ok(own) => Some(format!(
                "{directory} holds Kubernetes {} and etcd {}",
                own.kubernetes, own.etcd
            )),
            Err(why) => Some(format!("{directory}: {why}")),
        };
    }
    let ancestor = path.ancestors().find(|ancestor| ancestor.exists())?;
    let free = khactl_host::network::disk_space(ancestor).map_or(0, |space| space.free);
    let why = if request.arch != khactl_host::bundle::host_arch() {
        format!("the other host's bundle is for {}", request.arch)
    } else if std::fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some()) {
        "the directory holds other files".to_owned()
    } else if free < request.bytes.saturating_add(RESERVE_BYTES) {
        format!(
            "it needs {} MiB, and {} MiB are free",
            request.bytes.saturating_add(RESERVE_BYTES) >> 20,
            free >> 20
        )
    } else if khactl_host::bundle::is_noexec(path).await {
        "its file system is mounted noexec".to_owned()
    } else {
        write_blocker(path)?
    };
    Some(format!(
        "it does not have {directory} and cannot fetch it: {why}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unwritable_directory_is_detected_before_fetching() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(write_blocker(&dir.path().join("bundles/v1.30.1")), None);
        // Even root cannot create files there.
        let why = write_blocker(Path::new("/proc/sys/khactl/v1.30.1")).unwrap_or_default();
        assert!(
            why.starts_with("khad may not write to /proc/sys: "),
            "{why}"
        );
    }
}
