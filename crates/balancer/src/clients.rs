//! Client connections, and the addresses of those that are connected to a VIP.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use tokio::net::TcpStream;
use tokio::sync::watch;

/// A client connection that is being served.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) stream: TcpStream,
    /// The remote address.
    pub(crate) address: SocketAddr,
    /// The configured address of the listener that accepted it.
    pub(crate) listener: SocketAddr,
    /// Changes when this listener's clients must be reset. Must be the last field, so that it is dropped after the stream: a channel
    /// without receivers then means that every stream is closed.
    pub(crate) cut: watch::Receiver<u64>,
}

/// There is one VIP per IP family, so a client's address identifies its connection.
#[derive(Debug, Default)]
pub(crate) struct Clients(watch::Sender<BTreeSet<SocketAddr>>);

/// Keeps a client in the set until it is dropped.
#[derive(Debug)]
pub(crate) struct Listed<'a> {
    clients: &'a Clients,
    address: SocketAddr,
}

impl Clients {
    /// `None` for a client of a loopback listener, whose connection cannot outlive this host.
    pub(crate) fn add(&self, address: SocketAddr, listener: SocketAddr) -> Option<Listed<'_>> {
        let added =
            !listener.ip().is_loopback() && self.0.send_if_modified(|set| set.insert(address));
        added.then(|| Listed {
            clients: self,
            address,
        })
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<BTreeSet<SocketAddr>> {
        self.0.subscribe()
    }
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.clients
            .0
            .send_if_modified(|set| set.remove(&self.address));
    }
}
