//! Three hosts whose load follows their clients. The assessment, the gate, placement, the balancer's verdicts, supervision and the
//! leader's operations are the real ones, as the first host computes them. Each host has its own gate.

use khactl_balancer::Peer;
use khactl_model::automation::{Kind as _, Policy};
use khactl_model::component::ComponentName::KubeApiserver;
use khactl_model::health::{Avoided, EtcdFact, LinkFact, Observation, Timing, Uptimes};
use khactl_plan::effect::Effect;
use khactl_plan::health::{Assessor, Backends, BackendsCx, Health, MovableRole, Treatment};
use khactl_plan::spec::features::SUPPORTED_LEVEL;
use khactl_plan::{ClusterCx, FitnessHistory, PlacementCx, place};
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use super::server::{Condition, Server};
use crate::fake::FakeCluster;
use crate::handovers::{ETCD, hand_over};
use crate::task::HostGate;

pub(super) const CLIENTS: usize = 12;
pub(super) const END_MS: u64 = 150_000;
const TROUBLE_MS: u64 = 15_000;
const TICK_MS: u64 = 250;
const PLAN_MS: u64 = 2_000;
const STARTUP_MS: u64 = 5_000;
const RECONNECT_MS: u64 = 1_000;
const LEVELING_MS: u64 = 3_000;
const SLOW_DISK_MS: u64 = 200;
const HOSTS: [(u64, &str); 3] = [(1, "cp1"), (2, "cp2"), (3, "cp3")];

#[derive(Debug, Clone, Copy)]
pub(super) enum Trouble {
    /// One client causes the load of so many.
    Greedy(u64),
    /// One such client on each server.
    Herd(u64),
    /// One server is slower by this factor.
    Slower(u64),
    AllSlower(u64),
    /// One host's disk delays every request that depends on it.
    SlowDisk,
    /// One server's process is stopped for so many milliseconds.
    Frozen(u64),
    /// The network passes nothing for so many milliseconds.
    Interruption(u64),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Situation {
    pub(super) trouble: Trouble,
    /// The index of the host on which it begins.
    pub(super) host: usize,
    /// The third host is off.
    pub(super) has_dead_host: bool,
    /// An operator changes the API server's arguments meanwhile.
    pub(super) has_rollout: bool,
    /// Each ordinary client causes the load of so many.
    pub(super) load: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    On,
    Paused,
    /// Only timeouts are measured, as by khactl 0.4.0.
    Blind,
    /// All servers seem to have the same demand.
    EqualDemand,
}

#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) served: usize,
    /// The part of them that came from the clients that cause an overload.
    pub(super) heavy_served: usize,
    pub(super) actions: Vec<(u64, &'static str)>,
    /// Of API servers, for any reason.
    pub(super) starts: usize,
    pub(super) is_overloaded: bool,
    pub(super) has_blamed_link: bool,
}

impl Outcome {
    pub(super) fn count(&self, kind: &str) -> usize {
        self.actions
            .iter()
            .filter(|(_, done)| *done == kind)
            .count()
    }
}

/// It keeps one connection, and sends a request a second after the last answer.
#[derive(Clone, Copy)]
struct Client {
    server: Option<usize>,
    request_ms: u64,
    /// It connected during the latest hang.
    is_displaced: bool,
}

struct World {
    situation: Situation,
    mode: Mode,
    cluster: FakeCluster,
    servers: [Server; 3],
    clients: [Client; CLIENTS],
    /// The balancer's round robin.
    turn: usize,
    /// Until then, it chooses the server with the fewest clients.
    leveling_until_ms: u64,
    overloaded: [bool; 3],
    heard: BTreeMap<u64, Arc<Observation>>,
    assessor: Assessor,
    health: Health,
    backends: Backends,
    treatment: Treatment,
    gates: [HostGate; 3],
    fitness: FitnessHistory,
    holder: u64,
    began_ms: u64,
    now_ms: u64,
    outcome: Outcome,
}

pub(super) fn simulate(situation: Situation, mode: Mode) -> Outcome {
    static FORMED: LazyLock<FakeCluster> = LazyLock::new(|| FakeCluster::of(3));
    let mut cluster = FORMED.clone();
    cluster.pass(600_000);
    cluster.is_paused = mode == Mode::Paused;
    cluster.silent.extend(situation.has_dead_host.then_some(3));
    let now_ms = cluster.now_ms;
    let mut world = World {
        situation,
        mode,
        servers: HOSTS.map(|(_, name)| {
            Server::new(
                cluster.facts[name].processes[&KubeApiserver].started_at_ms,
                now_ms,
            )
        }),
        clients: [Client {
            server: None,
            request_ms: now_ms + RECONNECT_MS,
            is_displaced: false,
        }; CLIENTS],
        turn: 0,
        leveling_until_ms: 0,
        overloaded: [false; 3],
        heard: BTreeMap::new(),
        assessor: Assessor::default(),
        health: Health::default(),
        backends: Backends::default(),
        treatment: Treatment::default(),
        gates: HOSTS.map(|_| {
            HostGate::new(Policy::new(
                &cluster.spec,
                SUPPORTED_LEVEL,
                cluster.is_paused,
            ))
        }),
        fitness: FitnessHistory::default(),
        holder: 1,
        cluster,
        began_ms: now_ms,
        now_ms,
        outcome: Outcome::default(),
    };
    for tick in 1..=END_MS / TICK_MS {
        world.now_ms += TICK_MS;
        for gate in &mut world.gates {
            gate.now_ms = world.now_ms;
        }
        world.run_servers(tick);
        world.assess();
        world.balance();
        world.run_clients();
        if situation.has_rollout && tick * TICK_MS == 2 * TROUBLE_MS {
            let change = world
                .cluster
                .change_of_arguments("max-requests-inflight: '50'");
            world.cluster.propose(change);
        }
        if (tick * TICK_MS).is_multiple_of(PLAN_MS) {
            world.plan();
        }
    }
    world.outcome
}

impl World {
    /// The trouble, once it has begun, and for how long it has lasted.
    fn trouble(&self) -> Option<(Trouble, u64)> {
        Some((
            self.situation.trouble,
            self.now_ms.checked_sub(self.began_ms + TROUBLE_MS)?,
        ))
    }

