//! The balancer's desired state, which is always replaced as a whole.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The desired state. Applying the same again changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BalancerConfig {
    /// Where to listen. Addresses that are not on this host are allowed (`IP_FREEBIND`): such a
    /// listener receives nothing until the address is assigned.
    pub listeners: Vec<SocketAddr>,
    /// How the next backend is chosen.
    pub method: Method,
    pub health: HealthConfig,
    /// The backends; each address once.
    pub backends: Vec<BackendConfig>,
    /// The backends that are known to make progress. Failed checks cost them their connections only if they are gone.
    pub exempt: Vec<SocketAddr>,
    /// The backends whose loopback clients are reset when they become unhealthy, provided that a preferred backend is available.
    pub congested: Vec<SocketAddr>,
    /// A backend that enters this list loses the connections that it took during the latest hang of another one.
    pub overloaded: Vec<SocketAddr>,
    pub limits: Limits,
    /// Sends a PROXY protocol v2 header first on every backend connection. The backends must support it.
    pub proxy_protocol: bool,
    /// Never send a client's TLS handshake to a second backend.
    pub no_replay: bool,
    /// The backends are a Service's node ports, and are checked in this way. Their protocol is unknown, and the server may speak first,
    /// so nothing is replayed and no client counts as half-open. A removed backend keeps its connections.
    pub nodes: Option<NodeCheck>,
    /// With `nodes`: the connections to a silent node are never reset.
    pub keep_connections: bool,
    /// Clients outside these networks are reset. Empty allows all clients.
    pub allowed: Vec<Network>,
}

/// How a node is checked, and on which port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeCheck {
    /// Its kernel accepts or refuses a connection.
    Reachable(u16),
    /// A GET of the health path returns 2xx.
    Http(u16),
}

/// The addresses that share the first `prefix` bits with `address`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Network {
    pub address: IpAddr,
    pub prefix: u8,
}

impl Network {
    pub(crate) fn contains(self, client: IpAddr) -> bool {
        let (common, bits) = match (self.address, client) {
            (IpAddr::V4(own), IpAddr::V4(other)) => {
                ((own.to_bits() ^ other.to_bits()).leading_zeros(), 32)
            }
            (IpAddr::V6(own), IpAddr::V6(other)) => {
                ((own.to_bits() ^ other.to_bits()).leading_zeros(), 128)
            }
            _ => return false,
        };
        common >= u32::from(self.prefix).min(bits)
    }
}

/// Resource limits for clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Concurrent connections. Further clients wait in the kernel's accept queue.
    pub connections: usize,
    /// Connections whose client has sent nothing yet or, with TLS backends, only part of a ClientHello. Above this limit, the oldest is
    /// reset.
    pub half_open: usize,
    /// How long a connection may stay half-open.
    pub half_open_time: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 20_000,
            half_open: 1_000,
            half_open_time: Duration::from_secs(10),
        }
    }
}

/// How the next backend is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Method {
    /// Each in turn.
    #[default]
    RoundRobin,
    /// In proportion to the weights, evenly interleaved.
    WeightedRoundRobin,
    /// The one with the fewest open connections for its weight.
    LeastConnections,
    /// The same backend for the same client while it is available. A higher weight gets more clients.
    SourceHash,
}

/// One apiserver or node. Weight and the flags may change without disturbing a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackendConfig {
    /// The name of its host, for status and logs.
    pub host: String,
    pub address: SocketAddr,
    /// The relative weight; 0 counts as 1. Ignored by plain round robin.
    pub weight: u8,
    /// It is tried first: the API server of this host by clients that come by loopback, and a node by all clients.
    pub preferred: bool,
    /// It is about to be stopped. Its connections stay open, and new ones go elsewhere if possible.
    pub draining: bool,
    /// With `draining`: its host is impaired. Its open connections are reset once another backend is available.
    pub evicted: bool,
}

/// Health check settings. A check passes if a GET returns 2xx within the timeout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthConfig {
    pub scheme: Scheme,
    /// The path asked for, such as `/readyz`.
    pub path: String,
    /// The interval between checks while the backend responds.
    pub period: Duration,
    /// Time that connecting and answering may take together.
    pub timeout: Duration,
    /// Consecutive successes that make a backend healthy.
    pub rise: u32,
    /// Consecutive failures that make a backend unhealthy.
    pub fall: u32,
    /// The client certificate of checks over TLS; `None`: they are anonymous.
    pub identity: Option<Identity>,
}

/// A certificate and its private key, in PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct Identity(pub Vec<u8>);

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identity").finish_non_exhaustive()
    }
}

impl Default for HealthConfig {
    fn default() -> Self {
        Self {
            scheme: Scheme::Http,
            path: "/readyz".to_owned(),
            period: Duration::from_millis(500),
            timeout: Duration::from_millis(500),
            rise: 2,
            fall: 2,
            identity: None,
        }
    }
}

/// The protocol of health checks, and thus of the backends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scheme {
    Http,
    Https {
        /// The trusted CAs in PEM. If empty, the certificate is not verified. The balancer passes TLS through, so clients still verify
        /// it.
        ca_pem: Vec<u8>,
    },
}

impl Scheme {
    /// Whether the backends are TLS servers.
    pub(crate) fn is_tls(&self) -> bool {
        matches!(self, Self::Https { .. })
    }
}
