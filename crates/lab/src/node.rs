//! Lab hosts as Kubernetes nodes: either an idle `khanode`, or containerd with locally built images, a Pod network, and a kubelet
//! that a stock `kubeadm join` starts.
//!
//! | script | runs | job |
//! |---|---|---|
//! | `fetch.sh` | on the machine, once | fetches binaries and builds images into the cache |
//! | `boot.sh` | in the host, at every boot | private directories, routes and configuration |
//! | `services.sh` | in the node's mount and cgroup namespaces | runs `khanode`, or containerd and the kubelet |
//! | `systemctl.sh` | in the host, called by kubeadm | starts and stops the kubelet |

mod bundle;
pub(crate) mod cgroups;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

use khactl_sys::detach::detach;
use sha2::{Digest, Sha256};

use crate::error::{LabError, Result};
use crate::layout::{HostLayout, Role};
use crate::tool::run_script;

const FETCH: &str = include_str!("node/fetch.sh");
const BOOT: &str = include_str!("node/boot.sh");
const SERVICES: &str = include_str!("node/services.sh");
const SYSTEMCTL: &str = include_str!("node/systemctl.sh");

/// The node's entries in the search path of commands in a host.
pub(crate) const PATH: &str = "/opt/khactl/init:/opt/khactl/node/bin";

/// The kubeadm of older releases requires crictl and conntrack, which lab nodes lack.
const MINOR_MIN: u32 = 32;

/// The label of a control-plane host's Node, and the key of its taint.
pub const CONTROL_PLANE_ROLE: &str = "node-role.kubernetes.io/control-plane";

/// An image that every node has. Its entrypoint is `sh`.
pub const BUSYBOX_IMAGE: &str = "localhost/busybox:lab";

/// The `addons` section of a spec for lab nodes. kube-proxy must not resize the conntrack table, which is the machine's.
pub const ADDONS: &str = "  addons:
    coredns:
      image: localhost/coredns:lab
    kubeProxy:
      image: localhost/kube-proxy:lab
      config: {conntrack: {maxPerCore: 0}, oomScoreAdj: 0}
";

/// The binaries and images of lab nodes for one Kubernetes version, in the cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeBinaries {
    version: String,
    dir: PathBuf,
}

impl NodeBinaries {
    /// Locates them below `cache`; fails for a version that lab nodes cannot run.
    pub fn new(cache: &Path, version: &str) -> Result<Self> {
        if minor_of(version).is_none_or(|minor| minor < MINOR_MIN) {
            return Err(LabError::NodeVersion {
                version: version.to_owned(),
                minor_min: MINOR_MIN,
            });
        }
        // A changed recipe must not reuse the results of an older one. scripts/fetch/node-binaries computes the same name.
        let name = format!("{version}-{}", hex::encode(&Sha256::digest(FETCH)[..8]));
        Ok(Self {
            version: version.to_owned(),
            dir: cache.join("nodes").join(name),
        })
    }

    /// Whether [`NodeBinaries::fetch`] has nothing to download.
    pub fn is_cached(&self) -> bool {
        self.dir.is_dir()
    }

    /// Fetches them unless they are cached; returns the directory for [`crate::LabOptions::node_binaries`].
    pub fn fetch(self) -> Result<PathBuf> {
        if !self.is_cached() {
            let dir = std::path::absolute(&self.dir).map_err(LabError::file("find", &self.dir))?;
            let mut bash = Command::new("bash");
            bash.args(["-c", FETCH, "fetch", &self.version]).arg(dir);
            run_script(bash, |output| LabError::NodeFetch { output })?;
        }
        Ok(self.dir)
    }
}

/// What the nodes of one lab share.
#[derive(Debug, Clone)]
pub(crate) struct Nodes {
    pub(crate) binaries: PathBuf,
    /// Whether all but the workers run `khanode`.
    pub(crate) agents: bool,
    pub(crate) addresses: Vec<Ipv4Addr>,
}

impl Nodes {
    /// Prepares a host that has just booted. `bash` is a command that runs inside the host.
    pub(crate) fn boot(
        &self,
        host: &HostLayout,
        state_dir: &Path,
        mut bash: Command,
    ) -> Result<()> {
        let taints = match host.role {
            Role::ControlPlane => format!("{CONTROL_PLANE_ROLE}:NoSchedule"),
            Role::Worker | Role::Node | Role::Client => String::new(),
        };
        bash.args(["-c", BOOT, "lab-node"])
            .args([&host.disk, &self.binaries])
            .args([host.address.to_string(), taints])
            .args(self.addresses.iter().map(Ipv4Addr::to_string))
            .env(
                "AGENT",
                (self.agents && host.role != Role::Worker).to_string(),
            )
            .env("SERVICES", SERVICES)
            .env("SYSTEMCTL", SYSTEMCTL)
            .env(
                "LEGACY_CGROUPS",
                cgroups::create(host, state_dir)?.trim_end(),
            );
        // The services outlive this process and must not inherit its locks or pipes.
        detach(&mut bash, None);
        run_script(bash, |output| LabError::Boot {
            host: host.name.clone(),
            output,
        })
    }
}

/// 34 for `v1.34.3`.
fn minor_of(version: &str) -> Option<u32> {
    let (minor, patch) = version.strip_prefix("v1.")?.split_once('.')?;
    patch.parse::<u32>().ok()?;
    minor.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_and_malformed_versions_are_refused_before_anything_is_fetched() {
        let cache = Path::new("/cache");
        assert!(NodeBinaries::new(cache, "v1.32.0").is_ok());
        for version in ["v1.31.4", "1.34.3", "v1.34", "v1.34.3/../x", ""] {
            assert!(NodeBinaries::new(cache, version).is_err(), "{version}");
        }
    }
}
