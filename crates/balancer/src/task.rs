//! The balancer's main loop, which owns all listeners, checks and connections. It exits after draining.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{sleep, timeout};

use crate::backend::Backend;
use crate::balancer::Shared;
use crate::check::Check;
use crate::check_loop::run_checks;
use crate::config::{BalancerConfig, HealthConfig, NodeCheck, Scheme};
use crate::connection::{self, Accepted};
use crate::error::BalancerError;
use crate::listener::{accept_one, listen};
use crate::permits::Admission;
use crate::tls::client_config;
use crate::worker::Worker;

/// Yield after this many accepts, so that existing connections progress and other workers accept too.
const ACCEPT_BATCH: usize = 4;

/// The retry interval when a listener cannot be opened or runs out of descriptors.
const RETRY: Duration = Duration::from_secs(1);

/// The work of a [`Balancer`](crate::Balancer); to be run once.
#[derive(Debug)]
pub struct BalancerTask {
    shared: Arc<Shared>,
    /// Each worker accepts clients and serves them until they close.
    workers: Arc<[Worker]>,
}

/// Everything that runs, each aborted when it goes out of scope.
struct Running {
    listeners: BTreeMap<SocketAddr, JoinSet<()>>,
    /// A listener could not be opened and needs a retry.
    lacks_listener: bool,
    checks: JoinSet<()>,
    /// Addresses that are temporarily not served.
    suspended: Vec<IpAddr>,
    /// Tasks that wait for the clients of suspended addresses to close.
    close_waiters: JoinSet<()>,
    /// What the checks were started with, so that they are restarted only for a change.
    checked: Option<(HealthConfig, bool, Option<NodeCheck>, Vec<SocketAddr>)>,
}

impl BalancerTask {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            workers: Arc::default(),
        }
    }

    /// Serves until it is drained, all on the runtime that it is run on.
    pub async fn run(self) {
        let here = Handle::current();
        self.run_with(vec![here]).await;
    }

    /// Like `run`, but serves each client on one of these runtimes.
    pub async fn run_with(mut self, workers: Vec<Handle>) {
        self.workers = workers.into_iter().map(Worker::new).collect();
        let mut config = self.shared.config.subscribe();
        let mut stop = self.shared.stop.subscribe();
        let mut suspended = self.shared.suspensions.watch();
        let mut running = Running {
            listeners: BTreeMap::new(),
            lacks_listener: false,
            checks: JoinSet::new(),
            suspended: Vec::new(),
            close_waiters: JoinSet::new(),
            checked: None,
        };
        config.mark_changed();
        // A suspension may predate the subscription.
        suspended.mark_changed();
        let grace = loop {
            let stopped = *stop.borrow_and_update();
            if let Some(grace) = stopped {
                break grace;
            }
            tokio::select! {
                _ = stop.changed() => {}
                _ = suspended.changed() => {
                    self.apply_suspensions(&mut running).await;
                    let wanted = config.borrow().clone();
                    self.listen(&wanted, &mut running);
                }
                _ = config.changed() => {
                    let wanted = config.borrow_and_update().clone();
                    self.reconcile(&wanted, &mut running).await;
                }
                () = sleep(RETRY), if running.lacks_listener => {
                    let wanted = config.borrow().clone();
                    self.listen(&wanted, &mut running);
                }
            }
        };
        // Keep serving loopback, which is the only route for this host's controllers.
        close(&mut running.listeners, |address| {
            !address.ip().is_loopback()
        })
        .await;
        let permits = &self.shared.permits;
        // Connections that outlast the grace period are reset below.
        let _all_gone = timeout(grace, permits.all_free()).await;
        close(&mut running.listeners, |_| true).await;
        self.shared.cut_all();
        // Every connection watches its listener's reset signal, so this returns promptly.
        permits.all_free().await;
    }

    /// Closes the listeners and clients of the suspended addresses.
    async fn apply_suspensions(&self, running: &mut Running) {
        let (addresses, waiting) = self.shared.suspensions.take();
        running.suspended = addresses;
        let Running {
            listeners,
            suspended,
            close_waiters,
            ..
        } = running;
        // Closing a listener also resets the connections in its accept queue.
        close(listeners, |listener| suspended.contains(&listener.ip())).await;
        let cuts: Vec<_> = suspended
            .iter()
            .filter_map(|address| self.shared.cut_clients_of(*address))
            .collect();
        while close_waiters.try_join_next().is_some() {}
        close_waiters.spawn(async move {
            for cut in cuts {
                cut.closed().await;
            }
            for gone in waiting {
                gone.call();
            }
        });
    }

    /// Opens the listeners that are wanted and closes the others.
    fn listen(&self, wanted: &BalancerConfig, running: &mut Running) {
        let subject = |address: &SocketAddr| format!("listener {address}");
        running.listeners.retain(|address, _| {
            let stays = wanted.listeners.contains(address);
            if !stays {
                self.shared.set_problem(&subject(address), None);
            }
            stays
        });
        running.lacks_listener = false;
        for address in &wanted.listeners {
            if running.suspended.contains(&address.ip()) || running.listeners.contains_key(address)
            {
                continue;
            }
            match self.accept(*address) {
                Ok(accepting) => {
                    running.listeners.insert(*address, accepting);
                    self.shared.set_problem(&subject(address), None);
                }
                Err(error) => {
                    let cause = std::error::Error::source(&error)
                        .map(|cause| format!(": {cause}"))
                        .unwrap_or_default();
                    let problem = format!("{error}{cause}");
                    self.shared.set_problem(&subject(address), Some(problem));
                    running.lacks_listener = true;
                }
            }
        }
    }

    /// All workers accept on the same socket, so an idle one gets the next client.
    fn accept(&self, address: SocketAddr) -> Result<JoinSet<()>, BalancerError> {
        let listener = listen(address)?;
        let mut accepting = JoinSet::new();
        for (index, worker) in self.workers.iter().enumerate() {
            let listener = listener
                .try_clone()
                .map_err(|cause| BalancerError::Listen { address, cause })?;
            let (shared, workers) = (self.shared.clone(), self.workers.clone());
            let accepting_here = accept(shared, address, listener, workers, index);
            accepting.spawn_on(accepting_here, worker.runtime());
        }
        Ok(accepting)
    }

    async fn reconcile(&self, wanted: &BalancerConfig, running: &mut Running) {
        // Backends come before listeners, so that the first client can be served.
        self.reconcile_backends(wanted);
        self.listen(wanted, running);
        Admission::recount(&self.shared);
        let addresses = wanted.backends.iter().map(|b| b.address).collect();
        let checked = Some((
            wanted.health.clone(),
            wanted.proxy_protocol,
            wanted.nodes,
            addresses,
        ));
        if running.checked != checked {
            running.checked = checked;
            // Wait for the old checks to exit, so that none reports a stale result.
            running.checks.shutdown().await;
            self.start_checks(wanted, &mut running.checks);
        }
        self.shared.evaluate_health();
    }

    fn reconcile_backends(&self, wanted: &BalancerConfig) {
        let present = self.shared.backends();
        let mut backends: Vec<Arc<Backend>> = Vec::with_capacity(wanted.backends.len());
        for config in &wanted.backends {
            let stays = present.iter().find(|backend| backend.is(config));
            let backend = stays
                .cloned()
                .unwrap_or_else(|| Arc::new(Backend::new(config.clone(), &wanted.health)));
            backend.configure(config, &wanted.health);
            backends.push(backend);
        }
        let removed = self.shared.replace_backends(wanted, backends);
        // A node leaves the list when its last Pod begins to stop, and that Pod may still finish its requests.
        for gone in removed.iter().filter(|_| wanted.nodes.is_none()) {
            gone.cut();
        }
    }

    fn start_checks(&self, wanted: &BalancerConfig, checks: &mut JoinSet<()>) {
        let health = &wanted.health;
        let tls = match tls_of(health) {
            Ok(tls) => {
                self.shared.set_problem("health check", None);
                tls
            }
            Err(error) => {
                let cause = std::error::Error::source(&error)
                    .map(|cause| format!(": {cause}"))
                    .unwrap_or_default();
                let problem = format!("{error}{cause}");
                // Without checks, no backend is healthy, so all are tried. None is marked unhealthy either, so no connection is reset.
                for backend in self.shared.backends() {
                    backend.leave_unchecked(&problem);
                }
                self.shared.set_problem("health check", Some(problem));
                return;
            }
        };
        for backend in self.shared.backends() {
            let check = Check::new(backend.clone(), wanted, tls.clone());
            checks.spawn(run_checks(
                self.shared.clone(),
                backend,
                check,
                health.clone(),
            ));
        }
    }
}