    fn weight(&self, client: usize) -> u64 {
        match self.trouble() {
            Some((Trouble::Greedy(weight), _)) if client == self.situation.host => weight,
            Some((Trouble::Herd(weight), _)) if client < HOSTS.len() => weight,
            _ => self.situation.load,
        }
    }

    /// Whether a request to the server waits for the slow disk: that of its own host, of etcd's leader, or of a member that the
    /// quorum needs.
    fn needs_slow_disk(&self, server: usize) -> bool {
        let Situation {
            host,
            has_dead_host,
            ..
        } = self.situation;
        server == host || has_dead_host || self.cluster.etcd_leader == HOSTS[host].0
    }

    fn load(&self, server: usize) -> u64 {
        1 + (0..CLIENTS)
            .filter(|client| self.clients[*client].server == Some(server))
            .map(|client| self.weight(client))
            .sum::<u64>()
    }

    fn run_servers(&mut self, tick: u64) {
        for (index, (id, name)) in HOSTS.into_iter().enumerate() {
            let process = self.cluster.facts[name].processes[&KubeApiserver].clone();
            if process.started_at_ms != self.servers[index].started_ms {
                self.servers[index].restart(process.started_at_ms, self.now_ms);
                self.outcome.starts += 1;
            }
            let (load, is_hit) = (self.load(index), index == self.situation.host);
            let is_first_process = process.started_at_ms < self.began_ms;
            let condition = match self.trouble() {
                _ if self.cluster.silent.contains(&id) => Condition::Dead,
                _ if !process.running || self.now_ms < process.started_at_ms + STARTUP_MS => {
                    Condition::Stopped
                }
                Some((Trouble::Frozen(ms), lasted_ms))
                    if is_hit && is_first_process && lasted_ms < ms =>
                {
                    Condition::Frozen
                }
                Some((Trouble::Interruption(ms), lasted_ms)) if lasted_ms < ms => Condition::CutOff,
                Some((Trouble::Slower(factor), _)) if is_hit => {
                    Condition::Serving(10 * load * factor)
                }
                Some((Trouble::AllSlower(factor), _)) => Condition::Serving(10 * load * factor),
                Some((Trouble::SlowDisk, _)) if self.needs_slow_disk(index) => {
                    Condition::Serving(10 * load + SLOW_DISK_MS)
                }
                _ => Condition::Serving(10 * load),
            };
            if condition == Condition::Stopped {
                self.disconnect(|client| client.server == Some(index));
            }
            let server = &mut self.servers[index];
            server.condition = condition;
            if condition != Condition::Frozen {
                let work = if self.mode == Mode::EqualDemand {
                    5
                } else {
                    load.min(100)
                };
                server.activity.cpu_ms += 2 * work;
                server.activity.bytes += 1_000 * work;
            }
            server.probe(self.mode != Mode::Blind, self.now_ms);
            if (tick + id).is_multiple_of(2) {
                server.check(index == 0, self.now_ms);
            }
        }
    }

