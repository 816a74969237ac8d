//! Everything that can go wrong in the balancer and is somebody's business to mend.

use std::io;
use std::net::SocketAddr;

/// A failed action of the balancer.
#[derive(Debug, thiserror::Error)]
pub enum BalancerError {
    /// A listener could not be opened; it is tried again every second.
    #[error(
        "listening on {address} failed, retrying: check with `ss -ltnp` whether another process uses the port"
    )]
    Listen {
        /// Where to.
        address: SocketAddr,
        /// What the kernel said.
        #[source]
        cause: io::Error,
    },
    /// The authorities of the health check are not usable.
    #[error("cannot read the health check's CA certificates: check `balancer.health.caFile`")]
    Authorities {
        /// What is wrong with them.
        #[source]
        cause: io::Error,
    },
    /// The health check's path is not one.
    #[error("the health check's path {path:?} is not valid: use a path such as /readyz")]
    Path {
        /// As it was given.
        path: String,
    },
}
