//! Records this host's own events, and saves them.

use khactl_model::event::{self, Event};
use khactl_plan::monitoring::events::{Components, takeover};
use std::sync::Arc;
use std::time::Duration;

use crate::state::agent::Agent;
use crate::state::monitoring::{EVENTS_FILE, save};
use crate::state::node::Node;
use crate::time;
use crate::vip::client::VipClient;

/// Batches events into one write, and keeps that write out of an etcd leader election.
const SAVE_AFTER: Duration = Duration::from_secs(2);

pub(crate) fn spawn(agent: &Arc<Agent>, node: &Arc<Node>) {
    let (node, stopping) = (Arc::clone(node), agent.tasks.stopping());
    agent.tasks.spawn("record events", async move {
        let mut history = node.monitoring.events.subscribe();
        let started = format!("khad {} started", env!("CARGO_PKG_VERSION"));
        node.monitoring.record(Event {
            cause: format!("the host has been up for {} s", time::boot_ms() / 1_000),
            ..local_event(&node, event::AGENT_STARTED, started)
        });
        let watch = async { tokio::join!(components(&node), vip(&node), leadership(&node)) };
        tokio::pin!(watch, stopping);
        let mut stopped = false;
        while !stopped {
            let due = async {
                let _closed = history.changed().await;
                time::pause(SAVE_AFTER).await;
            };
            stopped = tokio::select! {
                () = due => false,
                _ = &mut watch => true,
                () = &mut stopping => true,
            };
            let events = history.borrow_and_update().clone();
            save(node.config.data(EVENTS_FILE), events).await;
        }
    });
}

fn local_event(node: &Node, kind: &str, message: impl Into<String>) -> Event {
    Event::new(time::wall_ms(), &node.member.host_name, kind, message)
}

async fn components(node: &Node) {
    let (mut view, mut components) = (node.host_view.subscribe(), Components::default());
    while view.changed().await.is_ok() {
        if let Some(report) = &view.borrow_and_update().report {
            let events =
                components.observe(&node.member.host_name, &report.components, time::wall_ms());
            for event in events {
                node.monitoring.record(event);
            }
        }
    }
}

/// khavip keeps its last takeover, so one that happened while khad was down is recorded too.
async fn vip(node: &Node) {
    let (mut view, khavip) = (
        node.vip_view.subscribe(),
        VipClient::new(&node.config.vip_socket()),
    );
    let (mut held, mut recorded_ms) = (false, 0);
    while view.changed().await.is_ok() {
        let fact = view
            .borrow_and_update()
            .fact
            .as_ref()
            .map(|fact| (fact.holding, fact.reason.clone(), fact.acquired_at_ms));
        let Some((holding, cause, acquired_at_ms)) = fact else {
            continue;
        };
        if acquired_at_ms > recorded_ms
            && let Some(last) = khavip.raw_status().await.and_then(|status| status.takeover)
        {
            (held, recorded_ms) = (true, last.at_boottime_ms);
            let age_ms =
                i64::try_from(time::boot_ms().saturating_sub(last.at_boottime_ms)).unwrap_or(0);
            let state = node.state();
            let previous = state
                .host_by_id(last.previous_id)
                .map(|host| host.name.as_str());
            let lease_ms = state.readable_spec().map_or(0, |spec| spec.vip.lease_ms());
            let event = takeover(
                time::wall_ms() - age_ms,
                &node.member.host_name,
                previous,
                last.silent_ms,
                lease_ms,
            );
            // The previous khad may have recorded it, with a time that differs by rounding and clock adjustments.
            let same = |known: &Event| {
                known.kind == event.kind
                    && known.message == event.message
                    && known.at_ms.abs_diff(event.at_ms) < 1_000
            };
            if node.monitoring.events.borrow().iter().any(same) {
                held = holding;
            } else {
                node.monitoring.record(event);
            }
        }
        if held && !holding {
            let message = format!("{} no longer holds the VIP", node.member.host_name);
            node.monitoring.record(Event {
                cause,
                ..local_event(node, event::VIP_RELEASED, message)
            });
        }
        held = holding;
    }
}

async fn leadership(node: &Node) {
    let (mut status, mut leader) = (node.raft.status(), None);
    loop {
        let (now, term) = {
            let status = status.borrow_and_update();
            (status.leader.as_ref().map(|peer| peer.id), status.term)
        };
        if now == Some(node.member.host_id) && now != leader {
            let state = node.state();
            let previous = leader.and_then(|id| state.host_by_id(id));
            let cause = previous.map_or_else(String::new, |host| {
                let lost = node.silent_hosts.borrow().contains(&host.id);
                format!(
                    "{} {}",
                    host.name,
                    if lost {
                        "stopped responding"
                    } else {
                        "led before"
                    }
                )
            });
            let message = format!("{} leads the agents in term {term}", node.member.host_name);
            node.monitoring.record(Event {
                cause,
                ..local_event(node, event::LEADER_ELECTED, message)
            });
        }
        leader = now.or(leader);
        if status.changed().await.is_err() {
            return;
        }
    }
}
