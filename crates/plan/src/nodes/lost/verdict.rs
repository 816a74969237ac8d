//! The leader's verdict on each node, from the members' observations. It needs no earlier verdict, so a new leader has one at once.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use khactl_model::nodes::{NodeFacts, NodeProbes, Reach};
use khactl_model::spec::ClusterSpec;
use khactl_model::state::ClusterState;

use crate::health::{FRESH_MS, Observations};
use crate::nodes::has_kubelet;

#[derive(Debug, Clone, Copy)]
pub struct Evidence<'a> {
    pub spec: &'a ClusterSpec,
    pub state: &'a ClusterState,
    /// Raft's voters. One that does not probe never counts toward the majority.
    pub voters: &'a BTreeSet<u64>,
    pub observations: &'a Observations,
    /// The node agents' reports, and the previous verdict.
    pub facts: &'a NodeFacts,
    pub now_ms: u64,
}

/// The values of [`NodeFacts::reach`] and [`NodeFacts::mass_loss`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    pub reach: BTreeMap<String, Reach>,
    pub mass_loss: bool,
}

impl Evidence<'_> {
    pub fn verdict(&self) -> Verdict {
        let nodes = &self.state.nodes;
        let mut reach = BTreeMap::new();
        let (mut in_service, mut unreachable, mut any_lost) = (0, 0, false);
        for (name, record) in &nodes.records {
            if !has_kubelet(self.spec, self.state, name) {
                continue;
            }
            let found = self.reach(name, record.address);
            if super::is_in_service(self.state, name) {
                in_service += 1;
                let is_unreachable = matches!(found, Reach::Unreachable { .. });
                unreachable += usize::from(is_unreachable);
                // After a cold start, only the cluster state knows that the node has answered.
                any_lost |= found.is_lost()
                    || (is_unreachable && nodes.fencing.power.answered.contains(name));
            }
            reach.insert(name.clone(), found);
        }
        let truncated = self
            .reports()
            .filter(|(id, probes, _)| probes.truncated && self.voters.contains(id));
        let are_many = unreachable >= 2 && unreachable * 2 >= in_service;
        Verdict {
            reach,
            mass_loss: any_lost && (are_many || self.is_majority(truncated.count())),
        }
    }

    fn is_majority(&self, count: usize) -> bool {
        count * 2 > self.voters.len()
    }

    /// Each member's ID, its results and their age.
    fn reports(&self) -> impl Iterator<Item = (u64, &NodeProbes, u64)> {
        let observations = self.observations.iter();
        observations
            .filter(|(_, (_, age_ms))| *age_ms <= FRESH_MS)
            .filter_map(|(id, (seen, age_ms))| Some((*id, seen.nodes.as_ref()?, *age_ms)))
    }

    fn reach(&self, name: &str, address: IpAddr) -> Reach {
        let own_id = self.state.hosts.get(name).map(|host| host.id);
        let (mut failing, mut answered_before, mut reaches_itself) = (0, false, false);
        let (mut first_ms, mut last_ms) = (u64::MAX, 0);
        for (id, probes, age_ms) in self.reports() {
            // A member's last observation outlives it, and says that it reaches itself.
            if Some(id) == own_id {
                reaches_itself = probes.reaches(address);
            } else if probes.reaches(address) {
                return Reach::Answers;
            } else if let Some(silence) = probes.silent.get(&address) {
                failing += usize::from(self.voters.contains(&id));
                answered_before |= silence.answered_before;
                let silent_ms = age_ms.saturating_add(silence.for_ms);
                let since_ms = self.now_ms.saturating_sub(silent_ms);
                (first_ms, last_ms) = (first_ms.min(since_ms), last_ms.max(since_ms));
            }
        }
        // A node agent that reports while the probes fail is behind a firewall.
        let has_reported = self.facts.report(name, self.now_ms).is_some()
            && (self.facts.reports.get(name)).is_some_and(|(_, at_ms)| *at_ms > first_ms);
        if has_reported || (reaches_itself && !self.is_majority(failing)) {
            return Reach::Answers;
        }
        if !self.is_majority(failing) {
            return Reach::Unknown;
        }
        // A member whose observation has expired may have reached the node until now.
        let since_ms = match self.facts.reach(name) {
            Reach::Unreachable { since_ms, .. } => since_ms.max(last_ms),
            Reach::Unknown | Reach::Answers => self.now_ms,
        };
        Reach::Unreachable {
            since_ms,
            answered_before,
        }
    }
}
