//! Keeps a removal from running a stateful Pod twice; see `khactl_plan::nodes::unfenced`.

use std::time::Duration;

use khactl_agent_pki::api_client::api;
use khactl_agent_reconcile::nodes::fencing::unfenced::{clearing, marking};
use khactl_agent_reconcile::workloads::drains::list_pods;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_kube::fencing::unfenced::Pods;
use khactl_plan::nodes::unfenced::{Risk, note_name, release_advice};

use super::{CONTEXT, node_object};
use crate::progress::Progress;
use crate::{LOG_TIMEOUT, caught_up};

/// A removal must not depend on the Kubernetes API.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// What a host that has not stopped may still run.
///
/// # Errors
/// That forbids its removal.
pub(super) async fn check(
    member: &Member,
    name: &str,
    force: bool,
    is_silent: bool,
) -> Result<Option<Risk>, AgentError> {
    let list = async { Pods::on(&api(member).await.ok()?, name).await.ok() };
    let pods = tokio::time::timeout(LIST_TIMEOUT, Box::pin(list)).await;
    let pods = pods.ok().flatten().map(|pods| list_pods(&pods.stateful()));
    let state = member.cluster.state();
    let risk = Risk::of(&state, pods, !is_silent);
    if let Some(risk) = &risk {
        let checked = risk.check(&state, name, force);
        checked.map_err(|refused| AgentError::refused(CONTEXT, refused))?;
    }
    Ok(risk)
}

/// Records whether the host will be unfenced. This must precede the deletion of its record.
pub(super) async fn record(
    member: &Member,
    actor: &str,
    name: &str,
    risk: Option<&Risk>,
) -> Result<(), AgentError> {
    let cluster = &member.cluster;
    let command = if risk.is_some() {
        marking(member, name)?
    } else if cluster.state().secrets.contains_key(&note_name(name)) {
        clearing(name)
    } else {
        return Ok(());
    };
    cluster.propose(actor, command).await?;
    caught_up(cluster, CONTEXT, LOG_TIMEOUT).await
}

pub(super) async fn warn(name: &str, risk: Option<&Risk>, step: &str, progress: &Progress<'_>) {
    if let Some(risk) = risk {
        let text = format!(
            "{}. Such Pods are not replaced until you {}",
            risk.describe(name),
            release_advice(name)
        );
        progress.warn(step, &text).await;
    }
}

/// Lets Kubernetes replace the Pods of an unfenced host.
pub(super) async fn release(
    member: &Member,
    actor: &str,
    name: &str,
    progress: &Progress<'_>,
) -> Result<(), AgentError> {
    progress.finish("check").await;
    progress.begin("record").await;
    record(member, actor, name, None).await?;
    let node_object = node_object::await_deletion(member, name, progress).await;
    progress.finish("record").await;
    let text = format!("the stateful Pods of {name} can now be replaced. {node_object}");
    progress.done(&text).await;
    Ok(())
}
