//! Forwards ports at the VIP to the node ports of Kubernetes Services (docs/operating/services.md).
//!
//! Each port has a balancer of its own. They share one thread, and a part of the process's descriptors that the API's balancer then
//! does not use. A failure here never affects this host's fitness for the VIP.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use khactl_balancer::{Balancer, Clients, NODE_CLIENT_DESCRIPTORS, Suspension};
use khactl_proto::v1;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::config::{WantedPort, WantedServices};
use crate::error::VipError;
use crate::lease::ClientResetGuard;
use crate::orphans::Orphans;

/// The limit of all ports together, if the descriptors allow it.
const CONNECTIONS_MAX: u64 = 20_000;
/// The Services get one descriptor in this many.
const DESCRIPTOR_SHARE: u64 = 4;
/// For one port's listeners and checks.
const DESCRIPTORS_PER_PORT: u64 = 128;
/// The time for which a port that is no longer served keeps its connections.
const DRAIN: Duration = Duration::from_secs(2);
/// With this niceness, the thread gets a quarter of a CPU that it shares with the API's balancer.
const NICE: i32 = 5;

pub(crate) struct Services {
    /// The process's open file limit.
    descriptors: u64,
    clients: Clients,
    pub(crate) orphans: Orphans,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    ports: BTreeMap<u16, Port>,
    /// Started with the first port.
    thread: Option<Thread>,
}

struct Port {
    wanted: WantedPort,
    balancer: Balancer,
}

/// Runs the balancers until it is dropped.
struct Thread {
    runtime: Handle,
    balancers: JoinSet<()>,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Services {
    pub(crate) fn new(descriptors: u64) -> Self {
        let clients = Clients::default();
        Self {
            descriptors,
            orphans: Orphans::of_services(clients.subscribe()),
            clients,
            state: Mutex::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Serves the wanted ports at `vips`, and leaves the remaining descriptors to `api`.
    pub(crate) fn configure(
        &self,
        wanted: WantedServices,
        vips: &[IpAddr],
        api: &Balancer,
    ) -> Result<(), VipError> {
        let mut state = self.state();
        let State { ports, thread } = &mut *state;
        let mut next = wanted.ports.unwrap_or_else(|| {
            let current = ports.iter();
            current
                .map(|(number, port)| (*number, port.wanted.clone()))
                .collect()
        });
        next.retain(|number, _| wanted.listed.contains(number));
        ports.retain(|number, port| {
            let stays = next.contains_key(number);
            if !stays {
                tracing::info!(
                    port = number,
                    "the port is no longer forwarded to a Service"
                );
                port.balancer.drain(DRAIN);
            }
            stays
        });
        let (share, connections) = budget(self.descriptors, wanted.listed.len());
        api.set_descriptors(self.descriptors - share);
        for (number, wanted) in next {
            let known = ports.get(&number);
            if known.is_none_or(|port| port.wanted.service != wanted.service) {
                tracing::info!(
                    port = number,
                    service = wanted.service,
                    "forwarding the port to a Service"
                );
            }
            let balancer = match (known, &mut *thread) {
                (Some(port), _) => port.balancer.clone(),
                (None, Some(thread)) => thread.add(&self.clients),
                (None, absent) => absent.insert(Thread::start()?).add(&self.clients),
            };
            let mut config = wanted.balancer.clone();
            config.listeners = vips
                .iter()
                .map(|vip| SocketAddr::new(*vip, number))
                .collect();
            config.limits.connections = connections;
            balancer.apply(config);
            ports.insert(number, Port { wanted, balancer });
        }
        Ok(())
    }

    /// As [`Balancer::suspend`]. `client_reset` is kept until the last client is reset.
    pub(crate) fn suspend(
        &self,
        vips: &[IpAddr],
        client_reset: &Arc<ClientResetGuard>,
    ) -> Vec<Suspension> {
        let suspend = |port: &Port| {
            let client_reset = Arc::clone(client_reset);
            port.balancer
                .suspend(vips.to_vec(), move || drop(client_reset))
        };
        self.state().ports.values().map(suspend).collect()
    }

    /// As [`Balancer::reset_clients_of`].
    pub(crate) fn reset_clients_of(&self, vip: IpAddr) {
        for port in self.state().ports.values() {
            port.balancer.reset_clients_of(vip);
        }
    }

    pub(crate) fn status(&self) -> Vec<v1::VipServiceStatus> {
        let status = |(number, port): (&u16, &Port)| {
            let status = port.balancer.status();
            let healthy = status.backends.iter().filter(|backend| backend.healthy);
            v1::VipServiceStatus {
                port: (*number).into(),
                service: port.wanted.service.clone(),
                connections: status.connections,
                connections_max: status.connections_max,
                healthy: u32::try_from(healthy.count()).unwrap_or(u32::MAX),
                resets: status
                    .backends
                    .into_iter()
                    .filter_map(|node| crate::service::reset(node.last_reset?))
                    .collect(),
                problems: status.problems,
            }
        };
        self.state().ports.iter().map(status).collect()
    }
}

/// The Services' descriptors, and the connection limit of each of the listed ports.
fn budget(descriptors: u64, listed: usize) -> (u64, usize) {
    let listed = listed as u64;
    let needed = CONNECTIONS_MAX * NODE_CLIENT_DESCRIPTORS + listed * DESCRIPTORS_PER_PORT;
    let share = needed.min(descriptors / DESCRIPTOR_SHARE);
    let Some(each) = share.checked_div(listed) else {
        return (0, 0);
    };
    let connections = each.saturating_sub(DESCRIPTORS_PER_PORT) / NODE_CLIENT_DESCRIPTORS;
    (
        share,
        usize::try_from(connections).unwrap_or(usize::MAX).max(1),
    )
}

impl Thread {
    fn start() -> Result<Self, VipError> {
        let failed = |cause| VipError::Runtime {
            action: "starting the thread for Services",
            cause,
        };
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build().map_err(failed)?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel::<()>();
        let body = move || {
            // On Linux, this changes only the calling thread.
            if let Err(error) = rustix::process::nice(NICE) {
                tracing::warn!(%error, "cannot lower the priority of the thread for Services");
            }
            let _dropped = runtime.block_on(stopped);
        };
        let thread = std::thread::Builder::new().name("services".to_owned());
        Ok(Self {
            runtime: handle,
            balancers: JoinSet::new(),
            running: Some((stop, thread.spawn(body).map_err(failed)?)),
        })
    }

    /// Starts a balancer, which runs until it is drained.
    fn add(&mut self, clients: &Clients) -> Balancer {
        while self.balancers.try_join_next().is_some() {}
        let (balancer, task) = Balancer::with_clients(u64::MAX, clients.clone());
        self.balancers.spawn_on(task.run(), &self.runtime);
        balancer
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            // The panic hook has already printed any panic.
            let _panicked = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ports_share_their_limit_and_leave_most_descriptors_to_the_api() {
        assert_eq!(budget(262_144, 0), (0, 0));
        assert_eq!(budget(262_144, 1), (60_128, 20_000));
        assert_eq!(budget(262_144, 2), (60_256, 10_000));
        assert_eq!(budget(20_000, 2), (5_000, 790));
        assert_eq!(budget(1_024, 16), (256, 1));
    }
}
