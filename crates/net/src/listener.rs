//! The TLS listener on port 9443. It accepts connections and attaches the authenticated caller to each.
//!
//! Each handshake runs in its own task with a timeout. At the concurrency limit the oldest is aborted, so that stalled clients cannot
//! lock out others.

use std::cmp::Reverse;
use std::collections::{HashMap, VecDeque};
use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use khactl_model::state::NODES_MAX;
use khactl_pki::{CertFacts, Pin};
use rustix::process::{Resource, getrlimit};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tonic::service::Routes;

use super::caller::Caller;
use super::certificate::LiveCertificate;
use super::connection::Connection;
use super::error::NetError;
use super::identity::Identity;
use super::limits::{LogRate, Pool, Slot};
use super::serving::{READY_MAX, serve};

/// Long enough for an overloaded host. It is `HANDSHAKES_MAX` that bounds what idle connections can hold.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const HANDSHAKES_MAX: usize = 128;
/// The connection limit for callers without a role. Hosts join one at a time.
const ANONYMOUS_MAX: usize = 64;
/// The limits for all members and for one. After a partition, a member has many dead connections until their keepalives fail.
const MEMBERS_MAX: usize = 512;
const PER_MEMBER_MAX: usize = 128;
/// The limit for all admins, and the same again for all other users; and the limit for one user's key.
const USERS_MAX: usize = 256;
const PER_USER_MAX: usize = 64;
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

/// Each class of callers has a pool of its own, so that none can lock out another.
struct ConnectionLimits {
    anonymous: Arc<Pool>,
    members: Arc<Pool>,
    admins: Arc<Pool>,
    other_users: Arc<Pool>,
    nodes: Arc<Pool>,
    rejections: LogRate,
}

impl ConnectionLimits {
    fn new(nodes_max: usize) -> Self {
        Self {
            anonymous: Pool::new(ANONYMOUS_MAX, ANONYMOUS_MAX),
            members: Pool::new(MEMBERS_MAX, PER_MEMBER_MAX),
            admins: Pool::new(USERS_MAX, PER_USER_MAX),
            other_users: Pool::new(USERS_MAX, PER_USER_MAX),
            nodes: Pool::new(nodes_max, PER_NODE_MAX),
            rejections: LogRate::default(),
        }
    }

    fn admit(&self, identity: &Identity, key_pin: &str, address: IpAddr) -> Option<Slot> {
        let pool = match identity {
            Identity::None => return self.anonymous.admit(&address.to_string()),
            Identity::Host { .. } => &self.members,
            Identity::Admin { .. } => &self.admins,
            Identity::Operator { .. } | Identity::Reader { .. } => &self.other_users,
            Identity::Node { .. } => &self.nodes,
        };
        // With the key, because a removed caller keeps a certificate for a name that another may have now.
        pool.admit(&format!("{identity} {key_pin}"))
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
    let mut oldest_first: VecDeque<(IpAddr, AbortHandle)> = VecDeque::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, peer)) => {
                    oldest_first.retain(|(_, handshake)| !handshake.is_finished());
                    if oldest_first.len() >= HANDSHAKES_MAX
                        && let Some(at) = oldest_of_busiest(oldest_first.iter().map(|(from, _)| *from))
                        && let Some((_, oldest)) = oldest_first.remove(at)
                    {
                        tracing::debug!("too many concurrent handshakes; dropping the oldest");
                        oldest.abort();
                    }
                    let task = authenticate(
                        stream, peer, Arc::clone(&live), http1, Arc::clone(&limits), ready.clone(),
                    );
                    oldest_first.push_back((peer.ip(), handshakes.spawn(task)));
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

/// The first position of the address that occurs most often.
fn oldest_of_busiest(addresses: impl Iterator<Item = IpAddr>) -> Option<usize> {
    let mut found = HashMap::new();
    for (at, address) in addresses.enumerate() {
        found.entry(address).or_insert((0, Reverse(at))).0 += 1;
    }
    found.into_values().max().map(|(_, Reverse(at))| at)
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
            // Any other kind is a client that has only closed its connection, such as a health check.
            if error.kind() == io::ErrorKind::InvalidData && limits.rejections.allows() {
                tracing::info!(%peer, %error, "handshake rejected");
            }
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
    let Some(slot) = limits.admit(&identity, key_pin.as_deref().unwrap_or_default(), peer.ip())
    else {
        return;
    };
    let cert = stream
        .get_ref()
        .1
        .peer_certificates()
        .and_then(<[_]>::first);
    let facts = cert.and_then(|cert| CertFacts::from_der(cert).ok());
    let caller = Caller {
        lifetime: facts.as_ref().map(CertFacts::lifetime),
        restored_at_ms: facts.map_or(0, |facts| facts.restored_at_ms()),
        identity,
        local: false,
        key_pin,
        address: Some(peer),
        has_timeout: false,
    };
    // Sending fails only during shutdown, which drops the connection.
    let _ = ready
        .send(Connection::limited(stream, caller, slot).until(revoked))
        .await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_that_leaks_connections_closes_only_its_own() {
        let name = || "a".to_owned();
        let classes = [
            (Identity::None, ANONYMOUS_MAX - 1),
            (Identity::Host { name: name() }, PER_MEMBER_MAX),
            (Identity::Admin { name: name() }, PER_USER_MAX),
            (Identity::Reader { name: name() }, PER_USER_MAX),
            (Identity::Node { name: name() }, PER_NODE_MAX),
        ];
        let limits = ConnectionLimits::new(2 * PER_NODE_MAX);
        let admit = |identity, key: u8| {
            let slot = limits.admit(identity, &key.to_string(), [10, 0, 0, key].into());
            slot.unwrap()
        };
        let mut others: Vec<Slot> = classes
            .iter()
            .map(|(identity, _)| admit(identity, 0))
            .collect();
        for (identity, kept) in &classes {
            let mut leaked: Vec<Slot> = (0..600).map(|_| admit(identity, 1)).collect();
            leaked.retain_mut(|slot| !slot.is_evicted());
            assert_eq!(leaked.len(), *kept, "{identity}");
        }
        assert!(!others.iter_mut().any(Slot::is_evicted));
    }

    #[test]
    fn many_readers_and_nodes_leave_room_for_members_and_admins() {
        let (limits, address) = (ConnectionLimits::new(PER_NODE_MAX), [10, 0, 0, 1].into());
        let name = || "a".to_owned();
        let mut open = Vec::new();
        for identity in [
            Identity::Reader { name: name() },
            Identity::Node { name: name() },
        ] {
            open.extend(
                (0..).map_while(|key: u32| limits.admit(&identity, &key.to_string(), address)),
            );
        }
        assert_eq!(open.len(), USERS_MAX + PER_NODE_MAX);
        for identity in [
            Identity::Host { name: name() },
            Identity::Admin { name: name() },
        ] {
            assert!(limits.admit(&identity, "", address).is_some(), "{identity}");
        }
    }

    #[test]
    fn a_flood_of_handshakes_displaces_only_its_own() {
        let oldest = |hosts: &[u8]| {
            super::oldest_of_busiest(hosts.iter().map(|host| [10, 0, 0, *host].into()))
        };
        assert_eq!(oldest(&[1, 2, 3, 2]), Some(1));
        assert_eq!(oldest(&[3, 2, 1]), Some(0));
    }
}
