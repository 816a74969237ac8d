//! The TLS listener on port 9443. It accepts connections and attaches the authenticated caller to each.
//!
//! Each handshake runs in its own task with a timeout. At the concurrency limit the oldest is aborted, so that stalled clients cannot
//! lock out others.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use khactl_model::state::NODES_MAX;
use khactl_pki::{CertFacts, Pin};
use rustix::process::{Resource, getrlimit};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tonic::service::Routes;

use super::caller::Caller;
use super::certificate::LiveCertificate;
use super::connection::Connection;
use super::error::NetError;
use super::identity::Identity;
use super::serving::{READY_MAX, serve};

/// Long enough for an overloaded host. It is `HANDSHAKES_MAX` that bounds what idle connections can hold.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const HANDSHAKES_MAX: usize = 128;
/// The connection limit for callers without a role. Hosts join one at a time.
const ANONYMOUS_MAX: usize = 64;
/// The connection limit for callers with a role: seven hosts and a few users.
const AUTHENTICATED_MAX: usize = 512;
/// The connection limit for one node. It includes dead connections that the keepalive has not closed yet.
const PER_NODE_MAX: usize = 8;
/// The delay after a failed accept. The usual cause is file descriptor exhaustion, and no event signals that one was freed.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The agents' port, bound and not yet served.
pub struct TlsListener {
    listener: TcpListener,
    address: SocketAddr,
    live: Arc<LiveCertificate>,
    http1: bool,
}

impl TlsListener {
    /// Binds the port. `live` provides the server certificate and the CAs that verify clients.
    ///
    /// # Errors
    /// [`NetError::PortTaken`], [`NetError::Listen`], [`NetError::Identity`].
    pub async fn bind(address: SocketAddr, live: &Arc<LiveCertificate>) -> Result<Self, NetError> {
        live.server(false)?;
        let listener = bind(address).await?;
        let address = listener
            .local_addr()
            .map_err(|source| NetError::Listen { address, source })?;
        Ok(Self {
            listener,
            address,
            live: Arc::clone(live),
            http1: false,
        })
    }

    /// Binds an address that this host may not have yet, such as a VIP.
    ///
    /// # Errors
    /// [`NetError::Listen`].
    pub fn bind_floating(
        address: SocketAddr,
        live: &Arc<LiveCertificate>,
    ) -> Result<Self, NetError> {
        let listen = || -> io::Result<TcpListener> {
            let socket = if address.is_ipv4() {
                TcpSocket::new_v4()?
            } else {
                TcpSocket::new_v6()?
            };
            socket.set_reuseaddr(true)?;
            // This option applies to both IP families.
            rustix::net::sockopt::set_ip_freebind(&socket, true)?;
            socket.bind(address)?;
            socket.listen(1024)
        };
        Ok(Self {
            listener: listen().map_err(|source| NetError::Listen { address, source })?,
            address,
            live: Arc::clone(live),
            http1: false,
        })
    }

    pub fn certificate(&self) -> Arc<LiveCertificate> {
        Arc::clone(&self.live)
    }

    /// Accepts HTTP/1.1 as well as HTTP/2.
    #[must_use]
    pub fn with_http1(self) -> Self {
        Self {
            http1: true,
            ..self
        }
    }

    /// The bound address, including the assigned port if 0 was requested.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves `routes` until `shutdown` completes, then drains calls for up to two seconds. Every request carries its [`Caller`].
    ///
    /// # Errors
    /// [`NetError::Serve`], which no client can cause.
    pub async fn serve(
        self,
        routes: Routes,
        shutdown: impl Future<Output = ()>,
    ) -> Result<(), NetError> {
        let (sender, ready) = mpsc::channel(READY_MAX);
        let accepting = accept(self.listener, self.live, self.http1, sender);
        serve(
            self.address.to_string(),
            ready,
            accepting,
            routes,
            self.http1,
            shutdown,
        )
        .await
    }
}

/// Binds a TCP port, reporting `PortTaken` if it is in use.
pub(super) async fn bind(address: SocketAddr) -> Result<TcpListener, NetError> {
    TcpListener::bind(address).await.map_err(|source| {
        if source.kind() == io::ErrorKind::AddrInUse {
            NetError::PortTaken { address }
        } else {
            NetError::Listen { address, source }
        }
    })
}

struct ConnectionLimits {
    anonymous: Arc<Semaphore>,
    authenticated: Arc<Semaphore>,
    /// Apart from the others, so that nodes cannot lock out members or users.
    nodes: Arc<Semaphore>,
    /// By name and key, because a removed node keeps a certificate for a name that another may have now.
    each_node: Mutex<BTreeMap<String, Arc<Semaphore>>>,
}

