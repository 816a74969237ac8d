//! Where the VIP, the leaderships and the balancers' connections belong, given the assessment.
//!
//! A role moves only to a host that stands strictly better. The holder is ranked by its active faults, and a candidate also by those
//! that have just ended. So a role never moves back and forth, and stays where an operator has put it once a fault is over.

mod succession;

use khactl_model::command::OperationKind;
use khactl_model::health::Avoided;
use khactl_model::spec::ValidSpec;
use khactl_model::state::{ClusterState, EtcdStage, Host, Role};
use std::collections::{BTreeMap, BTreeSet};

use super::Health;
use super::fault::{Cause, ClientFault, Traffic};
use super::findings::hears_lease;
use super::marks::Mark;
use super::report::{host_text, link_text};
use crate::spec::vip_preference::preference;

pub use succession::{MovableRole, Need, Succession, successor};

/// A successor must have been heard from this recently, because a host that has just died has no fault on record.
const SUCCESSOR_AGE_MS: u64 = 2_000;
/// etcd's default election timeout.
const VOTE_MS: u64 = 1_000;
const WAY_OUT: &str =
    "to accept slow or failed writes meanwhile, set spec.failover.impairedHosts to report";

/// A role that its holder should give up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Handover {
    pub to: u64,
    /// The fault, for operators.
    pub why: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Faults {
    Active,
    Marked,
}

impl Faults {
    fn include<T>(self, mark: &Mark<T>) -> bool {
        mark.is_active || self == Self::Marked
    }
}

/// How well a host can lead. Greater is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "they are the criteria of an order"
)]
struct Leading {
    has_quorum: bool,
    /// For etcd: a host that reaches the clients could serve them through it.
    reaches_clients: bool,
    is_sound: bool,
    /// Its quorum needs no impaired host.
    has_sound_quorum: bool,
    /// The hosts that need the leader and reach it.
    reached: usize,
}

/// How well a host can hold the VIP. Greater is better.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Holding {
    reaches_clients: bool,
    reaches_server: bool,
    is_sound: bool,
}

impl Health {
    fn is_sound(&self, host_id: u64, faults: Faults) -> bool {
        let mark = self.hosts.get(&host_id);
        let yields = self.impaired.contains(&host_id) || self.slow.contains(&host_id);
        !(yields && mark.is_some_and(|mark| faults.include(mark)))
    }

    /// Whether the host is marked for a fault that affects its roles. A slow API server affects only the balancers.
    pub fn has_host_fault(&self, host_id: u64) -> bool {
        let mark = self.hosts.get(&host_id);
        mark.is_some_and(|mark| !matches!(mark.fault, Cause::ApiServer(_)))
    }

    fn slows_quorum(&self, host_id: u64) -> bool {
        self.impaired.contains(&host_id) && self.has_host_fault(host_id)
    }

    /// Whether the host is sound enough for a role. A candidate is not while its measurement is in doubt.
    fn stands_well(&self, host_id: u64, faults: Faults) -> bool {
        let has_fault = self.has_host_fault(host_id);
        match faults {
            Faults::Active => !has_fault || self.is_sound(host_id, faults),
            Faults::Marked => !has_fault && !self.pending_hosts.contains(&host_id),
        }
    }

    fn connects(&self, a: u64, b: u64, traffic: Traffic, faults: Faults) -> bool {
        !self
            .link(a, b)
            .is_some_and(|mark| faults.include(mark) && mark.fault.affects(traffic))
    }

    /// Whether the link between two hosts carries that traffic now.
    pub fn carries(&self, a: u64, b: u64, traffic: Traffic) -> bool {
        self.connects(a, b, traffic, Faults::Active)
    }

    /// The host whose member leads etcd.
    pub fn etcd_leader(&self) -> Option<u64> {
        let members = self.observations.iter();
        let members = members.filter_map(|(id, (found, _))| Some((*id, found.etcd?)));
        let (id, newest) =
            members.max_by_key(|(_, etcd)| (etcd.has_leader, etcd.term, etcd.is_leader))?;
        newest.is_leader.then_some(id)
    }

    /// Whether a comparison or an alarm on any host puts this host's etcd data in doubt.
    pub fn is_suspect(&self, host_id: u64) -> bool {
        let mut observations = self.observations.values();
        observations.any(|(found, _)| found.suspect_data.contains(&host_id))
    }

