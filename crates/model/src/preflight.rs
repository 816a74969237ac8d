//! The input of preflight checks: facts about a host, and about the network paths between hosts. `khactl_host` collects them and
//! `khactl_plan` evaluates them.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The cgroup support available to components.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CgroupFacts {
    /// Where the unified hierarchy is mounted; `None`: it is not.
    pub unified: Option<String>,
    /// Directories can be created in the hierarchy.
    pub writable: bool,
    /// The controllers that the unified hierarchy has.
    pub controllers: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SwapArea {
    /// The device or file.
    pub name: String,
    /// Its size in KiB.
    pub kib: u64,
}

/// The state of time synchronization on this host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClockFacts {
    /// The running time services, such as `chronyd`.
    pub services: BTreeSet<String>,
    /// The kernel's clock status; `None` without permission to query it.
    pub kernel: Option<KernelClock>,
    /// chrony's configured maximum slew rate, in parts per million; `None`: chrony is not configured.
    pub chrony_slew_ppm: Option<u32>,
}

/// The kernel's own view of its clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KernelClock {
    /// A time service keeps the clock synchronized.
    pub synchronized: bool,
    /// The estimated maximum error, in microseconds.
    pub error_us: u64,
    /// How much faster than its hardware the clock runs now, in parts per million.
    pub rate_ppm: i64,
}

/// The latency of synced writes, in microseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SyncFacts {
    /// The directory that was measured.
    pub directory: String,
    /// The file system is in memory, so its content does not survive a power cut.
    pub volatile: bool,
    /// How many writes were measured.
    pub writes: u32,
    pub p50_us: u64,
    pub p99_us: u64,
    pub max_us: u64,
}

/// The result of resolving a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NameFacts {
    pub name: String,
    /// The name is this host's own.
    pub own: bool,
    pub answer: NameAnswer,
}

/// An answer of the resolver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NameAnswer {
    /// At least one address.
    Addresses(BTreeSet<IpAddr>),
    /// No address, with the reason.
    Nothing(String),
    /// Timed out after this many milliseconds.
    Late(u64),
}

/// Leftovers of other control plane tools on a host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Leftovers {
    /// Static Pod manifests, by file name without the extension.
    pub static_pods: BTreeSet<String>,
    /// An etcd member's data where kubeadm puts it.
    pub etcd_data: Option<String>,
    /// Other software that runs a control plane or sits in front of one.
    pub services: BTreeMap<OtherService, Presence>,
    /// A kubelet runs without `--node-ip`: it chooses among the host's addresses by itself.
    pub kubelet_chooses_address: bool,
    /// Every address in the configuration of something that could hold a VIP, by the file.
    pub addresses: BTreeMap<String, BTreeSet<IpAddr>>,
}

/// Software whose function overlaps with khactl's, or that runs such software.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OtherService {
    /// Runs static pods: kubeadm's control plane, or kube-vip.
    Kubelet,
    /// A control plane in one binary.
    K3s,
    /// A control plane in one binary.
    Rke2,
    /// Holds floating addresses.
    Keepalived,
    /// Balances over API servers.
    Haproxy,
}

impl OtherService {
    pub const ALL: [Self; 5] = [
        Self::Kubelet,
        Self::K3s,
        Self::Rke2,
        Self::Keepalived,
        Self::Haproxy,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Kubelet => "kubelet",
            Self::K3s => "k3s",
            Self::Rke2 => "rke2",
            Self::Keepalived => "keepalived",
            Self::Haproxy => "haproxy",
        }
    }

    /// The unit by which systemd starts it as a server.
    pub fn unit(self) -> &'static str {
        match self {
            Self::Kubelet => "kubelet.service",
            Self::K3s => "k3s.service",
            Self::Rke2 => "rke2-server.service",
            Self::Keepalived => "keepalived.service",
            Self::Haproxy => "haproxy.service",
        }
    }
}

/// Whether a service is running or enabled.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Presence {
    /// Running in this host's network namespace.
    pub running: bool,
    /// Starts at boot.
    pub enabled: bool,
}

/// The accounts that components run as.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UserFacts {
    /// Each account's user id, by its name; `None`: there is no such account.
    pub ids: BTreeMap<String, Option<u32>>,
    /// What prevents khad from creating an account, if anything.
    pub blocker: Option<String>,
}

/// The versions that a bundle declares.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BundleVersions {
    pub directory: String,
    pub kubernetes: String,
    pub etcd: String,
    /// The version of each binary.
    pub binaries: BTreeMap<String, String>,
}

/// The result of probing one host from another. The probing host sends it to the host that handles the request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathFacts {
    /// The probing host.
    pub from: String,
    /// The probed host: its name, or its address before there is a cluster.
    pub to: String,
    pub address: IpAddr,
    /// The TCP ports that were tried.
    pub ports: BTreeMap<u16, PortAnswer>,
    /// The result for packets of the interface's MTU that must not be fragmented.
    pub full_size: FullSize,
    /// The longest round trip of several small packets, in microseconds; `None`: none was sent or answered.
    #[serde(default)]
    pub round_trip_us: Option<u32>,
    /// The result of sending a datagram to the lease port; `None`: none was sent.
    #[serde(default)]
    pub datagram: Option<PortAnswer>,
    /// Milliseconds since the last lease datagram from the probed host; `None`: none are expected.
    pub lease_silent_ms: Option<u32>,
}

/// The result of a connection attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PortAnswer {
    /// The connection was accepted.
    Open,
    /// The host refused it: no process listens on the port.
    Refused,
    /// The attempt timed out.
    Silent,
    /// The network or a local rule reported the host as unreachable, with this message.
    NoWay(String),
}

/// The result of probing with MTU-sized packets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FullSize {
    /// They were answered.
    Passes {
        /// Bytes.
        mtu: u32,
    },
    /// A router reported a smaller MTU, so path MTU discovery works.
    Smaller {
        /// Bytes that were tried.
        mtu: u32,
        /// Bytes that pass.
        passes: u32,
    },
    /// Small packets are answered, but full-size ones are dropped silently.
    Lost {
        /// Bytes.
        mtu: u32,
        /// The largest size that was answered.
        #[serde(default)]
        passes: Option<u32>,
    },
    /// Not even small ones are answered.
    Silent,
    /// The probe could not run, for this reason.
    Untried(String),
}
