//! A cluster whose hosts each run a released khactl or the one under test.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use khactl_lab::{LabOptions, Role, Signal};
use tempfile::TempDir;

use crate::binaries::{binaries_dir, bundle, released_binaries};
use crate::cluster::Cluster;
use crate::node_agents::node_lab;

/// On a host's own disk: the directory of the binaries that are installed there.
const INSTALLED: &str = "/etc/khactl/installed";

/// Which khactl a host runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Version {
    /// The first release. Its khad cannot run beside the one under test.
    V0_1,
    /// The last release.
    V0_7,
    /// The one under test.
    Current,
}

impl Version {
    /// As `khad --version` prints it.
    pub fn number(self) -> &'static str {
        match self {
            Self::V0_1 => "0.1.0",
            Self::V0_7 => "0.7.0",
            Self::Current => env!("CARGO_PKG_VERSION"),
        }
    }

    /// The version of its packages. An unreleased build has the number of the last release, so the
    /// suffix lets dpkg and the playbooks tell them apart.
    pub fn package(self) -> String {
        match self {
            Self::Current => self.number().to_owned(),
            _ => format!("{}~released", self.number()),
        }
    }

    /// The directory of its binaries.
    pub fn binaries(self) -> PathBuf {
        match self {
            Self::V0_1 => released_binaries("7028f28"),
            Self::V0_7 => released_binaries("161d3b75"),
            Self::Current => binaries_dir(),
        }
    }
}

/// Idle hosts that start with a released version. What is installed on a host survives its reboot.
#[derive(Debug)]
pub struct MixedCluster {
    /// The hosts.
    pub cluster: Cluster,
    /// Scripts that run the binaries which are installed on the host.
    _launchers: TempDir,
}

impl MixedCluster {
    /// Boots the hosts.
    #[track_caller]
    pub fn boot(name: &str, hosts: usize, released: Version) -> Self {
        Self::boot_lab(
            name,
            released,
            LabOptions {
                hosts,
                ..LabOptions::default()
            },
        )
    }

    /// The same with nodes. Every host runs khanode.
    #[track_caller]
    pub fn boot_with_nodes(name: &str, hosts: usize, nodes: usize, released: Version) -> Self {
        let khanode = released.binaries().join("khanode");
        assert!(
            khanode.is_file(),
            "there is no {}: run `scripts/fetch/released` first",
            khanode.display()
        );
        Self::boot_lab(name, released, node_lab(hosts, nodes, &bundle()))
    }

    #[track_caller]
    fn boot_lab(name: &str, released: Version, mut options: LabOptions) -> Self {
        let launchers = tempfile::tempdir().expect("a directory for the launchers");
        let released = released.binaries();
        for binary in ["khad", "khavip", "khactl", "khanode"] {
            let script = format!(
                "#!/bin/sh\nat='{}'\n[ ! -e {INSTALLED} ] || read -r at <{INSTALLED}\nexec \"$at/{binary}\" \"$@\"\n",
                released.display()
            );
            let file = launchers.path().join(binary);
            fs::write(&file, script).expect("a launcher");
            fs::set_permissions(&file, Permissions::from_mode(0o755)).expect("its mode");
        }
        options.binaries_dir = Some(launchers.path().to_owned());
        Self {
            cluster: Cluster::boot_lab(name, &bundle(), options),
            _launchers: launchers,
        }
    }

    /// Installs a version on a host and restarts its agents, as the package does.
    #[track_caller]
    pub fn install(&self, host: &str, version: Version) {
        self.install_from(host, version, &version.binaries());
    }

    /// The same with the binaries of this directory.
    #[track_caller]
    pub fn install_from(&self, host: &str, version: Version, binaries: &Path) {
        let cluster = &self.cluster;
        cluster.step(&format!("{host} gets khactl {}", version.number()));
        let is_member = cluster.host(host).layout().role == Role::ControlPlane;
        if is_member {
            cluster.stop_agent(host, Signal::TERM);
        }
        self.replace_binaries(host, binaries);
        if is_member {
            cluster.start_agent(host);
        }
        if is_member && version != Version::Current {
            // A released khad has less than a second to replace khavip, or the controllers are fenced. This niceness gives it about
            // the CPU weight of its systemd unit. Some kernels have no autogroups.
            for agent in cluster.host(host).processes_named("khad") {
                let _ = fs::write(format!("/proc/{}/autogroup", agent.pid), "-10");
            }
        }
        // The lab starts it again.
        cluster.host(host).signal("khanode", Signal::TERM);
    }

    /// Replaces a host's binaries, and restarts nothing.
    #[track_caller]
    pub fn replace_binaries(&self, host: &str, binaries: &Path) {
        self.cluster
            .write(host, INSTALLED, &format!("{}\n", binaries.display()));
    }
}
