//! Merges the hosts' own events with those of the cluster state.

use std::time::Duration;

use futures::future::join_all;
use khactl_agent_state::member::Member;
use khactl_agent_state::monitoring::Monitoring;
use khactl_model::event::{Event, History};
use khactl_proto::v1;

const PEER_TIMEOUT: Duration = Duration::from_millis(1_500);

fn select(mut events: Vec<Event>, request: &v1::EventsRequest) -> Vec<Event> {
    events.retain(|event| event.is_audit() == request.audit && event.at_ms >= request.since_ms);
    // Two successive leaders may both have recorded a node's event.
    let mut seen = std::collections::BTreeSet::new();
    events.retain(|event| event.action.is_empty() || seen.insert(event.clone()));
    events.sort_by_key(|event| event.at_ms);
    if request.limit > 0 {
        events.drain(..events.len().saturating_sub(request.limit as usize));
    }
    events
}

/// What this host has recorded.
pub fn local(monitoring: &Monitoring, request: &v1::EventsRequest) -> History {
    History {
        events: select(monitoring.events.borrow().clone(), request),
        unreachable: Vec::new(),
    }
}

/// The merged history of all hosts that respond. It needs no quorum.
pub async fn of_cluster(member: &Member, request: &v1::EventsRequest) -> History {
    let state = member.cluster.state();
    let others = state.hosts_except(member.cluster.record.host_id);
    let answers = others.map(|host| async move {
        let answer = tokio::time::timeout(
            PEER_TIMEOUT,
            member.cluster.peer(host.agent_address()).events(*request),
        )
        .await;
        let json = answer
            .ok()
            .and_then(Result::ok)
            .map(|answer| answer.into_inner().json);
        (
            host,
            json.and_then(|json| serde_json::from_str::<History>(&json).ok()),
        )
    });
    let mut history = local(&member.monitoring, request);
    for (host, answer) in join_all(answers).await {
        match answer {
            Some(theirs) => history.events.extend(theirs.events),
            None => history.unreachable.push(host.name.clone()),
        }
    }
    history
        .events
        .extend(khactl_plan::monitoring::events::of_state(&state));
    History {
        events: select(history.events, request),
        ..history
    }
}

pub fn to_json(history: &History) -> String {
    serde_json::to_string(history).expect("it has only text keys")
}
