//! What brings a healthy machine back unaided: the graces before a fence, and the power-on after it.

use std::collections::{BTreeMap, BTreeSet};

use khactl_errors::codes;
use khactl_model::spec::ClusterSpec;
use khactl_model::state::{POWER_LEVEL, PowerCommand};
use khactl_model::status::Problem;

use super::{Remains, View};
use crate::health::{FRESH_MS, Observations};

const NODES_PER_ENTRY: usize = 200;
/// The reason of a refusal that ends by itself.
pub const STARTING: &str =
    "the cluster has just started, and spec.nodes.fencing.startupGrace has not passed";

impl View<'_> {
    fn records_power(&self) -> bool {
        self.state.feature_level >= POWER_LEVEL && self.settings().is_some()
    }

    /// A new leader counts the grace from its election, so no two clocks are compared.
    pub(super) fn has_shutdown_grace(&self, name: &str) -> bool {
        let announced = match self.facts.reports.get(name) {
            Some((report, _)) => report.shutting_down,
            None => self.fencing().power.shutting_down.contains(name),
        };
        let silent_ms = self.facts.silent_ms(name, self.now_ms);
        announced
            && self
                .settings()
                .is_some_and(|settings| silent_ms < settings.shutdown_grace_ms())
    }

    /// Why a node is not fenced that no member has reached since its own start, as after a power cut of the site.
    pub(super) fn excuse_of_unseen(&self, name: &str, since_ms: u64) -> Option<&'static str> {
        if !self.fencing().power.answered.contains(name) {
            return Some("it has never answered the members' probes");
        }
        let may_be_booting = self.now_ms < since_ms + self.settings()?.startup_grace_ms();
        may_be_booting.then_some(STARTING)
    }

    /// Why a node is not fenced soon after all members have started, even if it has answered: a network may come and go while a
    /// site boots. A node that has joined since was no part of that start.
    pub fn excuse_of_cold_start(
        &self,
        name: &str,
        observations: &Observations,
        wall_ms: i64,
    ) -> Option<String> {
        let up_ms = observations
            .values()
            .map(|(seen, age_ms)| seen.up.agent_ms.saturating_add(*age_ms))
            .max()?;
        // A clock that the power cut has set back must not make the node look new.
        let joined_ms = wall_ms.abs_diff(self.state.nodes.records.get(name)?.admitted_at_ms);
        (up_ms < self.settings()?.startup_grace_ms() && joined_ms > up_ms)
            .then(|| STARTING.to_owned())
    }

    /// The entry that records the announced shutdowns, and the starts that have ended them.
    pub fn shutdowns(&self) -> Option<PowerCommand> {
        let recorded = &self.fencing().power.shutting_down;
        let changes = self.facts.reports.iter().filter_map(|(name, (report, _))| {
            let announced = report.shutting_down
                && self.records_power()
                && self.state.nodes.records.contains_key(name);
            (announced != recorded.contains(name)).then(|| (name.clone(), announced))
        });
        let nodes: BTreeMap<_, _> = changes.take(NODES_PER_ENTRY).collect();
        (!nodes.is_empty()).then_some(PowerCommand::ShuttingDown { nodes })
    }

    /// The entry that records which nodes answer probes. A report is no proof of that, because a firewall may drop the probes.
    pub fn answers(&self, observations: &Observations) -> Option<PowerCommand> {
        if !self.records_power() {
            return None;
        }
        let mut names = BTreeSet::new();
        for (name, record) in &self.state.nodes.records {
            // A member lists only the nodes that it does not reach. By the time a node is Ready, the members probe it.
            let is_new = !self.fencing().power.answered.contains(name)
                && self.is_alive(name)
                && self.facts.object(name).is_some_and(|node| node.ready);
            let own_id = self.state.hosts.get(name).map(|host| host.id);
            let mut probes = observations
                .iter()
                .filter(|(id, (_, age_ms))| Some(**id) != own_id && *age_ms <= FRESH_MS)
                .filter_map(|(_, (seen, _))| seen.nodes.as_ref());
            if is_new
                && names.len() < NODES_PER_ENTRY
                && probes.any(|one| one.reaches(record.address))
            {
                names.insert(name.clone());
            }
        }
        (!names.is_empty()).then_some(PowerCommand::Answered { names })
    }

    /// The ID of the node's fence, if only its Pods can keep it from being powered on.
    pub fn awaits_power(&self, name: &str, wall_ms: i64) -> Option<u64> {
        let is_wanted = self.settings()?.power_on_command.is_some() && !self.is_alive(name);
        self.state.power_on_due(name, wall_ms).filter(|_| is_wanted)
    }

    /// The entry that must be applied before the node is powered on.
    pub fn power_on(&self, name: &str, remains: Remains, wall_ms: i64) -> Option<PowerCommand> {
        let (id, name) = (self.awaits_power(name, wall_ms)?, name.to_owned());
        (remains.tainted && remains.pods == 0).then_some(PowerCommand::Attempt { name, id })
    }
}

/// The advisory for a spec that powers nodes off, but not on.
pub fn advisory(spec: &ClusterSpec) -> Option<Problem> {
    let settings = spec.nodes.as_ref()?.fencing.as_ref()?;
    settings.power_on_command.is_none().then(|| {
        let text = "a node that is fenced automatically stays off until an operator powers it on";
        Problem::new(codes::NODE_FENCE_NO_POWER_ON, text)
    })
}