    /// For how long a link has seemed down to a probe that needs `lag_ms` to recover.
    fn down_ms(&self, to: u64, lag_ms: u64) -> u64 {
        match self.trouble() {
            _ if self.cluster.silent.contains(&to) => self.now_ms,
            Some((Trouble::Interruption(ms), lasted_ms)) if lasted_ms < ms + lag_ms => {
                lasted_ms + 1
            }
            _ => 0,
        }
    }

    fn observe(&mut self, index: usize) -> Observation {
        let (id, now_ms) = (HOSTS[index].0, self.now_ms);
        let link = |to: u64| {
            let (silent_ms, failing_ms) = (self.down_ms(to, 0), self.down_ms(to, 1_250));
            let fact = LinkFact {
                timing: Timing {
                    failing_ms,
                    ..Timing::default()
                },
                small_pass: silent_ms < failing_ms,
                lease_silent_ms: Some(silent_ms),
                ..LinkFact::default()
            };
            (to, fact)
        };
        let links = (1..=3).filter(|to| *to != id).map(link).collect();
        let has_slow_disk =
            index == self.situation.host && matches!(self.trouble(), Some((Trouble::SlowDisk, _)));
        let disk = Timing {
            probes: 5,
            median_us: u32::try_from(if has_slow_disk { SLOW_DISK_MS } else { 1 }).unwrap() * 1_000,
            ..Timing::default()
        };
        let server = &mut self.servers[index];
        let has_leader = server.condition != Condition::CutOff;
        Observation {
            host_id: id,
            made_ms: now_ms,
            up: Uptimes {
                agent_ms: now_ms,
                khavip_ms: now_ms,
                etcd_ms: now_ms,
                ..Uptimes::default()
            },
            links,
            disk: Some(disk),
            api: Some(server.readiness.timing(now_ms)),
            demand: (self.mode != Mode::Blind).then(|| server.meter.read(server.activity, now_ms)),
            starting: now_ms < server.started_ms + 30_000,
            etcd: Some(EtcdFact {
                is_leader: has_leader && id == self.cluster.etcd_leader,
                has_leader,
                term: 1,
            }),
            runs_api: server.condition != Condition::Stopped,
            can_hold_vip: true,
            ..Observation::default()
        }
    }

