//! Records this host's own events, and saves them.

use std::sync::Arc;
use std::time::Duration;

use khactl_agent_state::agent::Agent;
use khactl_agent_state::member::Member;
use khactl_agent_state::member_record::MemberRecord;
use khactl_agent_state::monitoring::{EVENTS_FILE, save};
use khactl_agent_state::time;
use khactl_agent_vip::client::VipClient;
use khactl_model::automation::Action;
use khactl_model::event::{self, Event};
use khactl_plan::monitoring::events::{Components, takeover};

/// Batches events into one write, and keeps that write out of an etcd leader election.
const SAVE_AFTER: Duration = Duration::from_secs(2);

pub fn spawn(agent: &Arc<Agent>, member: &Arc<Member>) {
    let (member, stopping) = (Arc::clone(member), agent.tasks.stopping());
    agent.tasks.spawn("record events", async move {
        let mut history = member.monitoring.events.subscribe();
        let started = format!("khad {} started", env!("CARGO_PKG_VERSION"));
        member.monitoring.record(Event {
            cause: format!("the host has been up for {} s", time::boot_ms() / 1_000),
            ..local_event(&member.cluster.record, event::AGENT_STARTED, started)
        });
        let watch = async {
            tokio::join!(
                components(&member),
                vip(&member),
                resets(&member),
                controller_fence(&member),
                leadership(&member)
            )
        };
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
            save(member.cluster.config.data(EVENTS_FILE), events).await;
        }
    });
}

fn local_event(record: &MemberRecord, kind: &str, message: impl Into<String>) -> Event {
    Event::new(time::wall_ms(), &record.host_name, kind, message)
}

async fn components(member: &Member) {
    let (mut view, mut components) = (member.views.host.subscribe(), Components::default());
    while view.changed().await.is_ok() {
        if let Some(report) = &view.borrow_and_update().report {
            let events = components.observe(
                &member.cluster.record.host_name,
                &report.components,
                time::wall_ms(),
            );
            for event in events {
                member.monitoring.record(event);
            }
        }
    }
}

/// khavip keeps its last takeover, so one that happened while khad was down is recorded too.
async fn vip(member: &Member) {
    let (mut view, khavip) = (
        member.views.vip.subscribe(),
        VipClient::new(&member.cluster.config.vip_socket()),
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
            let state = member.cluster.state();
            let previous = state
                .host_by_id(last.previous_id)
                .map(|host| host.name.as_str());
            let lease_ms = state.readable_spec().map_or(0, |spec| spec.vip.lease_ms());
            let event = takeover(
                time::wall_ms() - age_ms,
                &member.cluster.record.host_name,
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
            if member.monitoring.events.borrow().iter().any(same) {
                held = holding;
            } else {
                member.monitoring.record(event);
            }
        }
        if held && !holding {
            let message = format!(
                "{} no longer holds the VIP",
                member.cluster.record.host_name
            );
            member.monitoring.record(Event {
                cause,
                ..local_event(&member.cluster.record, event::VIP_RELEASED, message)
            });
        }
        held = holding;
    }
}

/// Records the connections that the balancer has reset since khad started.
async fn resets(member: &Member) {
    let mut view = member.views.vip.subscribe();
    let khavip = VipClient::new(&member.cluster.config.vip_socket());
    let mut recorded_ms = time::monotonic_ms();
    while view.changed().await.is_ok() {
        let last_ms = view
            .borrow()
            .fact
            .as_ref()
            .map_or(0, |fact| fact.reset_at_ms);
        if last_ms <= recorded_ms {
            continue;
        }
        let (known_ms, status) = (recorded_ms, khavip.raw_status().await);
        for backend in status.into_iter().flat_map(|status| status.backends) {
            let Some(reset) = backend
                .last_reset
                .filter(|reset| reset.at_monotonic_ms > known_ms)
            else {
                continue;
            };
            recorded_ms = recorded_ms.max(reset.at_monotonic_ms);
            let action = match reset.kind.as_str() {
                "dead" => Action::ResetDeadBackend,
                "evicted" => Action::EvictBackend,
                "crowded" => Action::ReturnLocalClients,
                "displaced" => Action::ReturnDisplacedClients,
                _ => Action::ResetStalledBackend,
            };
            let verdict = member
                .health
                .measurements()
                .reset_permits
                .remove(&(action, backend.host.clone()))
                .map(|permit| permit.evidence().to_owned());
            let check = (!reset.reason.is_empty())
                .then(|| format!("its health check failed: {}", reset.reason));
            let evidence: Vec<String> = verdict.into_iter().chain(check).collect();
            let own = &member.cluster.record.host_name;
            let connections =
                khactl_errors::counted(reset.connections, "connection", "connections");
            let message = format!(
                "the balancer on {own} reset {connections} to the API server on {}",
                backend.host
            );
            member.monitoring.record(action.event(
                time::wall_ms(),
                own,
                message,
                evidence.join("; "),
            ));
        }
    }
}

/// Records the controllers that khavip has paused or killed since khad started.
async fn controller_fence(member: &Member) {
    let (mut view, host) = (
        member.views.vip.subscribe(),
        &member.cluster.record.host_name,
    );
    let (mut stopped, mut killed_at_ms) = (Vec::new(), time::boot_ms());
    let record = |what: &str| {
        let evidence = format!("no majority of the members answered {host} for 1 s");
        let message = format!("khavip on {host} {what}");
        let event = Action::FenceController.event(time::wall_ms(), host, message, evidence);
        member.monitoring.record(event);
    };
    while view.changed().await.is_ok() {
        let Some(fact) = view.borrow_and_update().fact.clone() else {
            continue;
        };
        for component in fact
            .stopped_components
            .iter()
            .filter(|it| !stopped.contains(*it))
        {
            record(&format!("paused {component}"));
        }
        if fact.fenced_at_ms > killed_at_ms {
            record("killed a controller manager or scheduler that may have been leading");
        }
        (stopped, killed_at_ms) = (fact.stopped_components, fact.fenced_at_ms.max(killed_at_ms));
    }
}

async fn leadership(member: &Member) {
    let (mut status, mut leader) = (member.cluster.raft.status(), None);
    loop {
        let (now, term) = {
            let status = status.borrow_and_update();
            (status.leader.as_ref().map(|peer| peer.id), status.term)
        };
        if now == Some(member.cluster.record.host_id) && now != leader {
            let state = member.cluster.state();
            let previous = leader.and_then(|id| state.host_by_id(id));
            let cause = previous.map_or_else(String::new, |host| {
                let lost = member.views.silent_hosts.borrow().contains(&host.id);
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
            let message = format!(
                "{} leads the agents in term {term}",
                member.cluster.record.host_name
            );
            member.monitoring.record(Event {
                cause,
                ..local_event(&member.cluster.record, event::LEADER_ELECTED, message)
            });
        }
        leader = now.or(leader);
        if status.changed().await.is_err() {
            return;
        }
    }
}
