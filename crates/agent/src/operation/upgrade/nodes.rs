//! The nodes' part of an upgrade: their bundle enters the spec when the control plane's upgrade concludes, and a node rollout follows.

use khactl_model::command::OperationKind::{NodeRollout, Upgrade};
use khactl_model::state::{ClusterState, OperationState, Release, TurnCommand};
use khactl_model::upgrade_plan::{PlannedStep, UpgradePlan};
use khactl_plan::nodes::has_kubelet;
use khactl_plan::operation::retry_node_rollout;
use std::path::Path;
use std::time::Duration;

use super::{CONTEXT, checks};
use crate::bundle;
use crate::error::AgentError;
use crate::operation::follow::Follower;
use crate::operation::progress::Progress;
use crate::operation::{LOG_TIMEOUT, applied, caught_up};
use crate::state::cluster::Cluster;
use crate::state::member::Member;

/// How long the leader may take to begin the rollout. It may still be fetching the bundle.
const BEGIN_TIMEOUT: Duration = Duration::from_mins(1);

fn present(state: &ClusterState) -> Option<String> {
    Some(state.readable_spec()?.nodes.as_ref()?.bundle.clone())
}

/// The requested node bundle, or else one of the new version: the one chosen earlier, the present one, or one beside the new bundle.
async fn choose(
    state: &ClusterState,
    requested: &str,
    to: &Release,
) -> Result<Option<String>, AgentError> {
    let Some(present) = present(state) else {
        return Ok(None);
    };
    if !requested.is_empty() {
        return checks::normalized(requested).map(Some);
    }
    let mut candidates = Vec::new();
    if let Some(parent) = Path::new(&to.bundle).parent()
        && let Ok(mut entries) = tokio::fs::read_dir(parent).await
    {
        while let Ok(Some(entry)) = entries.next_entry().await {
            if !entry.file_name().to_string_lossy().starts_with('.') {
                candidates.push(entry.path().display().to_string());
            }
        }
    }
    candidates.sort_unstable();
    candidates.insert(0, present);
    if let Some(earlier) = &state.nodes.next_bundle {
        candidates.insert(0, earlier.clone());
    }
    for directory in candidates {
        if bundle::nodes::digest(&directory)
            .await
            .is_some_and(|(_, manifest)| manifest.kubernetes == to.kubernetes)
        {
            return Ok(Some(directory));
        }
    }
    Ok(None)
}

/// Adds the nodes' step to a plan, or says why there is none.
pub(super) async fn extend(
    state: &ClusterState,
    requested: &str,
    plan: &mut UpgradePlan,
) -> Result<(), AgentError> {
    let Some(present) = present(state) else {
        plan.blockers.extend(
            (!requested.is_empty())
                .then(|| "`--node-bundle` needs a cluster with spec.nodes".to_owned()),
        );
        return Ok(());
    };
    match choose(state, requested, &plan.to).await? {
        Some(directory) if directory == present => {}
        Some(directory) if plan.from.bundle == plan.to.bundle => {
            let list = if requested.is_empty() { &mut plan.warnings } else { &mut plan.blockers };
            list.push(format!("to upgrade only the nodes, set spec.nodes.bundle to {directory} with `khactl config apply`"));
        }
        Some(directory) => match bundle::nodes::check(&directory, &plan.to.kubernetes).await {
            Ok(manifest) => plan.steps.push(PlannedStep {
                name: "nodes".to_owned(),
                text: format!("drain each node, and move it to the kubelet {} from {directory}", manifest.kubernetes),
                reversible: false,
            }),
            Err(error) => plan.blockers.push(format!("{}; {}", error.cause, error.advice)),
        },
        None => plan.warnings.push(format!(
            "the nodes stay on {present}, because there is no node bundle of {} beside the new bundle; name one with `--node-bundle`",
            plan.to.kubernetes
        )),
    }
    Ok(())
}

/// Records the node bundle of the upgrade, which the other members then fetch.
pub(super) async fn record(
    cluster: &Cluster,
    actor: &str,
    requested: &str,
    to: &Release,
) -> Result<(), AgentError> {
    let state = cluster.state();
    let directory = choose(&state, requested, to)
        .await?
        .filter(|chosen| Some(chosen) != present(&state).as_ref());
    if directory == state.nodes.next_bundle {
        return Ok(());
    }
    if let Some(directory) = &directory {
        bundle::nodes::check(directory, &to.kubernetes).await?;
    }
    let proposed = cluster
        .propose(actor, TurnCommand::SetNextBundle { directory }.into())
        .await;
    proposed
        .map(drop)
        .map_err(|error| error.with_context(CONTEXT))
}

/// Follows the rollout that a concluded upgrade causes, and returns what the operator has left to do.
pub(super) async fn follow(
    member: &Member,
    before: &ClusterState,
    progress: &Progress<'_>,
) -> Result<String, AgentError> {
    let state = member.cluster.state();
    let Some(bundle) = present(&state).filter(|bundle| Some(bundle) != present(before).as_ref())
    else {
        return Ok("upgrade the nodes".to_owned());
    };
    let has_nodes = state.readable_spec().is_some_and(|spec| {
        state
            .nodes
            .records
            .keys()
            .any(|name| has_kubelet(&spec, &state, name))
    });
    if has_nodes {
        let upgrade = state.operation_of(Upgrade, "").map_or(0, |(id, _)| id);
        let rollout = |state: &ClusterState| {
            let (id, record) = state.operation_of(NodeRollout, "")?;
            (id > upgrade
                && (record.state == OperationState::Running
                    || !before.operations.contains_key(&id)))
            .then_some(id)
        };
        let _ = applied(&member.cluster, CONTEXT, BEGIN_TIMEOUT, |state| {
            rollout(state).is_some()
        })
        .await;
        if let Some(id) = rollout(&member.cluster.state()) {
            Follower::new(member, progress, id, false)
                .node_turns("update")
                .await?;
        } else {
            progress
                .warn(
                    "nodes",
                    "no node has begun its upgrade yet; `khactl node list` shows their versions",
                )
                .await;
        }
    }
    Ok(format!("spec.nodes.bundle to {bundle}"))
}

/// Follows an unfinished node rollout, after beginning it again if it was aborted. False if there is none.
pub(super) async fn resume(
    member: &Member,
    actor: &str,
    progress: &Progress<'_>,
) -> Result<bool, AgentError> {
    let state = member.cluster.state();
    let id = match (state.running(NodeRollout), retry_node_rollout(&state)) {
        (Some((id, _)), _) => id,
        (None, Some(command)) => member.cluster.propose(actor, command).await?,
        (None, None) => return Ok(false),
    };
    caught_up(&member.cluster, CONTEXT, LOG_TIMEOUT).await?;
    Follower::new(member, progress, id, true)
        .node_turns("update")
        .await?;
    Ok(true)
}