    fn assess(&mut self) {
        for (index, (id, _)) in HOSTS.into_iter().enumerate() {
            let observation = Arc::new(self.observe(index));
            if index == 0 || self.down_ms(id, 0) == 0 {
                self.heard.insert(id, observation);
            }
        }
        let (state, spec, now_ms) = (&self.cluster.state, &self.cluster.spec, self.now_ms);
        let heard = self
            .heard
            .iter()
            .map(|(id, found)| (*id, (Arc::clone(found), now_ms - found.made_ms)));
        self.health = self.assessor.assess(state, spec, heard.collect(), now_ms);
        self.health.is_paused = self.cluster.is_paused;
        self.outcome.is_overloaded = !self.health.overloaded.is_empty();
        self.outcome.has_blamed_link |= !self.health.links.is_empty();
        let silent = (2..=3).filter(|id| self.down_ms(*id, 0) >= 700).collect();
        let cx = BackendsCx {
            health: &self.health,
            state,
            own_id: 1,
            silent: &silent,
            gate: &self.gates[0],
            now_ms,
        };
        (self.treatment, _) = self.backends.decide(&cx);
        let successor = |role, id: u64| {
            hand_over(
                role,
                id,
                state,
                &self.health,
                &self.gates[usize::try_from(id).unwrap() - 1],
            )
        };
        let (leader, holder) = (
            successor(ETCD, self.cluster.etcd_leader),
            successor(MovableRole::Vip, self.holder),
        );
        self.move_vip(holder);
        if let Some(to) = leader {
            self.outcome
                .actions
                .push((self.now_ms - self.began_ms, "move"));
            self.cluster.etcd_leader = to;
        }
    }

    fn move_vip(&mut self, to: Option<u64>) {
        if let Some(to) = to {
            self.outcome
                .actions
                .push((self.now_ms - self.began_ms, "move"));
            self.holder = to;
            self.disconnect(|_| true);
        }
    }

    /// Returns whether any client was connected.
    fn disconnect(&mut self, which: impl Fn(&Client) -> bool) -> bool {
        let mut any = false;
        let clients = self.clients.iter_mut();
        for client in clients.filter(|client| client.server.is_some() && which(client)) {
            (client.server, client.request_ms) = (None, self.now_ms + RECONNECT_MS);
            any = true;
        }
        any
    }

    fn is_available(&self, index: usize) -> bool {
        let (id, server) = (HOSTS[index].0, &self.servers[index]);
        let drains = self.treatment.avoided.contains_key(&id)
            || self.cluster.state.is_drained(id)
            || server.probing.fact().failing;
        server.health.is_healthy() && !drains
    }

    fn peer(&self, index: usize) -> Peer {
        Peer {
            history: self.servers[index].history,
            is_healthy: self.servers[index].health.is_healthy(),
            is_local: index == 0,
        }
    }

    fn is_displacing(&self) -> bool {
        let now = Duration::from_millis(self.now_ms);
        (self.servers.iter()).any(|server| server.history.displaces_clients(now))
    }

    fn follow_hangs(&mut self) {
        let (was_displacing, now) = (self.is_displacing(), Duration::from_millis(self.now_ms));
        for (index, server) in self.servers.iter_mut().enumerate() {
            let has_clients = (self.clients.iter()).any(|client| client.server == Some(index));
            if has_clients && server.health.is_unhealthy() {
                let is_exempt = self.treatment.exempt.contains(&HOSTS[index].0);
                server.history.note_hang(is_exempt, now);
            }
        }
        if self.is_displacing() && !was_displacing {
            for client in &mut self.clients {
                client.is_displaced = false;
            }
        }
    }

    fn balance(&mut self) {
        self.follow_hangs();
        for (index, (id, _)) in HOSTS.into_iter().enumerate() {
            let (server, others) = (&self.servers[index], [(index + 1) % 3, (index + 2) % 3]);
            let reset = server.history.reset(
                self.treatment.exempt.contains(&id),
                &others.map(|other| self.peer(other)),
                Duration::from_millis(self.now_ms),
            );
            let is_evicted = self.treatment.avoided.get(&id) == Some(&Avoided::Evicted)
                && others.iter().any(|other| self.is_available(*other));
            if (is_evicted || (server.health.is_unhealthy() && reset.is_some()))
                && self.disconnect(|client| client.server == Some(index))
            {
                self.outcome
                    .actions
                    .push((self.now_ms - self.began_ms, "reset"));
            }
            let has_recovered = |other: &usize| {
                self.is_available(*other)
                    && self.servers[*other]
                        .history
                        .has_hung_lately(Duration::from_millis(self.now_ms))
            };
            let is_overloaded =
                self.treatment.overloaded.contains(&id) && others.iter().any(has_recovered);
            if !std::mem::replace(&mut self.overloaded[index], is_overloaded)
                && is_overloaded
                && self.disconnect(|client| client.server == Some(index) && client.is_displaced)
            {
                self.leveling_until_ms = self.now_ms + LEVELING_MS;
                self.outcome
                    .actions
                    .push((self.now_ms - self.began_ms, "return"));
            }
        }
    }

