//! Decides which API servers may lose their connections on one host's balancer.
//!
//! The balancer sees only that a check has timed out. A reset sends the clients, and their load, to the next server. So each server is
//! spared for as long as its own host sees it make progress.

use khactl_model::automation::Action;
use khactl_model::health::{Avoided, Observation};
use khactl_model::state::{ClusterState, Host, Role};
use std::collections::{BTreeMap, BTreeSet};

use super::demand::{cpu_wait_ms, is_loaded, is_slow};
use super::report::host_text;
use super::{Cause, Health};

/// A probe of a link or a disk that has not returned for this long has failed.
const FAILING_MS: u64 = 1_000;
/// After an interruption, etcd elects a leader, and the API servers recover one after another.
const RECOVERY_MS: u64 = 6_000;
/// The news of an election reaches this host from two members up to this far apart.
const LEADERLESS_MS: u64 = 2_500;
/// A server that works, but passes no readiness check for this long without any load to explain it, is at fault.
const UNREADY_MS: u64 = 15_000;
/// A mark rests on a median, and stays active for up to this long after the slowness has ended. Until a server's mark is older, the
/// server only gets no new connections.
const LASTING_MS: u64 = 5_000;
/// Slowness within this time of other slowness may have the same cause.
const EPISODE_MS: u64 = 120_000;

/// What a balancer is told about the API servers, by host ID.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Treatment {
    pub avoided: BTreeMap<u64, Avoided>,
    pub spared: BTreeSet<u64>,
    /// The host's own clients leave these for its own API server.
    pub crowded: BTreeSet<u64>,
}

/// The inputs of the decision.
#[derive(Debug, Clone, Copy)]
pub struct BackendsCx<'a> {
    pub health: &'a Health,
    pub state: &'a ClusterState,
    /// The balancer's host.
    pub own_id: u64,
    /// The hosts from which its khavip gets no datagrams.
    pub silent: &'a BTreeSet<u64>,
    /// Milliseconds of CLOCK_BOOTTIME.
    pub now_ms: u64,
}

/// The memory of the decision.
#[derive(Debug, Clone, Default)]
pub struct Backends {
    recovering_until_ms: u64,
    leaderless_since_ms: BTreeMap<u64, u64>,
    slow_since_ms: BTreeMap<u64, u64>,
    evicted: BTreeSet<u64>,
    /// The server that was the first to be slow, for as long as it stays slow.
    blamed: Option<u64>,
    /// Until then, no other one is blamed: the slowness would have followed the clients.
    episode_until_ms: u64,
}

impl Backends {
    /// `permit` asks the gate, with the host and the evidence.
    pub fn decide(
        &mut self,
        cx: &BackendsCx<'_>,
        mut permit: impl FnMut(Action, &str, &str) -> bool,
    ) -> Treatment {
        let (health, state) = (cx.health, cx.state);
        self.remember(cx);
        let mut treatment = Treatment {
            avoided: health.avoided(state, cx.own_id),
            ..Treatment::default()
        };
        let evicted = std::mem::take(&mut self.evicted);
        for host in state
            .hosts
            .values()
            .filter(|host| host.role == Role::ControlPlane)
        {
            if let Some(how @ Avoided::Evicted) = treatment.avoided.get_mut(&host.id) {
                let why = host_text(health, state, host.id)
                    .unwrap_or_else(|| format!("{} is behind a bad link", host.name));
                let is_in_doubt = has_slow_server(health, host.id) && self.blamed != Some(host.id);
                let continues = evicted.contains(&host.id) && !health.is_paused;
                if continues || (!is_in_doubt && permit(Action::EvictBackend, &host.name, &why)) {
                    self.evicted.insert(host.id);
                } else {
                    *how = Avoided::Drained;
                }
            }
            if cx.now_ms < self.recovering_until_ms || self.spares(cx, host, &mut permit) {
                treatment.spared.insert(host.id);
            }
            let why = "it is slow, and the local API server is not";
            if self.is_crowded(cx, host) && permit(Action::ReturnLocalClients, &host.name, why) {
                treatment.crowded.insert(host.id);
            }
        }
        treatment
    }

    /// A controller that connected while its own API server was down stays with another. With kubeadm it could not, and that server's
    /// overload would not cost it its Lease.
    fn is_crowded(&self, cx: &BackendsCx<'_>, host: &Host) -> bool {
        let slow = |id| cx.health.observation(id).map(is_slow);
        cx.now_ms >= self.recovering_until_ms
            && slow(host.id) == Some(true)
            && slow(cx.own_id) == Some(false)
    }

