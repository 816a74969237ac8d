//! Shows, pauses and resumes the automation. The members are asked directly, so none of it needs a quorum.

use std::time::Duration;

use futures::future::join_all;
use khactl_agent_reconcile::pause::propose;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_agent_status::events;
use khactl_errors::codes;
use khactl_model::automation::{ActionState, HostState, Overview, PAUSE_MAX_MS, Pause};
use khactl_model::event::{self, Event};
use khactl_model::state::{Host, Note};
use khactl_proto::v1;
use serde::{Deserialize, Serialize};

const PEER_TIMEOUT: Duration = Duration::from_secs(2);
const SAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a pause waits for the nodes to confirm it.
const NODES_WAIT_MS: u64 = 3_000;
const RECENT_MS: i64 = 24 * 3_600_000;
const RECENT_MAX: usize = 20;

/// One member's answer to `Peer/SyncAutomation`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Answer {
    pause: Pause,
    host: HostState,
    leading: bool,
    nodes: Vec<HostState>,
}

/// Adopts `sent` if it is newer, and describes this host.
pub(super) async fn sync(member: &Member, sent: &Pause) -> Answer {
    member.adopt_pause(sent);
    let (pause, mut saved) = (
        member.automation.newest(),
        member.automation.saved.subscribe(),
    );
    let written = async {
        saved
            .wait_for(|saved| !pause.is_newer_than(saved))
            .await
            .is_ok()
    };
    let is_saved = tokio::time::timeout(SAVE_TIMEOUT, written)
        .await
        .unwrap_or(false);
    let is_paused = member.paused_until_ms().is_some();
    let state = |has_confirmed: bool| match (is_paused, has_confirmed) {
        (false, _) => HostState::ACTIVE,
        (true, true) => HostState::PAUSED,
        (true, false) => HostState::UNCONFIRMED,
    };
    let held_back = member.automation.gate().held_back(time::boot_ms());
    let nodes = khactl_agent_nodes::automation(member).into_iter();
    Answer {
        pause,
        host: HostState {
            unsaved: !is_saved,
            ..HostState::new(&member.cluster.record.host_name, state(true), held_back)
        },
        leading: member.cluster.raft_view().leading,
        nodes: nodes
            .map(|(name, has_confirmed, held)| HostState::new(&name, state(has_confirmed), held))
            .collect(),
    }
}

async fn ask(member: &Member, host: &Host, pause: &Pause) -> Answer {
    if host.id == member.cluster.record.host_id {
        return sync(member, pause).await;
    }
    let unreachable = || Answer {
        host: HostState::new(&host.name, HostState::UNREACHABLE, Vec::new()),
        ..Answer::default()
    };
    let mut peer = member.cluster.peer(host.agent_address());
    let request = v1::SyncAutomationRequest {
        json: pause.to_json(),
    };
    match tokio::time::timeout(PEER_TIMEOUT, peer.sync_automation(request)).await {
        Ok(Ok(answer)) => {
            serde_json::from_str(&answer.get_ref().json).unwrap_or_else(|_| unreachable())
        }
        _ => unreachable(),
    }
}

/// Sends this host's pause or resume to every member, and adopts a newer one from their answers.
async fn exchange(member: &Member) -> Vec<Answer> {
    let (state, pause) = (member.cluster.state(), member.automation.newest());
    let answers = join_all(state.hosts.values().map(|host| ask(member, host, &pause))).await;
    for answer in &answers {
        member.adopt_pause(&answer.pause);
    }
    answers
}

fn overview(member: &Member, answers: Vec<Answer>) -> Overview {
    let (state, paused_until_ms) = (member.cluster.state(), member.paused_until_ms());
    // Only the leader hears from every node.
    let leader = answers.iter().find(|answer| answer.leading);
    let mut nodes = leader
        .map(|answer| answer.nodes.clone())
        .unwrap_or_default();
    for name in state.nodes.records.keys() {
        if nodes.iter().all(|node| node.name != *name) {
            nodes.push(HostState::new(name, HostState::UNCONFIRMED, Vec::new()));
        }
    }
    Overview {
        paused_until_ms,
        awaits_feature_level: state.is_below_base_level(),
        actor: member.automation.newest().actor,
        replicated: member.is_pause_replicated(),
        actions: ActionState::all(&member.policy()),
        members: answers.into_iter().map(|answer| answer.host).collect(),
        nodes,
        recent: Vec::new(),
    }
}

pub(super) async fn show(member: &Member) -> Overview {
    let request = v1::EventsRequest {
        since_ms: time::wall_ms() - RECENT_MS,
        ..v1::EventsRequest::default()
    };
    let (answers, history) = tokio::join!(exchange(member), events::of_cluster(member, &request));
    let mut recent = history.events;
    recent.retain(|event| !event.action.is_empty());
    recent.drain(..recent.len().saturating_sub(RECENT_MAX));
    Overview {
        recent,
        ..overview(member, answers)
    }
}

pub(super) async fn pause(
    member: &Member,
    actor: &str,
    duration_ms: i64,
) -> Result<Overview, AgentError> {
    if !(1_000..=PAUSE_MAX_MS).contains(&duration_ms) {
        return Err(AgentError::new(
            codes::PAUSE_DURATION_INVALID,
            "pause the automation",
            "a pause must last between 1 second and 24 hours",
            "choose another value for --for; you can repeat the command to extend a pause",
        ));
    }
    let mut answers = announce(member, actor, duration_ms).await;
    let deadline_ms = time::boot_ms() + NODES_WAIT_MS;
    while answers.iter().any(awaits_nodes) && time::boot_ms() < deadline_ms {
        time::pause(Duration::from_millis(250)).await;
        answers = exchange(member).await;
    }
    Ok(overview(member, answers))
}

fn awaits_nodes(answer: &Answer) -> bool {
    answer.leading
        && answer
            .nodes
            .iter()
            .any(|node| node.state == HostState::UNCONFIRMED)
}

pub(super) async fn resume(member: &Member, actor: &str) -> Overview {
    overview(member, announce(member, actor, 0).await)
}

/// Applies a command at once. If a member knows an earlier one with a later time, the command is given again to replace that one.
async fn announce(member: &Member, actor: &str, duration_ms: i64) -> Vec<Answer> {
    let now_ms = time::wall_ms();
    let issue = || {
        let next = member
            .automation
            .newest()
            .followed_by(actor, duration_ms, now_ms);
        member.adopt_pause(&next);
        next
    };
    let issued = issue();
    let message = match issued.until_ms(now_ms) {
        Some(until_ms) => format!(
            "the automation was paused until {}",
            time::utc_text(until_ms)
        ),
        None => "the automation was resumed".to_owned(),
    };
    member.monitoring.record(Event {
        actor: actor.to_owned(),
        ..Event::new(now_ms, "", event::CHANGE, message)
    });
    let spread = || async move { tokio::join!(exchange(member), propose(member, actor)).0 };
    let answers = spread().await;
    if member.automation.newest().is_newer_than(&issued) {
        issue();
        return spread().await;
    }
    answers
}
