//! Errors in setting up the agent's listeners.

use std::net::SocketAddr;
use std::path::PathBuf;

/// A listener or a certificate could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum NetError {
    /// A certificate, key or TLS setting is invalid.
    #[error(
        "load the agent's TLS identity: the {what} is not usable; the certificate must be reissued"
    )]
    Identity {
        /// "CA certificate", "certificate", "key", or the name of a rustls setting.
        what: &'static str,
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The port is in use.
    #[error(
        "listen on {address}: another process is using this port; find it with `ss -ltnp` and stop it"
    )]
    PortTaken { address: SocketAddr },
    /// The address cannot be listened on for another reason.
    #[error("listen on {address}: cannot bind; check that this host has the address")]
    Listen {
        address: SocketAddr,
        #[source]
        source: std::io::Error,
    },
    /// Another agent answers on the Unix socket.
    #[error(
        "listen on {}: another khad is running there; stop it, or use another --run-dir",
        path.display()
    )]
    AlreadyRunning { path: PathBuf },
    /// The Unix socket cannot be made.
    #[error("cannot {action} {}; check the directory and its owner", path.display())]
    Socket {
        /// The failed action, such as "lock".
        action: &'static str,
        /// The socket or its lock.
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    /// The gRPC server failed.
    #[error("serve requests on {at}: the server stopped; restart khad")]
    Serve {
        /// The address or path.
        at: String,
        #[source]
        source: tonic::transport::Error,
    },
}

impl NetError {
    pub(super) fn identity(
        what: &'static str,
    ) -> impl Fn(Box<dyn std::error::Error + Send + Sync>) -> Self {
        move |source| Self::Identity { what, source }
    }
}
