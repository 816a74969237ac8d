//! Resets the connections that a previous holder of the VIP has left behind (docs/operating/client-failover.md).
//!
//! The new holder sends each recorded client a bare ACK with a wrong sequence number. The client answers with the right one, and
//! this host's kernel, which has no such connection, answers that with a reset. None of this runs on the lease thread.

mod list;
mod probe;
mod shared;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::Stream;
use khactl_balancer::{Balancer, ClientSet, Flow};
use khactl_proto::v1;
use khactl_sys::clock::{boottime, monotonic};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use probe::Prober;
use shared::SharedClients;

/// The pause before each round of probes. Linux answers one such segment per connection in 500 ms, so the early repetition only
/// replaces a lost probe, and the later ones a lost answer. Each of those follows an announcement of the VIP, without which the answer
/// may still go to the previous holder.
const ROUNDS_MS: &[u64] = &[0, 50, 500, 1_000, 2_000, 3_000];
/// A client's answer follows the old route until the routers have converged. The first round waits for that, because a wasted answer
/// costs 500 ms. The last rounds outlast a BGP hold time of 9 s.
const ROUTED_ROUNDS_MS: &[u64] = &[150, 550, 550, 1_000, 1_000, 2_000, 2_000, 2_000, 2_000];
/// At most 20,000 probes a second.
const BATCH: usize = 100;
const BATCH_PAUSE: Duration = Duration::from_millis(5);
/// The lease is acquired shortly before its address is assigned.
const BIND_PAUSE: Duration = Duration::from_millis(2);
const BIND_TRIES: usize = 500;
/// The least time between two lists. Short connections change the list continuously, and each list costs the agent on every host CPU
/// time, at a higher priority than the API server's.
const SHARE_PAUSE: Duration = Duration::from_millis(100);
/// The pause per client, if that is longer in total. This bounds the traffic to 60 kB/s per peer for IPv4.
const SHARE_PAUSE_PER_CLIENT: Duration = Duration::from_micros(100);
/// An unchanged list is repeated for hosts that have restarted.
const SHARE_AGAIN: Duration = Duration::from_secs(3);

/// This host's time as the holder.
#[derive(Debug, Clone)]
struct Tenure {
    host_id: u64,
    /// The balancer's addresses on the VIPs.
    listeners: Vec<SocketAddr>,
    routed: bool,
}

/// The clients of this host and of previous holders.
#[derive(Debug)]
pub(crate) struct Orphans {
    /// These are the clients of Services, whose lists name the ports.
    of_services: bool,
    own: watch::Receiver<ClientSet>,
    shared: Mutex<SharedClients>,
    /// Signals that another host's list was recorded.
    arrived: Notify,
    tenure: watch::Sender<Option<Tenure>>,
    probes: AtomicU64,
}

impl Orphans {
    pub(crate) fn new(balancer: &Balancer) -> Self {
        Self::with_clients(balancer.clients())
    }

    pub(crate) fn of_services(own: watch::Receiver<ClientSet>) -> Self {
        Self {
            of_services: true,
            ..Self::with_clients(own)
        }
    }

    fn with_clients(own: watch::Receiver<ClientSet>) -> Self {
        Self {
            of_services: false,
            own,
            shared: Mutex::default(),
            arrived: Notify::new(),
            tenure: watch::Sender::default(),
            probes: AtomicU64::new(0),
        }
    }

    fn shared(&self) -> MutexGuard<'_, SharedClients> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This host has acquired the VIP.
    pub(crate) fn acquired(&self, host_id: u64, listeners: Vec<SocketAddr>, routed: bool) {
        self.tenure.send_replace(Some(Tenure {
            host_id,
            listeners,
            routed,
        }));
    }

    /// This host has lost the VIP. The gate drops the resets for its remaining clients, so it probes them if it is the next holder.
    pub(crate) fn lost(&self) {
        if let Some(tenure) = self.tenure.send_replace(None) {
            let clients = self
                .own
                .borrow()
                .waiting(monotonic())
                .take(list::CLIENTS_MAX)
                .collect();
            self.shared().replace(tenure.host_id, clients, boottime());
        }
    }

    /// Records another host's clients; false if the list is malformed or too long.
    pub(crate) fn remember(&self, wire: &v1::VipClientList) -> bool {
        let Some(clients) = list::decode(wire) else {
            return false;
        };
        self.shared().replace(wire.host_id, clients, boottime());
        self.arrived.notify_one();
        true
    }

    /// When a holder last shared its clients, and which.
    pub(crate) fn last_holder(&self) -> Option<(Duration, u64)> {
        self.shared().latest()
    }

    /// How many clients are recorded.
    pub(crate) fn recorded(&self) -> usize {
        self.shared().len()
    }

    /// How many probes have been sent.
    pub(crate) fn probes(&self) -> u64 {
        self.probes.load(Ordering::Relaxed)
    }

