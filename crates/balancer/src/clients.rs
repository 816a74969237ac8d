//! Client connections, and the addresses of those that are connected to a VIP.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::watch;

/// How long a client stays listed after it may have been reset. The fault that caused the reset can also drop it, and then moves the VIP
/// within this time.
const RESET_UNCERTAIN_FOR: Duration = Duration::from_secs(30);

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

/// Identifies a connection, because there is one VIP per IP family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Flow {
    pub client: SocketAddr,
    /// The port at the VIP.
    pub port: u16,
}

/// A balancer's connections.
#[derive(Debug, Default)]
pub struct ClientSet {
    open: BTreeSet<Flow>,
    /// Those that were open when the balancer reset connections, and when that was, on CLOCK_MONOTONIC.
    cut: BTreeMap<Flow, Duration>,
}

impl ClientSet {
    pub fn is_open(&self, flow: Flow) -> bool {
        self.open.contains(&flow)
    }

    pub(crate) fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// The clients that may consider themselves connected: the open ones first, then those whose reset may have been lost.
    pub fn waiting(&self, now: Duration) -> impl Iterator<Item = Flow> {
        let cut = self.cut.iter().filter(move |(flow, at)| {
            now < **at + RESET_UNCERTAIN_FOR && !self.open.contains(flow)
        });
        self.open.iter().copied().chain(cut.map(|(flow, _)| *flow))
    }

    fn note_cut(&mut self, now: Duration) {
        self.cut.retain(|_, at| now < *at + RESET_UNCERTAIN_FOR);
        self.cut.extend(self.open.iter().map(|flow| (*flow, now)));
    }
}

/// Records connections. Clones share the record.
#[derive(Debug, Clone, Default)]
pub struct Clients(watch::Sender<ClientSet>);

/// Keeps a client in the set until it is dropped.
#[derive(Debug)]
pub(crate) struct Listed<'a> {
    clients: &'a Clients,
    flow: Flow,
}

impl Clients {
    /// `None` for a client of a loopback listener, whose connection cannot outlive this host.
    pub(crate) fn add(&self, address: SocketAddr, listener: SocketAddr) -> Option<Listed<'_>> {
        let flow = Flow {
            client: address,
            port: listener.port(),
        };
        let added =
            !listener.ip().is_loopback() && self.0.send_if_modified(|set| set.open.insert(flow));
        added.then(|| Listed {
            clients: self,
            flow,
        })
    }

    /// Call this before resetting connections.
    pub(crate) fn note_cut(&self, now: Duration) {
        self.0.send_modify(|set| set.note_cut(now));
    }

    pub fn subscribe(&self) -> watch::Receiver<ClientSet> {
        self.0.subscribe()
    }
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.clients
            .0
            .send_if_modified(|set| set.open.remove(&self.flow));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_was_reset_stays_listed_for_a_while_and_one_that_closed_does_not() {
        let (clients, second) = (Clients::default(), Duration::from_secs);
        let [vip, closes, reset] = [6443, 1, 2].map(|port| SocketAddr::from(([10, 0, 0, 1], port)));
        drop(clients.add(closes, vip));
        let listed = clients.add(reset, vip);
        let reset = Flow {
            client: reset,
            port: vip.port(),
        };
        clients.note_cut(second(100));
        let waiting = |now| {
            clients
                .subscribe()
                .borrow()
                .waiting(second(now))
                .collect::<Vec<_>>()
        };
        assert_eq!(waiting(100), [reset]);
        drop(listed);
        assert!(!clients.subscribe().borrow().is_open(reset));
        assert_eq!((waiting(129), waiting(130)), (vec![reset], vec![]));
    }
}
