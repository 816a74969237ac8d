//! The fixed paths at which hosts find binaries, regardless of their location on the machine.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// `khad`, `khavip` and `khactl` inside a host.
pub const BINARIES_DIR: &str = "/opt/khactl/bin";

/// The bundles inside a host; each keeps the name of its directory on the machine.
pub const BUNDLES_DIR: &str = "/opt/khactl/bundles";

/// The machine's directories that are mounted into hosts, effectively read-only. Component users could not otherwise reach a bundle
/// under a home directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Binaries {
    /// The directory with `khad`, `khavip` and `khactl`.
    pub(crate) dir: Option<PathBuf>,
    /// The directory of one bundle.
    pub(crate) bundle: Option<PathBuf>,
    /// The binaries and images of Kubernetes nodes.
    #[serde(default)]
    pub(crate) node: Option<PathBuf>,
    /// The directory of the node bundle, in a lab whose hosts run `khanode`.
    #[serde(default)]
    pub(crate) node_bundle: Option<PathBuf>,
    /// See [`crate::LabOptions::manual_reboots`].
    #[serde(default)]
    pub(crate) manual_reboots: bool,
    /// Further arguments for every `khad`.
    pub(crate) agent_args: Vec<String>,
}

impl Binaries {
    /// The bundle's path inside a host.
    pub(crate) fn bundle_inside(&self) -> Option<PathBuf> {
        Some(Path::new(BUNDLES_DIR).join(self.bundle.as_ref()?.file_name()?))
    }

    /// The node bundle's path inside a host.
    pub(crate) fn node_bundle_inside(&self) -> Option<PathBuf> {
        Some(Path::new(BUNDLES_DIR).join(self.node_bundle.as_ref()?.file_name()?))
    }

    /// The search path of commands in a host. khactl's directory follows the bundle and the node's binaries: for an installed
    /// khactl it is `/usr/bin`, which may have another `kubectl`, `containerd` or `systemctl`.
    pub(crate) fn path_variable(&self) -> String {
        let bundle = self.bundle_inside();
        let bundle = bundle.map(|bundle| format!("{}:", bundle.display()));
        let node = self.node.as_ref();
        let node = node.map(|_| format!("{}:", crate::node::PATH));
        format!(
            "{}{}{BINARIES_DIR}:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            bundle.unwrap_or_default(),
            node.unwrap_or_default()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bundle_keeps_its_name_and_comes_first_in_path() {
        let binaries = Binaries {
            bundle: Some("/home/x/kube/bundles/v1.20.2".into()),
            node: Some("/home/x/nodes".into()),
            ..Binaries::default()
        };
        assert_eq!(
            binaries.bundle_inside(),
            Some(PathBuf::from("/opt/khactl/bundles/v1.20.2"))
        );
        assert!(
            binaries
                .path_variable()
                .starts_with("/opt/khactl/bundles/v1.20.2:/opt/khactl/init:/opt/khactl/node/bin:/opt/khactl/bin:/usr/local/sbin:")
        );
        assert_eq!(Binaries::default().bundle_inside(), None);
    }
}
