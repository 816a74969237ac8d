//! The balancer's limits on client connections.

use serde::Serialize;

/// `spec.balancer.limits`
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(default))]
pub struct BalancerLimits {
    /// The maximum number of concurrent connections on each host. Further connections wait until one closes.
    #[cfg_attr(feature = "schema", schemars(range(min = 16, max = 100_000)))]
    pub connections: u32,
    /// The maximum number of connections that have not sent data yet. One more resets the oldest of them.
    #[cfg_attr(feature = "schema", schemars(range(min = 16, max = 100_000)))]
    pub half_open: u32,
    /// How long a client may stay connected without sending its first data, in milliseconds.
    #[cfg_attr(feature = "schema", schemars(range(min = 100, max = 600_000)))]
    pub half_open_ms: u32,
}

impl Default for BalancerLimits {
    fn default() -> Self {
        Self {
            connections: 20_000,
            half_open: 1_000,
            half_open_ms: 10_000,
        }
    }
}
