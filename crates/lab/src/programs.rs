//! Where a host finds programs: the same fixed paths on each, whatever the machine has them in.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// `khad`, `khavip` and `khactl` inside a host.
pub const PROGRAMS_DIR: &str = "/opt/khactl/bin";

/// The bundles inside a host; each keeps the name of its directory on the machine.
pub const BUNDLES_DIR: &str = "/opt/khactl/bundles";

/// What of the machine's files a lab shows to its hosts, read-only for all that matters: the
/// users of the components cannot reach a bundle that lies under somebody's home.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Programs {
    /// The directory with `khad`, `khavip` and `khactl`.
    pub(crate) dir: Option<PathBuf>,
    /// The directory of one bundle.
    pub(crate) bundle: Option<PathBuf>,
    /// The binaries and images of Kubernetes nodes.
    #[serde(default)]
    pub(crate) node: Option<PathBuf>,
    /// Further arguments for every `khad`.
    pub(crate) agent_args: Vec<String>,
}

impl Programs {
    /// The bundle's path inside a host.
    pub(crate) fn bundle_inside(&self) -> Option<PathBuf> {
        Some(Path::new(BUNDLES_DIR).join(self.bundle.as_ref()?.file_name()?))
    }

    /// The search path of commands in a host. khactl's directory follows the bundle and the node's binaries: for an installed
    /// khactl it is `/usr/bin`, which may have another `kubectl`, `containerd` or `systemctl`.
    pub(crate) fn path_variable(&self) -> String {
        let bundle = self.bundle_inside();
        let bundle = bundle.map(|bundle| format!("{}:", bundle.display()));
        let node = self.node.as_ref();
        let node = node.map(|_| format!("{}:", crate::node::PATH));
        format!(
            "{}{}{PROGRAMS_DIR}:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            bundle.unwrap_or_default(),
            node.unwrap_or_default()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bundle_keeps_its_name_and_comes_before_the_machines_own_programs() {
        let programs = Programs {
            bundle: Some("/home/x/kube/bundles/v1.20.2".into()),
            node: Some("/home/x/nodes".into()),
            ..Programs::default()
        };
        assert_eq!(
            programs.bundle_inside(),
            Some(PathBuf::from("/opt/khactl/bundles/v1.20.2"))
        );
        assert!(
            programs
                .path_variable()
                .starts_with("/opt/khactl/bundles/v1.20.2:/opt/khactl/init:/opt/khactl/node/bin:/opt/khactl/bin:/usr/local/sbin:")
        );
        assert_eq!(Programs::default().bundle_inside(), None);
    }
}
