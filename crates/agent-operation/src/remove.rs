//! `khactl remove`: permanently removes another host, whether or not it is running.
//!
//! ```text
//! check ─ lease ─ etcd ─ consensus ─ record
//! └ the leader validates and starts it; the leader loop runs the remaining steps
//! ```
//!
//! This host only requests the removal and reports progress. The removal continues without it.

mod node;
mod node_object;
mod pods;
mod stateful;

use std::sync::Arc;

use khactl_agent_reconcile::leader_loop;
use khactl_agent_state::agent::Agent;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::etcd_hashes;
use khactl_agent_state::member::Member;
use khactl_agent_state::new_leader::wait_for_reports;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_model::command::{Command, OperationKind};
use khactl_model::facts::HostReport;
use khactl_model::state::{ClusterState, Host, OperationState};
use khactl_plan::cluster::agreement::{blocks_removal, incomplete};
use khactl_plan::nodes::unfenced;
use khactl_plan::{REPORT_FRESH_MS, Verdict, check_removal};
use khactl_proto::v1;

use super::follow::Follower;
use super::progress::Progress;
use super::{LOG_TIMEOUT, applied, count_warning, no_host, on_leader};
use crate::ProgressSender;

const CONTEXT: &str = "remove a host";
const LEAVING: &str = "leave the cluster";

/// Removes a host, or follows a removal in progress.
///
/// # Errors
/// A check or a step failed. The command can safely be run again.
pub async fn run(
    agent: &Arc<Agent>,
    actor: &str,
    request: &v1::RemoveHostRequest,
    sender: &ProgressSender,
) -> Result<(), AgentError> {
    let name = &request.host;
    let progress = Progress::new(sender);
    progress.begin("check").await;
    let member = agent.member().ok_or_else(|| {
        AgentError::new(
            codes::NOT_A_MEMBER,
            CONTEXT,
            "this host is not a member of a cluster",
            "run the command on a host that remains in the cluster",
        )
    })?;
    if *name == member.cluster.record.host_name {
        return Err(AgentError::new(
            codes::SELF_REMOVAL,
            CONTEXT,
            format!("{name} is the local host"),
            "run the command on a host that remains in the cluster, or run `khactl leave` on this host",
        ));
    }
    member.cluster.barrier_for(CONTEXT).await?;
    let state = member.cluster.state();
    if request.powered_off && unfenced::is_unfenced(&state, name) {
        return Box::pin(stateful::release(&member, actor, name, &progress)).await;
    }
    unfenced::check_name(&state, name).map_err(|r| AgentError::refused(CONTEXT, r))?;
    if !state.hosts.contains_key(name) && state.nodes.records.contains_key(name) {
        return Box::pin(node::run(&member, actor, request, &progress)).await;
    }
    let has_kubelet = has_kubelet(&state, name);
    if has_kubelet {
        node_object::warn_of_finalizers(&member, name, &progress).await;
    }
    let (operation, resumed) = if let Some(host) = state.hosts.get(name) {
        let removal = RemovalRequest {
            host_name: name.clone(),
            force: request.force,
            leaves: false,
        };
        let submit = removal.drain_and_submit(&member, actor, request.powered_off, &progress);
        (Box::pin(submit).await?, host.removal.is_some())
    } else {
        (
            removed_earlier(&state, name).ok_or_else(|| no_host(CONTEXT, name))?,
            true,
        )
    };
    applied(&member.cluster, CONTEXT, LOG_TIMEOUT, |state| {
        state.operations.contains_key(&operation)
    })
    .await?;
    Follower::new(&member, &progress, operation, resumed)
        .steps_from("check")
        .await?;
    let left = member.cluster.state().hosts.len();
    if let Some(warning) = count_warning(left).filter(|_| state.hosts.contains_key(name)) {
        progress.warn("record", &warning).await;
    }
    let note = if has_kubelet {
        let sentence = node_object::await_deletion(&member, name, &progress).await;
        format!(". {sentence}")
    } else {
        node_object_note(&state, name)
    };
    progress.done(&(summary(name, left) + &note)).await;
    Ok(())
}

fn has_kubelet(state: &ClusterState, name: &str) -> bool {
    let spec = state.readable_spec();
    spec.is_some_and(|spec| khactl_plan::nodes::has_kubelet(&spec, state, name))
}

/// A sentence to append, about what happens to a member's Node object. `before` is the state before the removal.
pub(super) fn node_object_note(before: &ClusterState, name: &str) -> String {
    if has_kubelet(before, name) {
        ". The leader deletes its Node object".to_owned()
    } else {
        format!(". If it has a Node object, that remains until `kubectl delete node {name}`")
    }
}

/// Validates and starts a removal. Runs on the leader only.
///
/// # Errors
/// The removal is refused, or this host does not lead.
pub async fn begin(
    member: &Member,
    actor: &str,
    removal: &RemovalRequest,
) -> Result<u64, AgentError> {
    let host_name = &removal.host_name;
    wait_for_reports(&member.cluster).await;
    let _guard = member.cluster.removing.lock().await;
    validate(member, removal).await?;
    let command = Command::StartRemoval {
        host_name: host_name.clone(),
        forced: removal.force,
        leaves: removal.leaves,
    };
    let operation = member
        .cluster
        .propose_here(actor, command)
        .await
        .map_err(|r| r.with_context(removal.context()))?;
    member.wakeups.leader.notify_one();
    Ok(operation)
}

