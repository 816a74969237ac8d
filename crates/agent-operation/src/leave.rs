//! `khactl leave`: gracefully removes this host from its cluster.
//!
//! ```text
//! check ─ vip ─ lease ─ control-plane ─ etcd ─ consensus ─ record ─ keys
//! └ the leader validates and starts it; the leader loop runs the steps, whose log entries are the journal
//! ```
//!
//! This is the same removal as `khactl remove`. This host requests it and reports progress. Once the other hosts report it as removed,
//! it stops its components and deletes its keys (see `post_removal`), even if no client is waiting.

use std::sync::Arc;
use std::time::Duration;

use khactl_agent_lifecycle::membership;
use khactl_agent_state::agent::Agent;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::removal::RemovalRecord;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_proto::v1;

use super::follow::Follower;
use super::progress::{Progress, StepDeadline};
use super::remove::{RemovalRequest, node_object_note};
use super::{LOG_TIMEOUT, applied};
use crate::ProgressSender;

const CONTEXT: &str = "leave the cluster";
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Leaves the cluster, or follows a removal that is in progress or complete.
///
/// # Errors
/// A check or a step failed. The command can safely be run again.
pub async fn run(
    agent: &Arc<Agent>,
    actor: &str,
    request: &v1::LeaveRequest,
    sender: &ProgressSender,
) -> Result<(), AgentError> {
    let progress = Progress::new(sender);
    progress.begin("check").await;
    let note = agent
        .member()
        .map(|member| node_object_note(&member.cluster.state(), &member.cluster.record.host_name));
    let note = note.unwrap_or_default();
    if agent.post_removal.known().is_none() {
        let member = agent.member().ok_or_else(|| {
            AgentError::new(
                codes::NOT_A_MEMBER,
                CONTEXT,
                "this host is not a member of a cluster",
                "nothing to do",
            )
        })?;
        let removed = membership::was_removed(&member).await;
        if !removed.map_err(|error| error.with_context(CONTEXT))? {
            let resumed = member
                .cluster
                .host()
                .is_some_and(|host| host.removal.is_some());
            let operation = begin(&member, actor, request.force, &progress).await?;
            // This host may learn of its removal before the operation reaches its log.
            if member.cluster.state().operations.contains_key(&operation) {
                Follower::new(&member, &progress, operation, resumed)
                    .steps_from("check")
                    .await?;
                return await_cleanup(agent, &progress, &note).await;
            }
        }
    }
    progress.finish("check").await;
    await_cleanup(agent, &progress, &note).await
}

async fn begin(
    member: &Member,
    actor: &str,
    force: bool,
    progress: &Progress<'_>,
) -> Result<u64, AgentError> {
    let name = &member.cluster.record.host_name;
    if member
        .cluster
        .state()
        .staying()
        .all(|host| host.name == *name)
        && member.cluster.state().hosts.len() == 1
    {
        return Err(AgentError::new(
            codes::LAST_HOST,
            CONTEXT,
            format!("{name} is the last host of the cluster"),
            "join another host first; or run `khactl reset --force` to destroy the cluster and its data",
        ));
    }
    let removal = RemovalRequest {
        host_name: name.clone(),
        force,
        leaves: true,
    };
    let operation = Box::pin(removal.drain_and_submit(member, actor, false, progress)).await?;
    applied(&member.cluster, CONTEXT, LOG_TIMEOUT, |state| {
        state.operations.contains_key(&operation) || member.membership.removed().is_some()
    })
    .await?;
    Ok(operation)
}

/// Waits until all components have stopped and the cluster's keys are deleted.
async fn await_cleanup(
    agent: &Agent,
    progress: &Progress<'_>,
    note: &str,
) -> Result<(), AgentError> {
    progress.begin("keys").await;
    let mut deadline = StepDeadline::new("keys");
    while !agent.post_removal.is_complete() {
        if deadline.is_due() {
            deadline
                .report(progress, &agent.post_removal.blocker())
                .await?;
        }
        time::pause(POLL_INTERVAL).await;
    }
    progress.finish("keys").await;
    let cluster = agent.post_removal.known();
    progress
        .done(&format!(
            "{} has left cluster {}, and the cluster's keys are deleted from this host. Run `khactl reset` to remove the \
             remaining data; the host can then join again{note}",
            agent.config.host_name,
            cluster.as_ref().map_or("", RemovalRecord::cluster_name)
        ))
        .await;
    Ok(())
}