impl ConnectionLimits {
    fn new(nodes_max: usize) -> Self {
        Self {
            anonymous: Arc::new(Semaphore::new(ANONYMOUS_MAX)),
            authenticated: Arc::new(Semaphore::new(AUTHENTICATED_MAX)),
            nodes: Arc::new(Semaphore::new(nodes_max)),
            each_node: Mutex::default(),
        }
    }

    fn try_acquire(&self, identity: &Identity, key_pin: &str) -> Option<Vec<OwnedSemaphorePermit>> {
        let acquire = |limit: &Arc<Semaphore>| Arc::clone(limit).try_acquire_owned().ok();
        Some(match identity {
            Identity::None => vec![acquire(&self.anonymous)?],
            Identity::Node { name } => {
                let mut each = self
                    .each_node
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner);
                each.retain(|_, limit| limit.available_permits() < PER_NODE_MAX);
                let own = each
                    .entry(format!("{name} {key_pin}"))
                    .or_insert_with(|| Arc::new(Semaphore::new(PER_NODE_MAX)));
                vec![acquire(own)?, acquire(&self.nodes)?]
            }
            _ => vec![acquire(&self.authenticated)?],
        })
    }
}

async fn accept(
    listener: TcpListener,
    live: Arc<LiveCertificate>,
    http1: bool,
    ready: mpsc::Sender<Connection<TlsStream<TcpStream>>>,
) -> Infallible {
    // Nodes must not use up the descriptors that the Raft store needs.
    let files = getrlimit(Resource::Nofile)
        .current
        .and_then(|limit| usize::try_from(limit).ok());
    let limits = Arc::new(ConnectionLimits::new(
        (files.unwrap_or(usize::MAX) / 2).min(2 * NODES_MAX),
    ));
    let mut handshakes = JoinSet::new();
    let mut oldest_first: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, peer)) => {
                    oldest_first.retain(|handshake| !handshake.is_finished());
                    if oldest_first.len() >= HANDSHAKES_MAX
                        && let Some(oldest) = oldest_first.pop_front()
                    {
                        tracing::debug!("too many concurrent handshakes; dropping the oldest");
                        oldest.abort();
                    }
                    let task = authenticate(
                        stream, peer, Arc::clone(&live), http1, Arc::clone(&limits), ready.clone(),
                    );
                    oldest_first.push_back(handshakes.spawn(task));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
            Some(_) = handshakes.join_next() => {}
        }
    }
}

async fn authenticate(
    stream: TcpStream,
    peer: SocketAddr,
    live: Arc<LiveCertificate>,
    http1: bool,
    limits: Arc<ConnectionLimits>,
    ready: mpsc::Sender<Connection<TlsStream<TcpStream>>>,
) {
    // Raft messages are small and latency-sensitive. If the option cannot be set, the socket is dead and the handshake will fail.
    let _ = stream.set_nodelay(true);
    let revoked = live.revoked_since();
    let Ok(acceptor) = live.server(http1).map(TlsAcceptor::from) else {
        return;
    };
    let stream = match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => {
            tracing::debug!(%peer, %error, "handshake rejected");
            return;
        }
        Err(_) => {
            tracing::debug!(%peer, "handshake timed out");
            return;
        }
    };
    let (identity, key_pin) = match stream.get_ref().1.peer_certificates() {
        Some([cert, ..]) => (
            Identity::of_certificate(cert),
            Pin::of_certificate(cert).map(Pin::to_hex),
        ),
        _ => (Identity::None, None),
    };
    let Some(permit) = limits.try_acquire(&identity, key_pin.as_deref().unwrap_or_default()) else {
        tracing::warn!(%peer, %identity, "too many open connections; closing the new connection");
        return;
    };
    let cert = stream
        .get_ref()
        .1
        .peer_certificates()
        .and_then(<[_]>::first);
    let facts = cert.and_then(|cert| CertFacts::from_der(cert).ok());
    let caller = Caller {
        restored_at_ms: facts.map_or(0, |facts| facts.restored_at_ms()),
        identity,
        local: false,
        key_pin,
        address: Some(peer),
        has_timeout: false,
    };
    // Sending fails only during shutdown, which drops the connection.
    let _ = ready
        .send(Connection::new(stream, caller, permit).until(revoked))
        .await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_lock_out_neither_each_other_nor_members() {
        let limits = ConnectionLimits::new(PER_NODE_MAX + 1);
        let node = |name: &str, key_pin: &str| {
            limits.try_acquire(&Identity::Node { name: name.into() }, key_pin)
        };
        let open: Vec<_> = std::iter::from_fn(|| node("n1", "old")).collect();
        assert_eq!(open.len(), PER_NODE_MAX);
        let _successor = node("n1", "new").unwrap();
        assert!(node("n2", "other").is_none());
        assert!(
            limits
                .try_acquire(&Identity::Host { name: "cp1".into() }, "")
                .is_some()
        );
        drop(open);
        assert!(node("n1", "old").is_some());
    }
}