/// Closes the matching listeners and waits for their tasks. Afterwards, every accepted client holds a permit, or was dropped while
/// waiting for one.
async fn close(
    listeners: &mut BTreeMap<SocketAddr, JoinSet<()>>,
    which: impl Fn(&SocketAddr) -> bool,
) {
    let addresses: Vec<_> = listeners.keys().copied().filter(which).collect();
    for address in addresses {
        if let Some(mut owner) = listeners.remove(&address) {
            owner.shutdown().await;
        }
    }
}

fn tls_of(health: &HealthConfig) -> Result<Option<Arc<ClientConfig>>, BalancerError> {
    if !health.path.starts_with('/') || health.path.parse::<http::Uri>().is_err() {
        return Err(BalancerError::Path {
            path: health.path.clone(),
        });
    }
    match &health.scheme {
        Scheme::Http => Ok(None),
        Scheme::Https { ca_pem } => client_config(ca_pem, health.identity.as_ref()).map(Some),
    }
}

/// Accepts clients on one of the workers until it is aborted.
async fn accept(
    shared: Arc<Shared>,
    address: SocketAddr,
    listener: TcpListener,
    workers: Arc<[Worker]>,
    here: usize,
) {
    // Tokio's listener would register the connection with this runtime, but another worker may serve it.
    #[expect(
        deprecated,
        reason = "std's listener keeps its descriptor, as is asked for"
    )]
    let listener = loop {
        let own = listener.try_clone();
        match own.and_then(|own| AsyncFd::with_interest(own, Interest::READABLE)) {
            Ok(listener) => break listener,
            Err(error) => {
                tracing::error!(%address, %error, "this thread cannot accept connections yet; retrying");
                sleep(RETRY).await;
            }
        }
    };
    let cuts = shared.cuts_of(address);
    for number in 1_usize.. {
        if number.is_multiple_of(ACCEPT_BATCH) {
            yield_now().await;
        }
        match listener.async_io(Interest::READABLE, accept_one).await {
            Ok((stream, peer)) => {
                let accepted = Accepted {
                    stream,
                    address: peer,
                    listener: address,
                    cut: cuts.subscribe(),
                };
                let permit = Admission::take(&shared, address.ip()).await;
                let worker = workers[here].or_lighter(&workers);
                let client =
                    connection::serve(shared.clone(), accepted, permit, worker.track_client());
                // The task outlives its listener. Its permit tracks its completion.
                worker.runtime().spawn(client);
            }
            // A client that gave up while it waited is no reason to pause; a lack of descriptors is.
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                tracing::warn!(%address, %error, "cannot accept a connection");
                sleep(RETRY).await;
            }
        }
    }
}
