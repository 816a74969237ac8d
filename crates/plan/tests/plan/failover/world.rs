//! A cluster with writers, API servers and a controller, in which one host has every role until a fault.

use khactl_model::automation::{Policy, Switch};
use khactl_model::health::Demand;
use khactl_model::state::{ClusterState, EtcdStage};
use khactl_plan::failover::handover;
use khactl_plan::health::{Health, Mark, Overload};
use std::collections::{BTreeMap, BTreeSet};

use super::agent::{AGENTS, AGENTS_HEARTBEAT_MS, Agent, ETCD};
use super::network::{ANY, NEVER, Network};
use super::raft::Group;
use crate::fake::FakeCluster;

pub(super) const TIMEOUT_MS: u64 = 7_000;
const START_MS: u64 = 100_000;
const STEP_MS: u64 = 5;
const DATAGRAM_MS: u64 = 200;
/// Without a majority for this long, khavip stops the controller.
const CONTROLLER_FENCE_MS: u64 = 1_000;
/// Each writer has its own connection to etcd, as a controller with its own resource type has.
const WRITERS_PER_HOST: usize = 2;

/// Durations are milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// The leader loses its power.
    Loss,
    LossWithLateMessages,
    /// The first candidate is cut off from one other survivor for a while.
    LossWithPartition,
    LossWithOlderAgents,
    LossAfterStall,
    /// A survivor's khavip restarts just afterwards.
    LossWithKhavipRestart,
    Interruption(u64),
    CannotSend(u64),
    CannotReceive(u64),
    /// A slow disk or a busy host stops the leader's etcd member.
    Stall(u64),
    /// The leader's etcd member crashes, and is back before any timeout.
    QuickRestart,
    PlannedMove,
    /// The successor has stalled just before the move.
    FailedMove,
    /// The successor stalls so long after the members were asked to hold.
    StallDuringHold(u64),
    /// The khad of this host dies so long after that, and is restarted.
    DeathDuringHold(u64, u64),
    /// The same khad hangs instead.
    HangDuringHold(u64, u64),
    /// The confirmation of the hold arrives so long after the transfer has begun.
    LateConfirmation(u64),
    MoveUnderOverload,
    MoveWithOlderAgent,
    MoveWithMemberDown,
    /// A firewall drops the probes of the leader's kernel, and one heartbeat is late.
    BlockedProbes,
    /// The network fails for all hosts, and returns for the leader last.
    InterruptionOfAll,
    /// A minority loses its links to the leader.
    MinorityCutOff,
}

/// A fault that the tasks add to what the machines measure or do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Control {
    None,
    /// `failover.earlyElection: false`
    Off,
    NoKernelProbe,
    NoSilence,
    NoOtherKernels,
    NoConsent,
    ForgottenConsents,
    /// The mover asks for no hold, and nothing is closed afterwards.
    NoHoldAndNoClosing,
    NoHold,
    /// Only khad resumes the API server.
    NoKernelTimer,
    /// khad's poller does other work for 3 s from the fault on, before it reads etcd's status.
    SlowPoller,
    /// The former leader closes no connection.
    OnlyFollowersClose,
    /// A new term counts only if another member leads.
    OnlyOtherLeadersCount,
    /// The lost writes are dated by when the former leader was last heard.
    DatedByLastContact,
    /// The same, and a new connection to the leader is taken for the closed one.
    ReusedDescriptor,
    /// The former leader dates them by its last sent data, which includes retransmissions.
    DatedByLastSent,
    /// A khavip that never had contact counts as one that has lost it.
    RestartedKhavipCounts,
}

/// Times count from the fault.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// Until the survivors have a working leader, in etcd and among the agents.
    pub(super) leaderless_ms: [u64; 2],
    /// The number of early elections in each group and term.
    pub(super) elections: BTreeMap<(usize, u64), usize>,
    pub(super) longest_write_ms: u64,
    /// The longest time for which a write has still waited after its member applied an entry of a new term.
    pub(super) overdue_ms: u64,
    pub(super) failed_writes: usize,
    pub(super) writers: usize,
    /// How many terms etcd has begun.
    pub(super) new_terms: usize,
    /// How often khad has closed connections to etcd.
    pub(super) closings: usize,
    /// The longest time for which an API server was stopped. Its writers wait that much longer.
    pub(super) longest_hold_ms: u64,
    /// When each host's API server was removed from the endpoints.
    pub(super) withdrawn_ms: BTreeMap<u64, u64>,
    pub(super) lease_cleared_ms: Option<u64>,
}

