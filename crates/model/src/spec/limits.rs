//! The balancer's limits on client connections.

use super::fields::{Fields, Reader};
use super::form::{milliseconds, number};
use super::section::section;

section! {
    /// `spec.balancer.limits`
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct BalancerLimits {
        /// The maximum number of concurrent connections on each host. Further connections wait
        /// until one closes.
        pub connections: u32 = number("a connection count", 16..=100_000).or(20_000),
        /// The maximum number of connections that have not sent data yet. One more resets the
        /// oldest of them.
        pub half_open: u32 = number("a connection count", 16..=100_000).or(1_000),
        /// How long a client may stay connected without sending its first data, in milliseconds.
        pub half_open_ms: u32 = milliseconds(100..=600_000).or(10_000),
    }
    then limit_default
}

fn limit_default(r: &mut Reader, limits: &Fields<'_>, read: &mut BalancerLimits) {
    if !limits.has("halfOpen") || r.is_broken(&limits.path("halfOpen")) {
        read.half_open = read.half_open.min(read.connections);
    }
}
