//! Balancer errors that the operator must fix.

use std::io;
use std::net::SocketAddr;

#[derive(Debug, thiserror::Error)]
pub enum BalancerError {
    /// A listener could not be opened; it is tried again every second.
    #[error(
        "listening on {address} failed, retrying; check with `ss -ltnp` whether another process uses the port"
    )]
    Listen {
        address: SocketAddr,
        #[source]
        cause: io::Error,
    },
    /// The health check's certificates are unusable.
    #[error("cannot read the health check's CA certificates: check `balancer.health.caFile`")]
    Certificates {
        #[source]
        cause: io::Error,
    },
    /// The health check's path is invalid.
    #[error("the health check's path {path:?} is not valid: use a path such as /readyz")]
    Path { path: String },
}