    fn remember(&mut self, cx: &BackendsCx<'_>) {
        let (health, now_ms) = (cx.health, cx.now_ms);
        let links = health
            .observation(cx.own_id)
            .into_iter()
            .flat_map(|own| &own.links);
        // Only the members of a managed cluster send datagrams often enough for their silence alone to count.
        let is_managed = health
            .observation(cx.own_id)
            .is_some_and(|own| own.demand.is_some());
        let lost = links.filter(|(id, link)| {
            cx.silent.contains(id) && (is_managed || link.timing.failing_ms >= FAILING_MS / 2)
        });
        if 2 * lost.count() >= cx.state.hosts.len() {
            self.recovering_until_ms = now_ms + RECOVERY_MS;
        }
        let hosts = || health.observations.values().map(|(found, _)| &**found);
        let has_leader = |host: &Observation| host.etcd.is_some_and(|etcd| etcd.has_leader);
        let since_ms = |id| self.leaderless_since_ms.get(&id).copied().unwrap_or(now_ms);
        self.leaderless_since_ms = hosts()
            .filter(|host| !has_leader(host) && hosts().any(has_leader))
            .map(|host| (host.host_id, since_ms(host.host_id)))
            .collect();
        let since_ms = |id| self.slow_since_ms.get(&id).copied().unwrap_or(now_ms);
        self.slow_since_ms = hosts()
            .filter(|host| has_slow_server(health, host.host_id))
            .map(|host| (host.host_id, since_ms(host.host_id)))
            .collect();
        let has_etcd = |host: &Observation| has_leader(host) && now_ms >= self.recovering_until_ms;
        let slow: Vec<u64> = hosts()
            .filter(|host| {
                has_slow_server(health, host.host_id)
                    || (has_etcd(host) && is_unready(health, host))
            })
            .map(|host| host.host_id)
            .collect();
        let has_lasted = |id| {
            let since_ms = self.slow_since_ms.get(&id);
            since_ms.is_none_or(|since_ms| now_ms >= since_ms + LASTING_MS)
        };
        self.blamed = match slow[..] {
            [only] if now_ms >= self.episode_until_ms && has_lasted(only) => Some(only),
            _ => self.blamed.filter(|id| slow.contains(id)),
        };
        if self.blamed.is_some() || (!slow.is_empty() && now_ms < self.episode_until_ms) {
            self.episode_until_ms = now_ms + EPISODE_MS;
        }
    }

    fn spares(
        &self,
        cx: &BackendsCx<'_>,
        host: &Host,
        permit: &mut impl FnMut(Action, &str, &str) -> bool,
    ) -> bool {
        let (health, is_silent) = (cx.health, cx.silent.contains(&host.id));
        // Without a measurement, the balancer decides alone. A pause does not stop the failover from a dead host.
        let Some(found) = health.observation(host.id) else {
            return health.is_paused && !is_silent;
        };
        if found.demand.is_none() || is_silent {
            return health.is_paused;
        }
        // The probes of an agent that lacks CPU time fail by themselves.
        let can_probe = cpu_wait_ms(found) < FAILING_MS;
        let is_idle = can_probe && !is_loaded(&health.observations, found);
        let leaderless = self.leaderless_since_ms.get(&host.id);
        let why = if found.is_stalled() {
            "it uses no CPU time, and reads and writes nothing"
        } else if found.etcd.is_none() && !can_probe {
            return true;
        } else if found.etcd.is_none() || (is_idle && found.up.etcd_ms == 0) {
            "its etcd member does not answer"
        } else if leaderless.is_some_and(|since_ms| cx.now_ms >= since_ms + LEADERLESS_MS) {
            "its etcd member has no leader, while another has one"
        } else if is_idle && found.disk.is_some_and(|disk| disk.failing_ms >= FAILING_MS) {
            "a write to the disk of its etcd member has not returned"
        } else if can_probe && self.blamed == Some(host.id) && is_unready(health, found) {
            "it passes no readiness check, and has no more to do than the others"
        } else {
            return true;
        };
        !permit(Action::ResetStalledBackend, &host.name, why)
    }
}

fn has_slow_server(health: &Health, host_id: u64) -> bool {
    matches!(health.active_cause(host_id), Some(Cause::ApiServer(_)))
}

fn is_unready(health: &Health, host: &Observation) -> bool {
    let is_explained = health.has_host_fault(host.host_id)
        || host.disk.is_some_and(|disk| disk.failing_ms >= FAILING_MS)
        || host.starting
        || host.is_stalled()
        || health.overloaded.contains_key(&host.host_id)
        || is_loaded(&health.observations, host);
    !is_explained && host.api.is_some_and(|api| api.failing_ms >= UNREADY_MS)
}