/// Like [`begin`], but starts nothing.
pub async fn check(member: &Member, removal: &RemovalRequest) -> Result<(), AgentError> {
    wait_for_reports(&member.cluster).await;
    validate(member, removal).await
}

async fn validate(member: &Member, removal: &RemovalRequest) -> Result<(), AgentError> {
    let host_name = &removal.host_name;
    let state = member.cluster.state();
    let host = state
        .hosts
        .get(host_name)
        .ok_or_else(|| no_host(CONTEXT, host_name))?;
    if host.removal.is_none() {
        removal.refuse(leader_loop::with_cluster_cx(
            member,
            "validate a removal",
            |cx| check_removal(cx, host.id),
        )?)?;
        refuse_loss_of_good_data(member, host, removal).await?;
    }
    Ok(())
}

/// The operator resets a removed host next, so its etcd data must not be the last good copy.
async fn refuse_loss_of_good_data(
    member: &Member,
    host: &Host,
    removal: &RemovalRequest,
) -> Result<(), AgentError> {
    let reports = member.cluster.reports().aged(time::boot_ms());
    let answers =
        |(report, age_ms): &(HostReport, u64)| *age_ms <= REPORT_FRESH_MS && report.etcd.is_some();
    let mut found = None;
    if reports.get(&host.id).is_some_and(answers) {
        found = Some(etcd_hashes::compare(member).await);
    }
    let blocker = leader_loop::with_cluster_cx(member, removal.context(), |cx| {
        let is_incomplete = || incomplete(cx, found.as_ref().filter(|_| !removal.force)?, host);
        blocks_removal(cx, host, removal.force).or_else(is_incomplete)
    })?;
    blocker.map_or(Ok(()), |(why, advice)| {
        Err(AgentError::new(
            codes::REMOVAL_LOSES_GOOD_COPY,
            removal.context(),
            why,
            advice,
        ))
    })
}

/// A request to remove a host.
#[derive(Debug, Clone)]
pub struct RemovalRequest {
    pub host_name: String,
    /// Proceed even if the removal reduces fault tolerance.
    pub force: bool,
    /// The host requests its own removal.
    pub leaves: bool,
}

impl RemovalRequest {
    fn context(&self) -> &'static str {
        if self.leaves { LEAVING } else { CONTEXT }
    }

    fn refuse(&self, verdict: Verdict) -> Result<(), AgentError> {
        let host_name = &self.host_name;
        match verdict {
            Verdict::Harmless => Ok(()),
            Verdict::ReducesTolerance(_) if self.force => Ok(()),
            Verdict::ReducesTolerance(numbers) => Err(AgentError::new(
                codes::REMOVAL_REDUCES_TOLERANCE,
                self.context(),
                format!("removing {host_name} reduces fault tolerance: {numbers}"),
                "join another host first, or use `--force` to proceed anyway",
            )),
            Verdict::LosesQuorum(numbers) => Err(AgentError::new(
                codes::REMOVAL_LOSES_QUORUM,
                self.context(),
                format!("without {host_name}, {numbers}"),
                "start the other hosts first, or join another one. If etcd has permanently lost its majority, see \
                 docs/recovering/troubleshooting.md, A lost quorum",
            )),
        }
    }

    fn message(&self, actor: &str) -> v1::RemoveRequest {
        v1::RemoveRequest {
            host_name: self.host_name.clone(),
            force: self.force,
            actor: actor.to_owned(),
            leaves: self.leaves,
        }
    }

    /// Asks the leader whether it would start the removal.
    async fn dry_run(&self, member: &Member, actor: &str) -> Result<(), AgentError> {
        on_leader(
            &member.cluster,
            self.context(),
            || async move { check(member, self).await.map(|()| 0) },
            &self.message(actor),
            |mut leader, mut call| async move {
                call.set_timeout(etcd_hashes::hash_timeout(member));
                Ok(leader.check_removal(call).await?.into_inner().operation)
            },
        )
        .await
        .map(drop)
    }

    /// Asks the leader to validate and start the removal.
    ///
    /// # Errors
    /// The leader rejects it, or there is no leader.
    async fn submit(&self, member: &Member, actor: &str) -> Result<u64, AgentError> {
        let message = self.message(actor);
        on_leader(
            &member.cluster,
            self.context(),
            || begin(member, actor, self),
            &message,
            |mut leader, mut call| async move {
                // The leader first compares etcd's members, which reads their whole databases.
                call.set_timeout(etcd_hashes::hash_timeout(member));
                Ok(leader.remove(call).await?.into_inner().operation)
            },
        )
        .await
    }
}

fn removed_earlier(state: &ClusterState, name: &str) -> Option<u64> {
    [OperationKind::Remove, OperationKind::Leave]
        .into_iter()
        .filter_map(|kind| state.operation_of(kind, name))
        .filter(|(_, operation)| operation.state == OperationState::Done)
        .map(|(id, _)| id)
        .max()
}

fn summary(name: &str, left: usize) -> String {
    let left = khactl_errors::counted(left, "host is", "hosts are");
    format!(
        "{name} is removed, {left} left. The cluster now rejects that machine; to reuse it, run `khactl reset` \
         on it"
    )
}
