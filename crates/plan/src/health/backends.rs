//! Decides which API servers may lose their connections on one host's balancer.
//!
//! The balancer sees only that a check has timed out. A reset sends the clients, and their load, to the next server. So each server is
//! exempt for as long as its own host sees it make progress.

use khactl_model::automation::{Gatekeeper, Kind as _, Permit, kind};
use khactl_model::health::{Avoided, Observation};
use khactl_model::state::{ClusterState, Host};
use std::collections::{BTreeMap, BTreeSet};

use super::demand::{cpu_wait_ms, figures, is_busy, is_loaded, is_slow, shares_load};
use super::displaced::Displaced;
use super::report::host_text;
use super::treatment::{Reset, Treatment};
use super::{Cause, Health, Slowness};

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

/// The inputs of the decision.
#[derive(Debug, Clone, Copy)]
pub struct BackendsCx<'a> {
    pub health: &'a Health,
    pub state: &'a ClusterState,
    /// The balancer's host.
    pub own_id: u64,
    /// The hosts from which its khavip gets no datagrams.
    pub silent: &'a BTreeSet<u64>,
    pub gate: &'a dyn Gatekeeper,
    /// Milliseconds of CLOCK_BOOTTIME.
    pub now_ms: u64,
}

/// The memory of the decision.
#[derive(Debug, Clone, Default)]
pub struct Backends {
    recovering_until_ms: u64,
    leaderless_since_ms: BTreeMap<u64, u64>,
    slow_since_ms: BTreeMap<u64, u64>,
    /// An eviction lasts, so it keeps its permit.
    evicted: BTreeMap<u64, Permit<kind::EvictBackend>>,
    /// For each slow server that the others could not relieve: until when it keeps its connections, even if it is avoided again.
    needed_until_ms: BTreeMap<u64, u64>,
    /// Until then, the other servers' figures may still show that they waited for this host as etcd's leader.
    led_until_ms: BTreeMap<u64, u64>,
    /// The server that was the first to be slow, for as long as it stays slow.
    blamed: Option<u64>,
    /// Until then, no other one is blamed: the slowness would have followed the clients.
    episode_until_ms: u64,
    displaced: Displaced,
}

impl Backends {
    /// Also returns the new permits, whose evidence belongs in the events of the balancer's resets.
    pub fn decide(&mut self, cx: &BackendsCx<'_>) -> (Treatment, Vec<Permit>) {
        let (health, state) = (cx.health, cx.state);
        self.remember(cx);
        let avoided = self.worth_avoiding(cx);
        let mut treatment = Treatment::new(avoided.keys().copied());
        let (mut evicted, mut permits) = (std::mem::take(&mut self.evicted), Vec::new());
        for host in state.control_planes() {
            if avoided.get(&host.id) == Some(&Avoided::Evicted) {
                let why = host_text(health, state, host.id)
                    .unwrap_or_else(|| format!("{} is behind a bad link", host.name));
                let is_in_doubt = has_slow_server(health, host.id)
                    && (self.blamed != Some(host.id) || shares_load(&health.observations, host.id));
                let was_needed = self.needed_until_ms.contains_key(&host.id)
                    && added_delay_ms(health, host.id).is_some();
                let permit = match evicted.remove(&host.id) {
                    Some(permit) if !health.is_paused => Some(permit),
                    _ if is_in_doubt || was_needed => None,
                    _ => kind::EvictBackend
                        .ask(cx.gate, &host.name, &why)
                        .inspect(|permit| permits.push(permit.untyped())),
                };
                if let Some(permit) = permit {
                    treatment.evict(host.id, &permit);
                    self.evicted.insert(host.id, permit);
                }
            }
            let reset = self.reset(cx, host);
            treatment.spare_unless(host.id, reset.as_ref());
            if let Some(Reset::Stalled(permit)) = reset {
                permits.push(permit.untyped());
            }
            let why = "it is slow, and the local API server is not";
            if self.is_congested(cx, host)
                && let Some(permit) = kind::ReturnLocalClients.ask(cx.gate, &host.name, why)
            {
                treatment.return_local(host.id, &permit);
                permits.push(permit.untyped());
            }
        }
        self.displaced.decide(cx, &mut treatment, &mut permits);
        (treatment, permits)
    }