pub(super) struct Writer {
    pub(super) host: u64,
    /// The ID of the pending write, and when it was sent.
    pub(super) pending: Option<(u64, u64)>,
    next_ms: u64,
}

type Event = Box<dyn FnOnce(&mut World)>;

pub(super) struct World {
    pub(super) state: ClusterState,
    pub(super) health: Health,
    pub(super) fault: Fault,
    pub(super) control: Control,
    pub(super) network: Network,
    pub(super) groups: [Group; 2],
    /// Those of the hosts that have power.
    pub(super) agents: BTreeMap<u64, Agent>,
    pub(super) writers: Vec<Writer>,
    /// The hosts whose API server is stopped: since when, and when the kernel resumes it.
    pub(super) holds: BTreeMap<u64, (u64, u64)>,
    /// The host that has every role at first.
    pub(super) first: u64,
    /// The hosts whose API server has a lease in etcd, and those that the endpoints list.
    pub(super) server_leases: BTreeSet<u64>,
    pub(super) endpoints: BTreeSet<u64>,
    /// The version of the controller's Lease, and when its host last had a majority.
    pub(super) lease_version: u64,
    majority_ms: u64,
    pub(super) is_controller_stopped: bool,
    events: Vec<(u64, Event)>,
    writes: u64,
    pub(super) now_ms: u64,
    pub(super) from_ms: u64,
    /// The writers begin no write after this time.
    until_ms: u64,
    pub(super) outcome: Outcome,
}

impl World {
    pub(super) fn new(cluster: &FakeCluster, seed: u64, fault: Fault, control: Control) -> Self {
        let (state, mut network) = (cluster.state.clone(), Network::new(seed));
        let ids: Vec<u64> = state.hosts.values().map(|host| host.id).collect();
        let first = if state.host_in_turn() == Some(1) {
            2
        } else {
            1
        };
        let voters = state
            .hosts
            .values()
            .filter(|host| host.etcd.stage == EtcdStage::Voter);
        let (voters, agents) = (
            voters.map(|host| host.id).collect(),
            cluster.raft.voters.iter().copied().collect(),
        );
        let policy = Policy {
            off: Vec::from_iter((control == Control::Off).then_some(Switch::EarlyElection)),
            ..Policy::default()
        };
        let agent = |id: &u64| {
            let is_older = fault == Fault::LossWithOlderAgents && network.below(3) == 0;
            (
                *id,
                Agent::new(policy.clone(), is_older, START_MS + network.below(1_000)),
            )
        };
        let writer = |host: &u64| Writer {
            host: *host,
            pending: None,
            next_ms: START_MS + 1_500,
        };
        let mut world = Self {
            agents: ids.iter().map(agent).collect(),
            groups: [
                Group::new(ETCD, (100, 1_000), &ids, voters, first, START_MS),
                Group::new(
                    AGENTS,
                    (AGENTS_HEARTBEAT_MS, 1_500),
                    &ids,
                    agents,
                    first,
                    START_MS,
                ),
            ],
            writers: ids.repeat(WRITERS_PER_HOST).iter().map(writer).collect(),
            server_leases: ids.iter().copied().collect(),
            endpoints: ids.iter().copied().collect(),
            from_ms: START_MS + 2_200 + STEP_MS * network.below(100),
            state,
            health: Health::default(),
            fault,
            control,
            network,
            first,
            lease_version: 1,
            majority_ms: START_MS,
            is_controller_stopped: false,
            holds: BTreeMap::new(),
            events: Vec::new(),
            writes: 0,
            now_ms: START_MS,
            until_ms: 0,
            outcome: Outcome::default(),
        };
        world.plan_fault();
        world
    }

    pub(super) fn after(&mut self, ms: u64, event: impl FnOnce(&mut Self) + 'static) {
        self.events.push((self.now_ms + ms, Box::new(event)));
    }

    fn at(&mut self, at_ms: u64, event: impl FnOnce(&mut Self) + 'static) {
        self.after(at_ms - self.now_ms, event);
    }

    pub(super) fn stall(&mut self, id: u64, from_ms: u64, ms: u64) {
        self.at(from_ms, move |world| {
            world.groups[ETCD].member(id).frozen_until_ms = from_ms + ms;
        });
    }

