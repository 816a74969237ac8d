//! Members of the group and how they are reached.

use std::fmt;

/// A member of the group.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Peer {
    /// Its id: never given to another host once used, even after removal.
    pub id: u64,
    /// Host and port of its agent, as `10.77.0.11:9443`.
    pub address: String,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.id, self.address)
    }
}

/// Provides channels to peers. The caller owns TLS and should cache one lazy channel per peer, because this crate requests the channel
/// for every call and multiplexes over it.
pub trait Dial: Send + Sync + 'static {
    /// A channel to the peer that connects when it is first used. Never blocks.
    fn channel(&self, peer: &Peer) -> tonic::transport::Channel;
}
