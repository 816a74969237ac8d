//! Stores the node's gate, and the events that no leader has acknowledged.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use khactl_model::automation::{ActionGate, HeldBack};
use khactl_model::event::Event;
use khactl_model::nodes::EVENTS_MAX;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use crate::state::Node;

pub(crate) const FILE: &str = "automation.json";

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Stored {
    gate: ActionGate,
    events: Vec<Event>,
}

/// Also puts the stored events into the report.
pub(crate) fn load(node: &Node) -> ActionGate {
    let Stored { gate, events } = node.load(FILE).unwrap_or_else(|error| {
        tracing::warn!(%error, "the record of automatic actions will be replaced");
        Stored::default()
    });
    node.update_report(|report| report.events = events);
    gate
}

/// A full disk must not prevent a repair. The gate in memory still counts, and the next pass saves it again.
pub(crate) async fn save(node: &Node, gate: &ActionGate) {
    let (gate, events) = (gate.clone(), node.report.borrow().events.clone());
    if let Err(error) = node.store(FILE, &Stored { gate, events }).await {
        tracing::debug!(%error, "the record of automatic actions was not saved");
    }
}

/// Sets the event's time, and reports it. The leader fills in the host.
pub(crate) fn record(node: &Node, mut event: Event) {
    tracing::info!(cause = %event.cause, "{}", event.message);
    event.at_ms = wall_ms();
    node.update_report(|report| {
        if report.events.len() >= EVENTS_MAX {
            report.events.remove(0);
        }
        report.events.push(event);
    });
}

pub(crate) async fn record_all(node: Arc<Node>, mut events: mpsc::Receiver<Event>) {
    while let Some(event) = events.recv().await {
        record(&node, event);
    }
}

/// Replaces the held actions of one gate. `is_own` tells them from those of the other gate.
pub(crate) fn report_held_back(node: &Node, held: Vec<HeldBack>, is_own: impl Fn(&str) -> bool) {
    node.update_report(|report| {
        report.held_back.retain(|one| !is_own(&one.action));
        report.held_back.extend(held);
        report.held_back.sort_by(|a, b| a.action.cmp(&b.action));
    });
}

pub(crate) fn confirm_pause(node: &Node) {
    let until_ms = node.membership.borrow().desired.pause_at(wall_ms());
    node.update_report(|report| report.paused_until_ms = until_ms);
}

pub(crate) fn wall_ms() -> i64 {
    let elapsed = khactl_sys::clock::wall().duration_since(UNIX_EPOCH);
    i64::try_from(elapsed.unwrap_or_default().as_millis()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use khactl_model::automation::{Action, Policy};

    use super::*;
    use crate::config::Config;
    use crate::state::Membership;

    #[tokio::test]
    async fn the_gate_the_events_and_the_pause_survive_a_restart() {
        let root = tempfile::tempdir().unwrap();
        let node = Node::new(Config::below(root.path()));
        let (mut gate, mut membership) = (load(&node), Membership::default());
        let permit = gate.permit(&Policy::default(), Action::RebuildContainerd, "", "lost", 1);
        record(&node, permit.unwrap().into_event(0, "", "rebuilt"));
        save(&node, &gate).await;
        membership.desired.paused_until_ms = Some(i64::MAX);
        node.store_membership(membership).await.unwrap();

        let restarted = Node::new(Config::below(root.path()));
        assert_eq!(load(&restarted), gate);
        confirm_pause(&restarted);
        let report = restarted.local_report();
        assert_eq!(report.events[0].cause, "lost");
        assert_eq!(report.paused_until_ms, Some(i64::MAX));
    }
}
