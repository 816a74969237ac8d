//! Chooses the host that takes over a role. Only khavip chooses by itself, because it must work without khad.

use khactl_model::facts::HostReport;
use khactl_model::state::{ClusterState, EtcdStage, Host, Role};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{Faults, Holding, Leading};
use crate::health::{Health, Traffic};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MovableRole {
    Vip,
    /// The leadership of etcd or of the agents.
    Leader(Traffic),
}

/// How a successor must compare with the holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// The holder has a fault, which the move must cure.
    Better,
    /// The move is optional, so the successor must have no reason to hand the role back.
    AsGood,
    /// The holder cannot keep the role.
    Any,
}

/// The facts from which a successor is chosen.
#[derive(Debug)]
pub struct Succession<'a> {
    pub state: &'a ClusterState,
    pub health: &'a Health,
    pub holder: u64,
    pub need: Need,
    /// The hosts that are known to be ready for the role. The first of several equals is chosen.
    pub ready: Vec<&'a Host>,
    /// Only the leader has them.
    pub reports: Option<&'a BTreeMap<u64, (HostReport, u64)>>,
    /// The hosts that the leader's comparison of hashes puts in doubt. If there are any, they replace the other hosts' suspicions,
    /// which include every member under an alarm.
    pub suspects: BTreeSet<u64>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    /// No confirmed fault tells the hosts apart.
    Equal,
    Leading(Leading),
    Holding(Holding),
}

impl<'a> Succession<'a> {
    /// The facts that every member has.
    pub fn new(
        state: &'a ClusterState,
        health: &'a Health,
        holder: u64,
        need: Need,
        ready: Vec<&'a Host>,
    ) -> Self {
        Self {
            state,
            health,
            holder,
            need,
            ready,
            reports: None,
            suspects: BTreeSet::new(),
        }
    }

    fn is_full(&self, id: u64) -> bool {
        let report = self.reports.and_then(|reports| reports.get(&id));
        report.is_some_and(|(report, _)| report.full)
            || self
                .health
                .observation(id)
                .is_some_and(|found| found.is_full)
    }

    fn is_suspect(&self, id: u64) -> bool {
        self.suspects.contains(&id) || (self.suspects.is_empty() && self.health.is_suspect(id))
    }

    fn is_eligible(&self, role: MovableRole, host: &Host) -> bool {
        let is_able = match role {
            MovableRole::Vip => {
                host.role == Role::ControlPlane && self.state.lease.members.contains(&host.id)
            }
            // A corrupt leader would send its database to any follower that falls behind.
            MovableRole::Leader(Traffic::Etcd) => {
                host.etcd.stage == EtcdStage::Voter && !self.is_suspect(host.id)
            }
            MovableRole::Leader(_) => !self.is_full(host.id),
        };
        is_able && host.id != self.holder && host.removal.is_none()
    }

    fn is_out_of_service(&self, role: MovableRole, id: u64) -> bool {
        match role {
            MovableRole::Vip => self.state.gives_up_roles(id),
            MovableRole::Leader(_) => self.state.is_drained(id),
        }
    }

    fn standing(&self, role: MovableRole, id: u64, faults: Faults) -> Standing {
        let (health, state) = (self.health, self.state);
        let has_marks = !(health.hosts.is_empty() && health.links.is_empty());
        match role {
            MovableRole::Leader(traffic) if has_marks => {
                Standing::Leading(health.leading(state, id, traffic, faults))
            }
            MovableRole::Vip if health.acts && (has_marks || !health.clients.is_empty()) => {
                Standing::Holding(health.holding(id, health.future_etcd_leader(state), faults))
            }
            _ => Standing::Equal,
        }
    }

    fn meets_need(&self, role: MovableRole, id: u64, standing: &Standing) -> bool {
        let in_service = !self.is_out_of_service(role, id);
        match self.need {
            Need::Any => true,
            Need::AsGood => {
                in_service && *standing >= self.standing(role, self.holder, Faults::Marked)
            }
            Need::Better => {
                let keeps_it = match standing {
                    Standing::Leading(leading) => in_service && leading.has_quorum,
                    Standing::Equal | Standing::Holding(_) => true,
                };
                keeps_it && *standing > self.standing(role, self.holder, Faults::Active)
            }
        }
    }
}

/// The best host for the role, if any meets the need.
pub fn successor<'a>(role: MovableRole, facts: &Succession<'a>) -> Option<&'a Host> {
    let ranked = facts.ready.iter().copied().filter_map(|host| {
        let standing = facts.standing(role, host.id, Faults::Marked);
        let qualifies = facts.is_eligible(role, host) && facts.meets_need(role, host.id, &standing);
        let is_far = match role {
            MovableRole::Vip => false,
            MovableRole::Leader(traffic) => !facts.health.carries(facts.holder, host.id, traffic),
        };
        let rank = (
            Reverse(standing),
            facts.is_out_of_service(role, host.id),
            facts.is_full(host.id),
            host.role == Role::Witness,
            is_far,
        );
        qualifies.then_some((rank, host))
    });
    ranked
        .min_by(|(a, _), (b, _)| a.cmp(b))
        .map(|(_, host)| host)
}