    fn run_clients(&mut self) {
        for index in 0..CLIENTS {
            let client = self.clients[index];
            match client.server.map(|server| self.servers[server].condition) {
                Some(Condition::Serving(ms)) if self.now_ms >= client.request_ms + ms => {
                    self.outcome.served += 1;
                    self.outcome.heavy_served +=
                        usize::from(self.weight(index) > self.situation.load);
                    self.clients[index].request_ms = self.now_ms + 1_000;
                }
                None if self.now_ms >= client.request_ms => {
                    let is_leveling = self.now_ms < self.leveling_until_ms;
                    let open = |server| {
                        self.clients
                            .iter()
                            .filter(|other| is_leveling && other.server == Some(server))
                            .count()
                    };
                    let next = (self.turn..self.turn + 3)
                        .map(|server| server % 3)
                        .filter(|server| {
                            matches!(self.servers[*server].condition, Condition::Serving(_))
                        })
                        .min_by_key(|server| (!self.is_available(*server), open(*server)));
                    self.turn = next.map_or(self.turn, |server| server + 1);
                    self.clients[index].server = next;
                    self.clients[index].is_displaced = !is_leveling && self.is_displacing();
                }
                _ => {}
            }
        }
    }

    /// Each host supervises its components, and the leader places the VIP and advances the operations.
    fn plan(&mut self) {
        self.cluster.pass(PLAN_MS);
        let now = Duration::from_millis(self.now_ms);
        let servers = || HOSTS.iter().zip(&self.servers);
        let backends: Vec<_> = servers()
            .map(|((_, name), server)| ((*name).to_owned(), server.health.is_healthy()))
            .collect();
        let busy: Vec<_> = servers()
            .filter(|((id, _), server)| {
                server.health.is_unhealthy()
                    && server
                        .history
                        .is_busy(self.treatment.exempt.contains(id), now)
            })
            .map(|((_, name), _)| (*name).to_owned())
            .collect();
        let mut reports = BTreeMap::new();
        for (index, (id, name)) in HOSTS.into_iter().enumerate() {
            if self.cluster.silent.contains(&id) {
                continue;
            }
            let facts = self.cluster.facts.get_mut(name).unwrap();
            facts
                .probes
                .insert(KubeApiserver, self.servers[index].probing.fact());
            let vip = facts.vip.as_mut().unwrap();
            (vip.holder, vip.holding) = (Some(self.holder), self.holder == id);
            vip.fit = !busy.is_empty() || backends.iter().any(|(_, is_healthy)| *is_healthy);
            (vip.backends, vip.busy) = (backends.clone(), busy.clone());
            let plan = self.cluster.plan(name);
            reports.insert(
                id,
                (self.cluster.report(self.cluster.host(name), &plan), 100),
            );
            for effect in plan.effects {
                if matches!(effect, Effect::StopHung { .. }) {
                    self.outcome
                        .actions
                        .push((self.now_ms - self.began_ms, "kill"));
                }
                self.cluster.carry_out(name, &effect);
            }
        }
        // The agents have no leader during an interruption.
        if self.down_ms(2, 0) > 0 {
            return;
        }
        let (state, spec, health) = (&self.cluster.state, &self.cluster.spec, &self.health);
        self.fitness.observe(state, &reports, self.now_ms);
        let wanted = place(&PlacementCx {
            spec,
            state,
            reports: &reports,
            fitness: &self.fitness,
            health,
            now_ms: self.now_ms,
        });
        let plan = self.cluster.with_reports(&reports, |cx| {
            self.cluster.plan_for(&ClusterCx { health, ..*cx })
        });
        let is_permitted =
            |it: &khactl_plan::Move| it.action.ask(&self.gates[0], "vip", &it.why).is_some();
        self.move_vip(wanted.filter(is_permitted).map(|wanted| wanted.to));
        for effect in plan.effects {
            self.cluster.carry_out("cp1", &effect);
        }
    }
}