    /// The running voters of etcd, or of the agents, and the size of their quorum.
    fn voters<'s>(&self, state: &'s ClusterState, traffic: Traffic) -> (Vec<&'s Host>, usize) {
        let is_etcd = traffic == Traffic::Etcd;
        let hosts = state.hosts.values();
        let mut voters: Vec<&Host> = hosts
            .filter(|host| !is_etcd || host.etcd.stage == EtcdStage::Voter)
            .collect();
        let quorum = voters.len() / 2 + 1;
        voters.retain(|host| {
            self.observation(host.id)
                .is_some_and(|found| !is_etcd || found.etcd.is_some())
        });
        (voters, quorum)
    }

    fn leading(&self, state: &ClusterState, id: u64, traffic: Traffic, faults: Faults) -> Leading {
        let (mut reached, quorum) = self.voters(state, traffic);
        reached.retain(|other| self.connects(id, other.id, traffic, faults));
        let has_quorum = reached.len() >= quorum;
        reached.retain(|other| !self.slows_quorum(other.id));
        let has_sound_quorum = reached.len() >= quorum;
        reached.retain(|other| traffic == Traffic::Agents || other.role == Role::ControlPlane);
        let serves = |holder: &Host| {
            let holding = self.holding(holder.id, Some(id), faults);
            holder.role == Role::ControlPlane && holding.reaches_clients && holding.reaches_server
        };
        let mut holders = state
            .hosts
            .values()
            .filter(|host| self.observations.contains_key(&host.id));
        Leading {
            has_quorum,
            reaches_clients: traffic == Traffic::Etcd && holders.any(serves),
            has_sound_quorum,
            is_sound: self.stands_well(id, faults),
            reached: reached.len(),
        }
    }

    /// The hosts that have been heard from lately, in the order of their admission; none if khactl only reports.
    fn candidates<'s>(&self, state: &'s ClusterState) -> Vec<&'s Host> {
        self.observations
            .iter()
            .filter(|(_, (_, age_ms))| self.acts && *age_ms <= SUCCESSOR_AGE_MS)
            .filter_map(|(id, _)| state.host_by_id(*id))
            .collect()
    }

    /// The host that should lead etcd, or the agents, instead of `leader`.
    pub fn next_leader(
        &self,
        state: &ClusterState,
        traffic: Traffic,
        leader: u64,
    ) -> Option<Handover> {
        // A restore and a recovery replace the members' data.
        if state.restore_stops_api() || state.running(OperationKind::Recover).is_some() {
            return None;
        }
        let why = if !self.stands_well(leader, Faults::Active) {
            host_text(self, state, leader)?
        } else if self.is_pending {
            return None;
        } else {
            self.bad_link(state, leader, traffic)?
        };
        let (voters, quorum) = self.voters(state, traffic);
        // A blocked etcd port is confirmed later than the leader's fault may be, and etcd drops writes during a transfer that fails.
        let gets_votes = |id: u64| {
            let answers = |voter: &&&Host| {
                let link = self
                    .observation(id)
                    .and_then(|found| found.links.get(&voter.id));
                link.is_none_or(|link| link.etcd.failing_ms < VOTE_MS)
            };
            voters.iter().filter(answers).count() >= quorum
        };
        let mut ready = self.candidates(state);
        ready.retain(|host| {
            voters.iter().any(|voter| voter.id == host.id)
                && (traffic == Traffic::Agents || gets_votes(host.id))
        });
        let facts = Succession::new(state, self, leader, Need::Better, ready);
        let to = successor(MovableRole::Leader(traffic), &facts)?;
        Some(Handover { to: to.id, why })
    }

    fn bad_link(&self, state: &ClusterState, host_id: u64, traffic: Traffic) -> Option<String> {
        let mut others = state.hosts.values();
        let other = others.find(|other| !self.carries(host_id, other.id, traffic))?;
        link_text(self, state, host_id, other.id)
    }

    /// Whether the other voters confirm that they would elect a leader among themselves if `leader` fell silent.
    pub fn elects_without(&self, state: &ClusterState, traffic: Traffic, leader: u64) -> bool {
        let (mut voters, quorum) = self.voters(state, traffic);
        voters.retain(|host| host.id != leader && state.host_in_turn() != Some(host.id));
        // Any of them may win, and a corrupt leader would send its database to the followers.
        if traffic == Traffic::Etcd && voters.iter().any(|host| self.is_suspect(host.id)) {
            return false;
        }
        // A vote must be written to the disk.
        voters.retain(|host| {
            self.observations
                .get(&host.id)
                .is_some_and(|(found, age_ms)| {
                    *age_ms <= SUCCESSOR_AGE_MS
                        && found.disk.is_none_or(|disk| disk.failing_ms < VOTE_MS)
                        && (traffic != Traffic::Etcd || found.up.etcd_ms > 0)
                })
        });
        voters.iter().any(|host| {
            let reached = voters
                .iter()
                .filter(|other| self.carries(host.id, other.id, traffic));
            reached.count() >= quorum
        })
    }

    /// etcd's leader, or the host that is about to be.
    fn future_etcd_leader(&self, state: &ClusterState) -> Option<u64> {
        let leader = self.etcd_leader()?;
        let next = self.next_leader(state, Traffic::Etcd, leader);
        Some(
            next.filter(|_| !self.is_paused)
                .map_or(leader, |next| next.to),
        )
    }

    /// Whether no fault lies on the way from a balancer through an API server to etcd's leader.
    fn is_clear(&self, balancer: u64, server: u64, leader: Option<u64>, faults: Faults) -> bool {
        // The fault of a host's network lies in its links, and some of its traffic may still pass them.
        let is_network = self
            .hosts
            .get(&server)
            .is_some_and(|mark| matches!(mark.fault, Cause::Network(_)));
        (is_network || !self.impaired.contains(&server) || self.is_sound(server, faults))
            && self.connects(balancer, server, Traffic::Api, faults)
            && leader.is_none_or(|leader| self.connects(server, leader, Traffic::Etcd, faults))
    }

    fn reaches_server(&self, balancer: u64, leader: Option<u64>, faults: Faults) -> bool {
        let mut hosts = self.observations.iter();
        hosts.any(|(id, (found, _))| found.runs_api && self.is_clear(balancer, *id, leader, faults))
    }

    /// The hosts whose API servers the balancer on `balancer` avoids. It avoids none unless another one is left.
    pub fn avoided(&self, state: &ClusterState, balancer: u64) -> BTreeMap<u64, Avoided> {
        if !self.acts || (self.impaired.is_empty() && self.links.is_empty()) {
            return BTreeMap::new();
        }
        let leader = self.future_etcd_leader(state);
        let mut avoided = BTreeMap::new();
        for (faults, how) in [
            (Faults::Marked, Avoided::Drained),
            (Faults::Active, Avoided::Evicted),
        ] {
            // A link that is still being confirmed may show that the leader is at fault, and not the server behind it.
            let leader = leader.filter(|_| how == Avoided::Drained || !self.is_pending);
            let hosts = state.hosts.values().map(|host| host.id);
            let (clear, mut faulty): (Vec<u64>, Vec<u64>) =
                hosts.partition(|id| self.is_clear(balancer, *id, leader, faults));
            let runs_api = |id: &&u64| self.observation(**id).is_some_and(|found| found.runs_api);
            let (sound, unsound): (Vec<u64>, Vec<u64>) = clear
                .iter()
                .filter(runs_api)
                .partition(|id| self.is_sound(**id, faults));
            if sound.is_empty() && unsound.is_empty() {
                continue;
            }
            let gains = |id: &u64| {
                let mark = self.hosts.get(id);
                how == Avoided::Drained || mark.is_some_and(|mark| mark.fault.affects_clients())
            };
            faulty.extend(
                unsound
                    .into_iter()
                    .filter(|id| !sound.is_empty() && gains(id)),
            );
            avoided.extend(faulty.into_iter().map(|id| (id, how)));
        }
        avoided
    }

    fn holding(&self, host_id: u64, leader: Option<u64>, faults: Faults) -> Holding {
        Holding {
            reaches_clients: !self
                .clients
                .get(&host_id)
                .is_some_and(|mark| faults.include(mark)),
            reaches_server: self.reaches_server(host_id, leader, faults),
            is_sound: self.stands_well(host_id, faults),
        }
    }

    /// `None` if the host has no gateway to ask.
    pub(super) fn gateway_answers(&self, host_id: u64) -> Option<bool> {
        let gateway = self.observation(host_id)?.gateway.as_ref()?;
        Some(gateway.answering_ms > 0)
    }

    /// The host that should hold the VIP instead of `holder`.
    pub fn next_holder(
        &self,
        state: &ClusterState,
        spec: &ValidSpec,
        holder: u64,
    ) -> Option<Handover> {
        let lost = self.clients.get(&holder).filter(|mark| mark.is_active);
        let why = match (lost, self.stands_well(holder, Faults::Active)) {
            (Some(mark), _) => mark.fault.describe(&state.host_by_id(holder)?.name),
            (None, false) => host_text(self, state, holder)?,
            (None, true) if self.is_pending => return None,
            (None, true) => self
                .bad_link(state, holder, Traffic::Etcd)
                .or_else(|| self.bad_link(state, holder, Traffic::Api))?,
        };
        let needs_gateway = lost.is_some_and(|mark| matches!(mark.fault, ClientFault::Gateway(_)));
        let leader = self.future_etcd_leader(state);
        let mut ready: Vec<&Host> = self
            .candidates(state)
            .into_iter()
            .filter(|host| {
                self.observation(host.id)
                    .is_some_and(|found| found.can_hold_vip)
            })
            // Such a host may have confirmed its fault already, and would hand the VIP straight back.
            .filter(|host| lost.is_some() || !self.pending_hosts.contains(&host.id))
            // So would a host with bad links, which seems to reach etcd's leader while that is unknown.
            .filter(|host| {
                lost.is_some() || leader.is_some() || self.stands_well(host.id, Faults::Marked)
            })
            .filter(|host| match self.gateway_answers(host.id) {
                Some(true) => true,
                // Its gateway may have fallen silent too recently for a mark.
                Some(false) => !needs_gateway && self.gateway_answers(holder) != Some(true),
                None => !needs_gateway,
            })
            .collect();
        ready.sort_by_key(|host| preference(spec, host));
        let facts = Succession::new(state, self, holder, Need::Better, ready);
        let to = successor(MovableRole::Vip, &facts)?;
        Some(Handover { to: to.id, why })
    }

    /// Why a rolling operation must not stop `host_id` now: the quorum would depend on an impaired host or a bad link.
    pub fn blocks_stop(&self, state: &ClusterState, host_id: u64) -> Option<String> {
        if !self.acts || self.slows_quorum(host_id) {
            return None;
        }
        let others: BTreeSet<u64> = self
            .observations
            .keys()
            .copied()
            .filter(|id| *id != host_id)
            .collect();
        let reliable = || others.iter().filter(|id| !self.slows_quorum(**id));
        let connects = |a: u64, b: u64| {
            [Traffic::Etcd, Traffic::Agents]
                .into_iter()
                .all(|traffic| self.connects(a, b, traffic, Faults::Marked))
        };
        let quorum = state.hosts.len() / 2 + 1;
        if reliable().any(|a| reliable().filter(|b| connects(*a, **b)).count() >= quorum) {
            return None;
        }
        let name = |id: &u64| state.host_by_id(*id).map(|host| &host.name);
        if let Some(name) = others
            .iter()
            .filter(|id| self.slows_quorum(**id))
            .find_map(name)
        {
            return Some(format!(
                "the quorum would depend on {name}, which is impaired; {WAY_OUT}"
            ));
        }
        let mut links = self.links.keys();
        let (a, b) =
            links.find(|(a, b)| others.contains(a) && others.contains(b) && !connects(*a, *b))?;
        Some(format!(
            "the quorum would depend on the bad link between {} and {}; {WAY_OUT}",
            name(a)?,
            name(b)?
        ))
    }

    /// A host that `asked` reaches and that reaches more of the others, to run a command in its place.
    pub fn relay(&self, asked: u64) -> Option<u64> {
        let hosts = || self.observations.keys().copied();
        let reached = |id: u64| {
            hosts()
                .filter(|other| self.carries(id, *other, Traffic::Agents))
                .count()
        };
        hosts()
            .filter(|id| self.carries(asked, *id, Traffic::Agents) && reached(*id) > reached(asked))
            .max_by_key(|id| reached(*id))
    }

    /// Whether any member still hears from this host's khad or khavip.
    pub fn is_heard(&self, host_id: u64) -> bool {
        self.observations.iter().any(|(id, (found, _))| {
            *id == host_id || found.links.get(&host_id).is_some_and(hears_lease)
        })
    }
}
