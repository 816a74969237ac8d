//! What a host of the built-in network has measured of its paths to other hosts.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::health::LinkStatus;

/// The most paths that one host probes and reports.
pub const PATHS_MAX: usize = 12;
/// How long a fault must last to be reported. It exceeds [`super::SYNC_HOLD_MS`], so a peer that runs reports within that time.
pub const PATH_SETTLE_MS: u64 = 12_000;

/// The settled result of the probes of one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerPath {
    /// The peer's recorded address.
    pub address: IpAddr,
    /// The size of a full packet, which is the MTU of the prober's Pods; 0 until there is a result.
    #[serde(default)]
    pub mtu: u32,
    /// The largest packet that the peer answers through the pod network, or 0 if it answers none.
    #[serde(default)]
    pub carried: u32,
    /// The peer answers a ping at its recorded address, outside the pod network. It is measured only while `carried` is 0.
    #[serde(default)]
    pub underlay: bool,
}

impl PeerPath {
    pub fn unmeasured(address: IpAddr) -> Self {
        Self {
            address,
            mtu: 0,
            carried: 0,
            underlay: false,
        }
    }

    pub fn is_measured(&self) -> bool {
        self.mtu > 0
    }

    /// Whether it carries full packets.
    pub fn is_whole(&self) -> bool {
        self.is_measured() && self.carried >= self.mtu
    }
}

/// The paths between the hosts whose network is set up. Scripts depend on these fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PodNetworkStatus {
    /// How many paths have a result. Each direction counts.
    pub measured: usize,
    pub faulty: usize,
    /// Up to 20 of the faulty paths, with the state `blocked`, `down` or `mtu`.
    pub faults: Vec<LinkStatus>,
}
