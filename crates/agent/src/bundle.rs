//! The bundle that the spec names, and that of an upgrade: where this host lacks it, it comes from the hosts that have it, so that one
//! import is enough for a cluster.
//!
//! ```text
//! there ──▶ nothing to do
//! missing ─▶ ask a member for its manifest ─▶ pull each program, from where it broke off ─▶ verify ─▶ rename
//!              ▲───────── the next member, when this one has none or what came is wrong ◀──────┘
//! ```

pub(crate) mod fetched;
pub(crate) mod former;
mod pull;

use khactl_host::bundle::{MANIFEST, MANIFEST_BYTES_MAX, Manifest};
use khactl_host::files;
use khactl_model::spec::ValidSpec;
use khactl_model::state::ClusterState;
use khactl_proto::v1::CheckBundleRequest;
use rustix::fs::{Access, access};
use std::io;
use std::path::{Path, PathBuf};

use crate::state::node::Node;

pub(crate) use pull::spawn;

/// What a fetched bundle must leave free: etcd may share the disk.
const RESERVE_BYTES: u64 = 256 << 20;

/// What helps where khad is [`kept_out`].
pub(crate) const IMPORT_HERE: &str = "import the bundle on this host too (`khactl bundle import --store` can write where khad cannot), or set a directory \
 under /var/lib/khactl in the spec";

/// What a spec says of its bundle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Wanted {
    /// Its directory.
    pub directory: PathBuf,
    kubernetes: String,
}

impl Wanted {
    fn of(spec: &ValidSpec) -> Option<Self> {
        Some(Self {
            directory: PathBuf::from(spec.control_plane.bundle.as_ref()?),
            kubernetes: spec.control_plane.kubernetes_version?.to_string(),
        })
    }

    /// Of the spec in force; none before the first, and where something else runs the control plane.
    pub(crate) fn of_state(state: &ClusterState) -> Option<Self> {
        Self::of(&state.readable_spec()?)
    }

    /// Of the upgrade in progress.
    fn of_upgrade(state: &ClusterState) -> Option<Self> {
        let to = state.upgrade_target()?;
        Some(Self {
            directory: PathBuf::from(to.bundle),
            kubernetes: to.kubernetes,
        })
    }

    /// Both.
    pub(crate) fn all(state: &ClusterState) -> Vec<Self> {
        Self::of_state(state)
            .into_iter()
            .chain(Self::of_upgrade(state))
            .collect()
    }

    /// The manifest's bytes, if the bundle is there.
    pub(crate) async fn manifest(&self) -> Option<Vec<u8>> {
        files::read(self.directory.join(MANIFEST), MANIFEST_BYTES_MAX)
            .await
            .ok()
            .flatten()
    }
}

/// Whether a host without the spec's bundle may count on getting it: nothing is in its place, and a member has one for
/// this processor.
pub(crate) async fn will_come(spec: &ValidSpec, member_arch: &str) -> bool {
    let Some(wanted) = Wanted::of(spec) else {
        return false;
    };
    member_arch == khactl_host::bundle::host_arch() && wanted.manifest().await.is_none()
}

/// Why khad cannot bring a bundle to that directory, if it cannot: packaging's unit lets it only read below `/usr` and in
/// homes.
pub(crate) fn kept_out(directory: &Path) -> Option<String> {
    let above = directory.ancestors().skip(1).find(|above| above.exists())?;
    let error = io::Error::from(access(above, Access::WRITE_OK).err()?);
    Some(format!(
        "khad may not write to {}: {error}",
        above.display()
    ))
}

/// The processor that this host's own bundle is for; empty if it has none.
pub(crate) async fn own_arch(state: &ClusterState) -> String {
    let Some(wanted) = Wanted::of_state(state) else {
        return String::new();
    };
    let text = wanted.manifest().await.unwrap_or_default();
    Manifest::parse(&text).map_or_else(|_| String::new(), |manifest| manifest.arch)
}

/// Why the bundle that the spec names is not on this host yet; `None` if it is.
pub(crate) async fn missing(node: &Node) -> Option<String> {
    let wanted = Wanted::of_state(&node.state())?;
    if wanted.manifest().await.is_some() {
        return None;
    }
    let problem = node.bundle_problem.borrow();
    Some(problem.as_ref().map_or_else(
        || "it is being fetched from the other hosts".to_owned(),
        |problem| problem.text.clone(),
    ))
}

/// Why this host neither has the bundle of a planned upgrade nor could fetch it.
pub(crate) async fn obstacle(asked: &CheckBundleRequest) -> Option<String> {
    let (directory, path) = (&asked.bundle, Path::new(&asked.bundle));
    if let Ok(Some(text)) = files::read(path.join(MANIFEST), MANIFEST_BYTES_MAX).await {
        return match Manifest::parse(&text) {
            Ok(own) if own.kubernetes == asked.kubernetes && own.etcd == asked.etcd => None,
            Ok(own) => Some(format!(
                "{directory} holds Kubernetes {} and etcd {}",
                own.kubernetes, own.etcd
            )),
            Err(why) => Some(format!("{directory}: {why}")),
        };
    }
    let above = path.ancestors().find(|above| above.exists())?;
    let free = khactl_host::network::disk_space(above).map_or(0, |space| space.free);
    let why = if asked.arch != khactl_host::bundle::host_arch() {
        format!("the other host's bundle is for {}", asked.arch)
    } else if std::fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some()) {
        "the directory holds other files".to_owned()
    } else if free < asked.bytes.saturating_add(RESERVE_BYTES) {
        format!(
            "it needs {} MiB, and {} MiB are free",
            asked.bytes.saturating_add(RESERVE_BYTES) >> 20,
            free >> 20
        )
    } else if khactl_host::bundle::is_noexec(path).await {
        "its file system is mounted noexec".to_owned()
    } else {
        kept_out(path)?
    };
    Some(format!(
        "it does not have {directory} and cannot fetch it: {why}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_khad_may_not_write_is_known_before_anything_is_fetched() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(kept_out(&dir.path().join("bundles/v1.30.1")), None);
        // Not even root makes anything there.
        let why = kept_out(Path::new("/proc/sys/khactl/v1.30.1")).unwrap_or_default();
        assert!(
            why.starts_with("khad may not write to /proc/sys: "),
            "{why}"
        );
    }
}
