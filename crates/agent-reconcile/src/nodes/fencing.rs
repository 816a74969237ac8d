//! On the leader: consents to boots, fences lost nodes, deletes their Pods, and returns them to service. The decisions are in
//! `khactl_plan::nodes::fencing`. Dropping these loops kills a fence command that is running.

mod automatic;
mod evacuate;
mod power_on;
mod restore;
mod survey;
pub mod unfenced;

use std::sync::Arc;
use std::time::Duration;

use khactl_agent_pki::api_client::api;
use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_kube::fencing::Node;
use khactl_kube::{Api, ApiError};
use khactl_model::automation::Action;
use khactl_model::command::Command;
use khactl_model::event::Event;
use khactl_model::spec::{ClusterSpec, ValidSpec};
use khactl_model::state::{FENCING_LEVEL, FenceCommand, FenceStage};
use khactl_model::status::Problem;
use khactl_plan::nodes::fencing::View;

use super::{POLL_INTERVAL, actor};

pub use automatic::{has_failed, verdict};

pub const CONTEXT: &str = "fence a node";
/// Far less than the time after which a booted node asks the API whether it is fenced.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) async fn run(member: &Member) {
    tokio::select! {
        () = Box::pin(consent(member)) => {}
        () = Box::pin(automatic::run(member)) => {}
        () = Box::pin(evacuate::run(member)) => {}
        () = Box::pin(power_on::run(member)) => {}
        () = Box::pin(survey::stuck_pods(member)) => {}
        () = Box::pin(restore::run(member)) => {}
        () = Box::pin(unfenced::run(member)) => {}
    }
}

/// Calls `decide` with what this leader knows now.
pub fn with_view<T>(member: &Member, spec: &ClusterSpec, decide: impl FnOnce(View<'_>) -> T) -> T {
    let (state, facts) = (member.cluster.state(), member.nodes.borrow());
    decide(View {
        spec,
        state: &state,
        facts: &facts,
        now_ms: time::boot_ms(),
    })
}

/// Waits for the next pass of a loop, and returns the spec. It does not return while the cluster has no nodes to fence.
async fn next_pass(member: &Member, current: &mut CurrentSpec) -> Arc<ValidSpec> {
    loop {
        time::tick(POLL_INTERVAL).await;
        let state = member.cluster.state();
        if state.feature_level >= FENCING_LEVEL
            && let Some(spec) = current.active(&state).filter(|spec| spec.nodes.is_some())
        {
            return spec;
        }
    }
}

/// Records boots, shutdowns and first answers. It does not use the Kubernetes API, so nothing but Raft delays a boot.
async fn consent(member: &Member) {
    let mut current = CurrentSpec::default();
    loop {
        let spec = next_pass(member, &mut current).await;
        if let Some(command) = with_view(member, &spec, |view| view.consents()) {
            propose(member, command).await;
        }
        record_shutdowns(member, &spec).await;
        let health = member.health.current();
        if let Some(command) = with_view(member, &spec, |view| view.answers(&health.observations)) {
            propose(member, command).await;
        }
    }
}

/// Returns whether the next leader will know what the reports have announced.
pub async fn record_shutdowns(member: &Member, spec: &ClusterSpec) -> bool {
    match with_view(member, spec, |view| view.shutdowns()) {
        Some(command) => propose(member, command).await,
        None => true,
    }
}

/// Returns whether the entry was applied.
async fn propose(member: &Member, command: impl Into<Command>) -> bool {
    let actor = actor(member);
    let outcome = member.cluster.propose_here(&actor, command.into()).await;
    member
        .task_log
        .note_own("record the fencing state", outcome.as_ref().err());
    if let Err(error) = &outcome {
        tracing::info!(refused = %error, "the fencing state was not changed");
    }
    outcome.is_ok()
}

/// Begins a fence and marks the Node, after which no boot of the node starts a kubelet. Returns the fence's ID.
pub async fn begin(
    member: &Member,
    actor: &str,
    name: &str,
    command: FenceCommand,
) -> Result<u64, AgentError> {
    let (mut begun, mut why) = (None, String::new());
    let work = async {
        let id = member.cluster.propose_here(actor, command.into()).await?;
        begun = Some(id);
        while let Err(error) = mark(member, name, id).await {
            why = format!(": {}", error.summary());
            time::pause(POLL_INTERVAL).await;
        }
        Ok::<u64, AgentError>(id)
    };
    if let Ok(outcome) = tokio::time::timeout(BEGIN_TIMEOUT, Box::pin(work)).await {
        return outcome;
    }
    if let Some(id) = begun {
        cancel(member, name, id).await;
    }
    Err(AgentError::new(
        codes::NODE_FENCE_NOT_NOW,
        CONTEXT,
        format!("the Node cannot be changed through the Kubernetes API{why}"),
        "see `khactl status`, and try again once the API accepts writes",
    ))
}

/// Each fence has its own mark, so this changes the Node, and an earlier removal of a mark that is still on its way fails.
async fn mark(member: &Member, name: &str, id: u64) -> Result<(), ApiError> {
    let api = client(member).await?;
    match Node::find(&api, name).await? {
        Some(node) => node.mark(&api, &id.to_string(), false).await,
        None => Ok(()),
    }
}

async fn client(member: &Member) -> Result<Api, ApiError> {
    let client = api(member).await;
    client.map_err(|error| ApiError::Invalid(error.cause))
}

async fn cancel(member: &Member, name: &str, id: u64) {
    let name = name.to_owned();
    propose(member, FenceCommand::Cancel { name, id }).await;
}

/// Records that the node has been off since the fence with this ID began.
pub async fn confirm(
    member: &Member,
    actor: &str,
    (name, id): (&str, u64),
    cause: &str,
) -> Result<(), AgentError> {
    let is_automatic = member
        .cluster
        .state()
        .nodes
        .fencing
        .fences
        .get(name)
        .is_some_and(|fence| fence.automatic);
    let action = if is_automatic {
        Action::FenceNode
    } else {
        Action::FinishFence
    };
    let command = FenceCommand::Advance {
        name: name.to_owned(),
        id,
        stage: FenceStage::Off,
    };
    member.cluster.propose_here(actor, command.into()).await?;
    tracing::warn!(node = name, "the node is fenced: {cause}");
    let message = format!("{name} is fenced, and its Pods are moved");
    member.monitoring.record(Event {
        actor: actor.to_owned(),
        ..action.event(time::wall_ms(), name, message, cause.to_owned())
    });
    Ok(())
}

fn publish(member: &Member, source: &'static str, problems: Vec<Problem>) {
    let view = &member.workloads.leader;
    view.send_if_modified(|view| {
        let changed = view.problems.get(source) != Some(&problems);
        view.problems.insert(source, problems);
        changed
    });
}
