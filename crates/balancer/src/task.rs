//! The work of the balancer: one loop that owns every listener, check and connection. Ends when
//! it is drained.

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

use crate::asking::keep_asking;
use crate::backend::Backend;
use crate::balancer::Shared;
use crate::check::Check;
use crate::config::{BalancerConfig, HealthConfig, Scheme};
use crate::connection::{self, Arrival};
use crate::error::BalancerError;
use crate::listener::{accept_one, listen};
use crate::places::Place;
use crate::tls::client_config;
use crate::worker::Worker;

/// Clients accepted in one go: then those who are served have their turn, and the other workers take some too.
const IN_ONE_GO: usize = 4;

/// A listener that cannot be opened, or cannot accept for want of descriptors, tries again after this.
const RETRY: Duration = Duration::from_secs(1);

/// The work of a [`Balancer`](crate::Balancer); to be run once.
#[derive(Debug)]
pub struct BalancerTask {
    shared: Arc<Shared>,
    /// Each accepts clients and serves those to their end.
    workers: Arc<[Worker]>,
}

/// Everything that runs, each aborted when it goes out of scope.
struct Running {
    listeners: BTreeMap<SocketAddr, JoinSet<()>>,
    /// One could not be opened: it is tried again.
    lacks_listener: bool,
    checks: JoinSet<()>,
    /// Addresses that nobody is served at for a while.
    parted: Vec<IpAddr>,
    /// Each waits until the clients of such addresses are gone.
    farewells: JoinSet<()>,
    /// What the checks were started with, so that they are restarted only for a change.
    checked: Option<(HealthConfig, bool, Vec<SocketAddr>)>,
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

    /// The same, with clients served by these runtimes, each to its end by one of them.
    pub async fn run_with(mut self, workers: Vec<Handle>) {
        self.workers = workers.into_iter().map(Worker::new).collect();
        let mut config = self.shared.config.subscribe();
        let mut stop = self.shared.stop.subscribe();
        let mut parted = self.shared.partings.watch();
        let mut running = Running {
            listeners: BTreeMap::new(),
            lacks_listener: false,
            checks: JoinSet::new(),
            parted: Vec::new(),
            farewells: JoinSet::new(),
            checked: None,
        };
        config.mark_changed();
        // One may have begun before this.
        parted.mark_changed();
        let grace = loop {
            let stopped = *stop.borrow_and_update();
            if let Some(grace) = stopped {
                break grace;
            }
            tokio::select! {
                _ = stop.changed() => {}
                _ = parted.changed() => {
                    self.part(&mut running).await;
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
        // This host's own controllers have no other way: they are served until the end.
        close(&mut running.listeners, |address| {
            !address.ip().is_loopback()
        })
        .await;
        let places = &self.shared.places;
        // Whoever stays longer is cut below.
        let _all_gone = timeout(grace, places.all_free()).await;
        close(&mut running.listeners, |_| true).await;
        self.shared.cut_all();
        // Every one of them watches its listener, so this ends at once.
        places.all_free().await;
    }

    /// Closes what leads to the parted addresses and everybody who came by it.
    async fn part(&self, running: &mut Running) {
        let (addresses, waiting) = self.shared.partings.take();
        running.parted = addresses;
        let Running {
            listeners,
            parted,
            farewells,
            ..
        } = running;
        // The kernel has then refused those whom nobody had accepted yet.
        close(listeners, |listener| parted.contains(&listener.ip())).await;
        let cuts: Vec<_> = parted
            .iter()
            .filter_map(|address| self.shared.cut_clients_of(*address))
            .collect();
        while farewells.try_join_next().is_some() {}
        farewells.spawn(async move {
            for cut in cuts {
                cut.closed().await;
            }
            for gone in waiting {
                gone.tell();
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
            if running.parted.contains(&address.ip()) || running.listeners.contains_key(address) {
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

    /// Every worker accepts at the same socket: whoever is idle is the first.
    fn accept(&self, address: SocketAddr) -> Result<JoinSet<()>, BalancerError> {
        let listener = listen(address)?;
        let mut accepting = JoinSet::new();
        for (place, worker) in self.workers.iter().enumerate() {
            let listener = listener
                .try_clone()
                .map_err(|cause| BalancerError::Listen { address, cause })?;
            let (shared, workers) = (self.shared.clone(), self.workers.clone());
            let accepting_here = accept(shared, address, listener, workers, place);
            accepting.spawn_on(accepting_here, worker.runtime());
        }
        Ok(accepting)
    }

    async fn reconcile(&self, wanted: &BalancerConfig, running: &mut Running) {
        // Before the listeners: whoever comes is served at once.
        self.reconcile_backends(wanted);
        self.listen(wanted, running);
        Place::recount(&self.shared);
        let addresses = wanted.backends.iter().map(|b| b.address).collect();
        let checked = Some((wanted.health.clone(), wanted.proxy_protocol, addresses));
        if running.checked != checked {
            running.checked = checked;
            // Each has ended when this goes on: none has a word to say about what follows.
            running.checks.shutdown().await;
            self.start_checks(wanted, &mut running.checks);
        }
        self.shared.judge();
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
        for gone in self.shared.replace_backends(wanted, backends) {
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
                // Without checks no backend is healthy, and thus all are tried; none is condemned either, so that no
                // connection ends.
                for backend in self.shared.backends() {
                    backend.leave_unchecked(&problem);
                }
                self.shared.set_problem("health check", Some(problem));
                return;
            }
        };
        for backend in self.shared.backends() {
            let check = Check::new(backend.clone(), wanted, tls.clone());
            checks.spawn(keep_asking(
                self.shared.clone(),
                backend,
                check,
                health.clone(),
            ));
        }
    }
}

/// Each has ended when this returns: who was accepted by then is among those who are still served, but for one that waited
/// for a place.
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
    // Tokio's own listener would make the client one of this runtime.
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
        if number.is_multiple_of(IN_ONE_GO) {
            yield_now().await;
        }
        match listener.async_io(Interest::READABLE, accept_one).await {
            Ok((stream, peer)) => {
                let arrival = Arrival {
                    stream,
                    address: peer,
                    listener: address,
                    cut: cuts.subscribe(),
                };
                let place = Place::take(&shared, address.ip()).await;
                let worker = workers[here].or_lighter(&workers);
                let client = connection::serve(shared.clone(), arrival, place, worker.one_more());
                // It outlives its listener; its place tells when it has ended.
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