    /// The servers that the assessment avoids, without the slow ones whose clients would be no better off on the others.
    fn worth_avoiding(&mut self, cx: &BackendsCx<'_>) -> BTreeMap<u64, Avoided> {
        let (health, now_ms) = (cx.health, cx.now_ms);
        let mut avoided = health.avoided(cx.state, cx.own_id);
        let others: Vec<&Observation> = (health.observations.values())
            .map(|(found, _)| &**found)
            .filter(|found| found.runs_api && !avoided.contains_key(&found.host_id))
            .collect();
        self.needed_until_ms
            .retain(|_, until_ms| now_ms < *until_ms);
        avoided.retain(|id, _| {
            // The others would get slower for all of their clients, so the fault must cost much more than their own load does.
            let is_needed = added_delay_ms(health, *id).is_some_and(|delay_ms| {
                others.iter().all(|other| {
                    health.overloaded.contains_key(&other.host_id)
                        || (is_busy(other) && delay_ms < 2 * check_ms(other))
                })
            });
            if is_needed && !self.led_until_ms.contains_key(id) {
                self.needed_until_ms.insert(*id, now_ms + EPISODE_MS);
            }
            !is_needed
        });
        avoided
    }

    /// A controller that connected while its own API server was down stays with another. With kubeadm it could not, and that server's
    /// overload would not cost it its Lease.
    fn is_congested(&self, cx: &BackendsCx<'_>, host: &Host) -> bool {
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
        self.led_until_ms.retain(|_, until_ms| now_ms < *until_ms);
        let leaders = hosts().filter(|host| host.etcd.is_some_and(|etcd| etcd.is_leader));
        self.led_until_ms
            .extend(leaders.map(|host| (host.host_id, now_ms + RECOVERY_MS)));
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

    /// `None` if the server keeps its connections.
    fn reset(&self, cx: &BackendsCx<'_>, host: &Host) -> Option<Reset> {
        let (health, is_silent) = (cx.health, cx.silent.contains(&host.id));
        if cx.now_ms < self.recovering_until_ms {
            return None;
        }
        // A pause does not stop the failover from a dead host.
        let Some(found) = health.observation(host.id) else {
            return (!health.is_paused || is_silent).then_some(Reset::Unmeasured);
        };
        if found.demand.is_none() || is_silent {
            return (!health.is_paused).then_some(Reset::Unmeasured);
        }
        // The probes of an agent that lacks CPU time fail by themselves.
        let can_probe = cpu_wait_ms(found) < FAILING_MS;
        let is_idle = can_probe
            && !is_loaded(&health.observations, found)
            && !health.overloaded.contains_key(&host.id)
            && !shares_load(&health.observations, host.id);
        // If every write needs its etcd member, a fault of that member affects all API servers alike.
        let is_needed = !health.can_spare(cx.state, &[host.id].into(), &health.missing(cx.state));
        let leaderless = self.leaderless_since_ms.get(&host.id);
        let why = if found.is_stalled() {
            "it uses no CPU time, and reads and writes nothing"
        } else if can_probe && self.blamed == Some(host.id) && is_unready(health, found) {
            "it passes no readiness check, and has no more to do than the others"
        } else if is_needed || (found.etcd.is_none() && !can_probe) {
            return None;
        } else if found.etcd.is_none() || (is_idle && found.up.etcd_ms == 0) {
            "its etcd member does not answer"
        } else if leaderless.is_some_and(|since_ms| cx.now_ms >= since_ms + LEADERLESS_MS) {
            "its etcd member has no leader, while another has one"
        } else if is_idle && found.disk.is_some_and(|disk| disk.failing_ms >= FAILING_MS) {
            "a write to the disk of its etcd member has not returned"
        } else {
            return None;
        };
        let permit = kind::ResetStalledBackend.ask(cx.gate, &host.name, why);
        permit.map(Reset::Stalled)
    }
}

fn check_ms(host: &Observation) -> u64 {
    figures(host).map_or(0, |own| own.check_ms)
}

/// By how much its host's fault delays the requests to an API server. `None` unless that server works and is only slow.
pub(super) fn added_delay_ms(health: &Health, host_id: u64) -> Option<u64> {
    let has_bad_link = (health.links.keys()).any(|(a, b)| [*a, *b].contains(&host_id));
    let found = health
        .observation(host_id)
        .filter(|found| found.runs_api && !found.is_stalled() && !has_bad_link)?;
    let (Cause::Disk(slowness) | Cause::Cpu(slowness) | Cause::ApiServer(slowness)) =
        health.hosts.get(&host_id)?.fault
    else {
        return None;
    };
    let probe_ms = match slowness {
        Slowness::Stuck { .. } => return None,
        Slowness::Slow { median_us, .. } => median_us / 1_000,
        Slowness::Stalls { count, total_ms } => total_ms / count.max(1),
    };
    let servers = health
        .observations
        .values()
        .filter(|(other, _)| other.runs_api);
    let best_ms = servers.map(|(other, _)| check_ms(other)).min()?;
    Some(u64::from(probe_ms).max(check_ms(found).saturating_sub(best_ms)))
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