    fn restart_etcd(&mut self, id: u64, from_ms: u64, ms: u64) {
        self.at(from_ms, move |world| {
            world.groups[ETCD].crash(id);
            world.fail_writes(id, 0);
        });
        self.at(from_ms + ms, move |world| world.groups[ETCD].restart(id));
    }

    fn lose_power(&mut self) {
        let (first, from_ms) = (self.first, self.from_ms);
        self.network.cut(first, ANY, from_ms..NEVER);
        self.at(from_ms, move |world| {
            world.agents.remove(&first);
            world.writers.retain(|writer| writer.host != first);
            for group in &mut world.groups {
                group.member(first).frozen_until_ms = NEVER;
            }
        });
    }

    fn plan_move(&mut self) {
        let from_ms = self.from_ms;
        match self.fault {
            Fault::FailedMove => self.stall(2, from_ms, 1_200),
            Fault::MoveWithMemberDown => self.restart_etcd(3, from_ms - 100, 2_000),
            Fault::MoveWithOlderAgent => self.agents.get_mut(&3).unwrap().is_older = true,
            Fault::MoveUnderOverload => {
                let fault = Overload {
                    check_ms: 1_000,
                    demand: Demand::default(),
                };
                let is_active = true;
                self.health.overloaded.insert(3, Mark { fault, is_active });
            }
            _ => {}
        }
    }

    fn plan_fault(&mut self) {
        let (first, from_ms, short_ms) = (self.first, self.from_ms, 100 + self.network.below(500));
        let mut length_ms = 0;
        match self.fault {
            Fault::Loss | Fault::LossWithOlderAgents => self.lose_power(),
            Fault::LossWithLateMessages => {
                self.lose_power();
                self.network.late_from_ms = from_ms;
            }
            Fault::LossWithPartition => {
                self.lose_power();
                self.network.cut(2, 3, from_ms..from_ms + short_ms);
            }
            Fault::LossAfterStall => {
                self.lose_power();
                self.stall(first, from_ms - 350, 300);
            }
            Fault::LossWithKhavipRestart => {
                self.lose_power();
                self.at(from_ms + 100, |world| {
                    world.agents.get_mut(&3).unwrap().datagrams_ms.clear();
                });
            }
            Fault::Interruption(ms) | Fault::CannotSend(ms) | Fault::CannotReceive(ms) => {
                length_ms = ms;
                if self.fault != Fault::CannotReceive(ms) {
                    self.network.cut_one_way(first, ANY, from_ms..from_ms + ms);
                }
                if self.fault != Fault::CannotSend(ms) {
                    self.network.cut_one_way(ANY, first, from_ms..from_ms + ms);
                }
            }
            Fault::Stall(ms) => {
                length_ms = ms;
                self.stall(first, from_ms, ms);
            }
            Fault::QuickRestart => self.restart_etcd(first, from_ms, 200 + short_ms / 2),
            Fault::PlannedMove
            | Fault::FailedMove
            | Fault::StallDuringHold(_)
            | Fault::DeathDuringHold(..)
            | Fault::HangDuringHold(..)
            | Fault::LateConfirmation(_)
            | Fault::MoveUnderOverload
            | Fault::MoveWithOlderAgent
            | Fault::MoveWithMemberDown => {
                self.plan_move();
                self.at(from_ms, move |world| {
                    world
                        .agents
                        .get_mut(&first)
                        .unwrap()
                        .handover
                        .tell(handover::Input::Requested(2));
                });
            }
            Fault::BlockedProbes => self.stall(first, from_ms, 190),
            Fault::InterruptionOfAll => {
                self.network
                    .cut(ANY, ANY, from_ms..from_ms + 200 + short_ms);
                self.network
                    .cut(first, ANY, from_ms..from_ms + 300 + short_ms);
            }
            Fault::MinorityCutOff => {
                for id in 2..=(self.agents.len() as u64).div_ceil(2) {
                    self.network.cut(first, id, from_ms..from_ms + 3_000);
                }
            }
        }
        // A host whose turn it is restarts its etcd member at about the same time.
        if let Some(id) = self.state.host_in_turn() {
            let at_ms = from_ms - 600 + self.network.below(1_200);
            self.restart_etcd(id, at_ms, 200 + 2 * short_ms);
        }
        self.until_ms = from_ms + length_ms + 4_000;
    }

