//! The problems and events of lost nodes, and the taint of a node whose pod network is down.

use std::collections::BTreeSet;

use khactl_errors::{codes, counted};
use khactl_model::event::{self, Event};
use khactl_model::nodes::{NodeObject, Reach};
use khactl_model::state::NodeRecord;
use khactl_model::status::Problem;

use super::{NodesView, Paths, downtime};
use crate::nodes::lost::{Verdict, acts};

/// In kubectl's notation, which is also its entry in `MANAGED`.
pub const NETWORK_DOWN_TAINT: &str = "khactl.io/pod-network-down:NoSchedule";
/// The annotation that lists the labels and taints that khactl has set.
const MANAGED: &str = "khactl.io/managed";

impl NodesView<'_> {
    /// During a mass loss the measurement is in doubt, so no node counts as lost.
    pub(super) fn is_lost(&self, name: &str) -> bool {
        !self.facts.mass_loss && self.facts.reach(name).is_lost()
    }

    pub(super) fn lost_problem(&self, name: &str, record: &NodeRecord) -> Option<Problem> {
        let consequence = if acts(self.spec, self.state) {
            "khactl withdraws its Pods from the Services that have a ready Pod elsewhere"
        } else {
            "its Pods stay in their Services until Kubernetes notices"
        };
        self.is_lost(name).then(|| {
            let text = format!(
                "it is lost: no member reaches {} by ping or on 10250/tcp; {consequence}",
                record.address
            );
            Problem::new(codes::NODE_STATUS_LOST, text).on(name)
        })
    }

    pub(super) fn mass_loss_problem(&self) -> Option<Problem> {
        self.facts.mass_loss.then(|| {
            let text = mass_loss_text(self.facts.reach.values());
            Problem::new(codes::NODE_STATUS_MASS_LOSS, text)
        })
    }

    /// The events between the verdict in the facts and the next one.
    pub fn reach_events(&self, next: &Verdict) -> Vec<Event> {
        let event =
            |host: &str, kind: &str, text: String| Event::new(self.wall_ms, host, kind, text);
        if next.mass_loss {
            let begins = (!self.facts.mass_loss).then(|| mass_loss_text(next.reach.values()));
            return Vec::from_iter(begins.map(|text| event("", event::NODE_LOST, text)));
        }
        let mut events = Vec::new();
        for (name, reach) in &next.reach {
            let is_new_loss = reach.is_lost() && !self.is_lost(name);
            let has_returned = *reach == Reach::Answers && self.is_lost(name);
            if !(is_new_loss || has_returned)
                || downtime::is_planned(self.state, name, self.wall_ms)
            {
                continue;
            }
            events.push(match self.facts.reach(name) {
                Reach::Unreachable { since_ms, .. } if has_returned => Event {
                    duration_ms: Some(self.boot_ms.saturating_sub(since_ms)),
                    ..event(name, event::NODE_REACHABLE, format!("{name} answers again"))
                },
                _ => event(name, event::NODE_LOST, format!("no member reaches {name}")),
            });
        }
        events
    }

    pub fn has_network_taint(object: &NodeObject) -> bool {
        let managed = object.annotations.get(MANAGED);
        managed.is_some_and(|ids| ids.split(',').any(|id| id == NETWORK_DOWN_TAINT))
    }

    /// The nodes that get [`NETWORK_DOWN_TAINT`]. One that has it keeps it until a path carries a packet again, so that a new leader
    /// or a peer's reboot does not remove it.
    pub fn network_down(&self) -> BTreeSet<String> {
        let paths = Paths::assess(self);
        if paths.most_are_affected || !acts(self.spec, self.state) {
            return BTreeSet::new();
        }
        let has_recovered = |name: &str| {
            let report = self.facts.report(name, self.boot_ms);
            report.is_some_and(|report| report.paths.iter().any(|path| path.carried > 0))
        };
        let mut down: BTreeSet<String> = paths.down.iter().map(|name| (*name).to_owned()).collect();
        for (name, object) in self.facts.objects.iter().flatten() {
            if Self::has_network_taint(object) && !has_recovered(name) {
                down.insert(name.clone());
            }
        }
        if down.len() * 2 >= self.state.nodes.records.len() {
            down.clear();
        }
        down
    }
}

fn mass_loss_text<'a>(nodes: impl ExactSizeIterator<Item = &'a Reach>) -> String {
    let total = counted(nodes.len(), "node", "nodes");
    let missing = nodes.filter(|reach| **reach != Reach::Answers).count();
    format!(
        "no member reaches {missing} of the {total}; khactl suspects the members' network, and takes no action"
    )
}