    /// This host's clients, for as long as it holds the VIP.
    pub(crate) fn lists(&self) -> impl Stream<Item = v1::VipClientList> + use<> {
        let start = (self.tenure.subscribe(), self.own.clone(), None);
        let of_services = self.of_services;
        futures::stream::unfold(start, move |(mut tenure, mut own, pause)| async move {
            if let Some(pause) = pause {
                sleep(pause).await;
                let _unchanged = timeout(SHARE_AGAIN, own.changed()).await;
            }
            let host_id = tenure
                .wait_for(Option::is_some)
                .await
                .ok()?
                .as_ref()?
                .host_id;
            // The balancer waits while the set is borrowed, so it is only copied here.
            let clients: Vec<Flow> = own
                .borrow_and_update()
                .waiting(monotonic())
                .take(list::CLIENTS_MAX)
                .collect();
            let pause =
                SHARE_PAUSE.max(SHARE_PAUSE_PER_CLIENT * u32::try_from(clients.len()).ok()?);
            let list = list::encode(host_id, &clients, of_services);
            Some((list, (tenure, own, Some(pause))))
        })
    }

    /// Probes the recorded clients while this host holds the VIP. The previous holder's last list can arrive after the takeover.
    pub(crate) async fn reset(&self) -> Infallible {
        let mut tenure = self.tenure.subscribe();
        loop {
            let current = tenure.borrow_and_update().clone();
            let work = async {
                let Some(current) = current else {
                    return std::future::pending::<()>().await;
                };
                loop {
                    while self.recorded() == 0 {
                        self.arrived.notified().await;
                    }
                    let rounds_ms = if current.routed {
                        ROUTED_ROUNDS_MS
                    } else {
                        ROUNDS_MS
                    };
                    tokio::select! {
                        () = self.probe_all(&current.listeners, rounds_ms) => {}
                        // The rounds take too long for a late list to wait.
                        () = self.arrived.notified() => {}
                    }
                }
            };
            tokio::select! {
                biased;
                _ = tenure.changed() => {}
                () = work => {}
            }
        }
    }

    async fn probe_all(&self, listeners: &[SocketAddr], rounds_ms: &[u64]) {
        let (mut clients, as_of) = (self.shared().all(), boottime());
        for flow in clients
            .iter_mut()
            .filter(|flow| flow.port == list::API_PORT)
        {
            flow.port = listeners.first().map_or(0, SocketAddr::port);
        }
        let mut probers = Vec::new();
        for listener in listeners {
            if clients
                .iter()
                .any(|flow| flow.client.is_ipv4() == listener.is_ipv4())
            {
                probers.extend(bind(*listener).await);
            }
        }
        for (round, pause_ms) in (0..).zip(rounds_ms) {
            sleep(Duration::from_millis(*pause_ms)).await;
            for batch in clients.chunks(BATCH) {
                for client in batch {
                    // The client may have reconnected from the same port.
                    let served = self.own.borrow().is_open(*client);
                    let sent = !served && probers.iter().any(|prober| prober.send(*client, round));
                    self.probes.fetch_add(sent.into(), Ordering::Relaxed);
                }
                sleep(BATCH_PAUSE).await;
            }
        }
        self.shared().forget_until(as_of);
    }
}

async fn bind(listener: SocketAddr) -> Option<Prober> {
    for _ in 0..BIND_TRIES {
        match Prober::bind(listener) {
            Ok(prober) => return Some(prober),
            Err(rustix::io::Errno::ADDRNOTAVAIL) => sleep(BIND_PAUSE).await,
            Err(error) => {
                tracing::warn!(%error, "cannot reset the previous holder's connections; that needs CAP_NET_RAW");
                return None;
            }
        }
    }
    tracing::warn!(%listener, "cannot reset the previous holder's connections: the VIP was not assigned in time");
    None
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, StreamExt as _};

    use super::*;

    #[tokio::test]
    async fn continuous_changes_are_shared_at_most_ten_times_a_second() {
        let (clients, own) = watch::channel(ClientSet::default());
        let orphans = Orphans::with_clients(own);
        orphans.acquired(2, Vec::new(), false);
        let mut lists = std::pin::pin!(orphans.lists());
        let began = monotonic();
        assert!(lists.next().now_or_never().flatten().is_some());
        for _ in 0..3 {
            clients.send_modify(|_| {});
            assert!(lists.next().await.is_some());
        }
        let took = monotonic().saturating_sub(began);
        assert!(took >= Duration::from_millis(300), "{took:?}");
    }

    /// Without listeners the rounds run, but open no socket.
    #[tokio::test]
    async fn the_holder_does_not_keep_a_list_that_arrives_after_the_takeover() {
        let (_clients, own) = watch::channel(ClientSet::default());
        let orphans = Orphans::with_clients(own);
        orphans.acquired(2, Vec::new(), false);
        let mut reset = std::pin::pin!(orphans.reset());
        assert!(reset.as_mut().now_or_never().is_none());

        let flow = Flow {
            client: ([10, 0, 0, 7], 40_000).into(),
            port: 6443,
        };
        assert!(orphans.remember(&list::encode(1, &[flow], false)));
        assert_eq!(orphans.recorded(), 1);
        let forgotten = async {
            while orphans.recorded() > 0 {
                sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            never = reset => match never {},
            result = timeout(Duration::from_mins(1), forgotten) => result.expect("the list is forgotten"),
        }
    }
}