    fn end_write(&mut self, index: usize, has_failed: bool) {
        let next_ms = self.now_ms + 20 + self.network.below(100);
        let (writer, outcome) = (&mut self.writers[index], &mut self.outcome);
        let Some((_, sent_ms)) = writer.pending.take() else {
            return;
        };
        writer.next_ms = next_ms;
        outcome.failed_writes += usize::from(has_failed);
        outcome.longest_write_ms = outcome.longest_write_ms.max(self.now_ms - sent_ms);
        let (_, changed_ms) = self.groups[ETCD].members[&writer.host].applied_term;
        if sent_ms < changed_ms {
            outcome.overdue_ms = outcome.overdue_ms.max(self.now_ms - changed_ms);
        }
    }

    /// Closes the host's connections to etcd that have carried a request since that time.
    pub(super) fn fail_writes(&mut self, host: u64, since_ms: u64) {
        for index in 0..self.writers.len() {
            let writer = &self.writers[index];
            if writer.host == host
                && writer
                    .pending
                    .is_some_and(|(_, sent_ms)| sent_ms >= since_ms)
            {
                self.end_write(index, true);
            }
        }
    }

    fn run_writers(&mut self) {
        let (now_ms, longest_ms) = (self.now_ms, &mut self.outcome.longest_hold_ms);
        self.holds.retain(|_, (since_ms, until_ms)| {
            *longest_ms = (now_ms - *since_ms).max(*longest_ms);
            now_ms < *until_ms
        });
        for index in 0..self.writers.len() {
            let Writer {
                host,
                pending,
                next_ms,
            } = self.writers[index];
            let member = &self.groups[ETCD].members[&host];
            match pending {
                Some((id, _)) if member.applied.contains(&id) => self.end_write(index, false),
                Some((_, sent_ms)) if self.now_ms >= sent_ms + TIMEOUT_MS => {
                    self.end_write(index, true);
                }
                None if self.holds.contains_key(&host) => {}
                None if (next_ms..self.until_ms).contains(&self.now_ms) && member.pid.is_some() => {
                    self.writes += 1;
                    self.writers[index].pending = Some((self.writes, self.now_ms));
                    self.groups[ETCD].propose(host, self.writes);
                }
                _ => {}
            }
        }
        for member in self.groups[ETCD].members.values_mut() {
            member.applied.clear();
        }
    }

    /// The khavips exchange datagrams, and the controller renews its Lease for as long as its khavip lets it run.
    fn run_khavips(&mut self) {
        let (first, now_ms, members) = (self.first, self.now_ms, &self.state.lease.members);
        for (id, agent) in self
            .agents
            .iter_mut()
            .filter(|(id, _)| members.contains(id))
        {
            let heard = members
                .iter()
                .filter(|peer| self.network.passes(**peer, *id, now_ms));
            agent.datagrams_ms.extend(heard.map(|peer| (*peer, now_ms)));
        }
        let reached = members
            .iter()
            .filter(|peer| self.network.connects(first, **peer, now_ms));
        self.is_controller_stopped |= now_ms > self.majority_ms + CONTROLLER_FENCE_MS;
        if 2 * reached.count() > members.len() {
            self.majority_ms = now_ms;
            let renews =
                !self.is_controller_stopped && self.groups[ETCD].serves(first, &self.network);
            self.lease_version += u64::from(renews);
        }
    }

    pub(super) fn run(mut self) -> Outcome {
        while self.now_ms < self.until_ms
            || self.writers.iter().any(|writer| writer.pending.is_some())
        {
            self.now_ms += STEP_MS;
            let now_ms = self.now_ms;
            let due: Vec<_> = self
                .events
                .extract_if(.., |(at_ms, _)| *at_ms <= now_ms)
                .collect();
            for (_, event) in due {
                event(&mut self);
            }
            for (index, group) in self.groups.iter_mut().enumerate() {
                group.step(&mut self.network, now_ms);
                let mut survivors = group.voters.iter().filter(|id| **id != self.first);
                if now_ms > self.from_ms && !survivors.all(|id| group.serves(*id, &self.network)) {
                    self.outcome.leaderless_ms[index] = now_ms - self.from_ms;
                }
            }
            self.run_writers();
            if now_ms.is_multiple_of(DATAGRAM_MS) {
                self.run_khavips();
            }
            for id in self.agents.keys().copied().collect::<Vec<_>>() {
                self.run_agent(id);
            }
        }
        let terms = self.groups[ETCD].members.values().map(|it| it.term);
        self.outcome.new_terms = usize::try_from(terms.max().unwrap() - 1).unwrap();
        self.outcome.writers = self.writers.len();
        self.outcome
    }
}
