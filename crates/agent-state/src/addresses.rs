//! Where the other agents listen. Raft's membership keeps the address with which a host joined, so agents are looked up by id.

use khactl_model::state::{ClusterState, Host};
use khactl_raft::Peer;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};

use crate::time;

/// How long an announcement is valid. A host repeats it until the cluster has recorded its address.
const ANNOUNCED_MS: u64 = 10_000;

/// New addresses that are not in the cluster state yet, by host id. Without them a quorum that needs the moved host could not
/// record the move.
#[derive(Debug, Default)]
pub struct Announced(Mutex<BTreeMap<u64, (SocketAddr, u64)>>);

impl Announced {
    /// Records a verified announcement.
    pub fn insert(&self, host_id: u64, address: SocketAddr) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.retain(|_, (_, until_ms)| time::boot_ms() < *until_ms);
        known.insert(host_id, (address, time::boot_ms() + ANNOUNCED_MS));
    }

    /// The current address of a Raft member.
    pub fn resolve(&self, state: &ClusterState, peer: &Peer) -> Option<SocketAddr> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let fresh = known
            .get(&peer.id)
            .filter(|(_, until_ms)| time::boot_ms() < *until_ms);
        fresh
            .map(|(address, _)| *address)
            .or_else(|| state.host_by_id(peer.id).map(Host::agent_address))
            .or_else(|| peer.address.parse().ok())
    }
}
