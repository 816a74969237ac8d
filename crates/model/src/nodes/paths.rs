//! What a host of the built-in network has measured of its paths to other hosts.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The most paths that one host probes and reports.
pub const PATHS_MAX: usize = 12;

/// The settled result of the echo requests to one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerPath {
    /// The peer's recorded address.
    pub address: IpAddr,
    /// The size of a full packet, which is the MTU of the prober's Pods.
    #[serde(default)]
    pub mtu: u32,
    /// The largest packet that the peer answers through the pod network, or 0 if it answers none.
    #[serde(default)]
    pub carried: u32,
    /// The peer answers at its recorded address, outside the pod network. It is measured only while `carried` is 0.
    #[serde(default)]
    pub underlay: bool,
}
