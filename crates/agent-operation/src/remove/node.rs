//! Removes a node. No quorum depends on it, so there is no journal: every step can be repeated, beside any operation.
//!
//! ```text
//! check ─ fence or drain ─ stop ─ record
//! ```

use std::time::Duration;

use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_status::nodes;
use khactl_model::state::{ClusterState, RecordCommand};
use khactl_proto::v1;

use super::{CONTEXT, node_object, pods, stateful};
use crate::progress::Progress;
use crate::{LOG_TIMEOUT, applied, fence, local_volumes, pod_forecast};

const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// Long enough for a connected node to receive the request.
const FORCED_STOP_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn run(
    member: &Member,
    actor: &str,
    request: &v1::RemoveHostRequest,
    progress: &Progress<'_>,
) -> Result<(), AgentError> {
    let (cluster, name) = (&member.cluster, &request.host);
    let is_running = |state: &ClusterState| {
        state
            .nodes
            .records
            .get(name)
            .is_some_and(|node| !node.stopping)
    };
    let is_gone = |state: &ClusterState| !state.nodes.records.contains_key(name);
    local_volumes::warn(member, name, "check", progress).await;
    node_object::warn_of_finalizers(member, name, progress).await;
    progress.finish("check").await;

    let fenced = fence::before_removal(member, actor, name, request.powered_off, progress).await?;
    // The kubelet outlives its agent, so a silent node may still run Pods.
    if !fenced && !request.force && is_running(&cluster.state()) {
        // A removal that is refused should evict nothing.
        if is_lost(member, name).await {
            stateful::check(member, name, false, true).await?;
        }
        pods::drain(member, actor, name, progress).await?;
    }

    progress.begin("stop").await;
    let is_silent = !fenced && nodes::silent(member).await.contains(name);
    let graceful = !fenced && !request.force && !is_silent;
    if is_silent && !request.force {
        stateful::check(member, name, false, true).await?;
    }
    if fenced {
        // An earlier attempt may have left a note.
        stateful::record(member, actor, name, None).await?;
    }
    if is_running(&cluster.state()) {
        cluster
            .propose(actor, RecordCommand::Stop { name: name.clone() }.into())
            .await?;
    }
    // The leader deletes the record as soon as the node reports that it has stopped.
    let timeout = if graceful {
        STOP_TIMEOUT
    } else {
        FORCED_STOP_TIMEOUT
    };
    let stopped = applied(cluster, CONTEXT, timeout, is_gone).await.is_ok();
    if !stopped && !fenced {
        let text = format!(
            "{name} has not confirmed that it stopped, so its containers may run until you power it off or run `khactl reset --force` on it"
        );
        progress.warn("stop", &text).await;
        // Just after a restore, the leader does not list a node as silent yet, even if it has never
        // heard from it. One that has not confirmed is treated as silent.
        let risk = stateful::check(member, name, request.force, true).await?;
        stateful::record(member, actor, name, risk.as_ref()).await?;
        stateful::warn(name, risk.as_ref(), "stop", progress).await;
    }
    progress.finish("stop").await;

    progress.begin("record").await;
    if !stopped {
        cluster
            .propose(actor, RecordCommand::Remove { name: name.clone() }.into())
            .await?;
        applied(cluster, CONTEXT, LOG_TIMEOUT, is_gone).await?;
    }
    let node_object = node_object::await_deletion(member, name, progress).await;
    progress.finish("record").await;
    let flag = if stopped { "" } else { " --force" };
    let text = format!(
        "node {name} is removed. {node_object}. Its kubelet's certificate stays valid until it expires or \
         the CA is rotated (`khactl certs rotate-ca kubernetes`); if the machine was stolen, do not reuse its name until then. \
         To reuse the machine, run `khactl reset{flag}` on it"
    );
    progress.done(&text).await;
    Ok(())
}

/// Whether neither the node's agent nor its kernel answers.
async fn is_lost(member: &Member, name: &str) -> bool {
    let record = member.cluster.state().nodes.records.get(name).cloned();
    match record {
        Some(record) if nodes::silent(member).await.contains(name) => {
            !pod_forecast::answers(record.address).await
        }
        _ => false,
    }
}
