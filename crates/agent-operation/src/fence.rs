//! `khactl node fence` and `khactl node check-fencing`. The leader deletes the Pods whether or not the command still runs.

use std::time::Duration;

use futures::StreamExt;
use khactl_agent_nodes::fence_command::{CHECK_CONTEXT, Job};
use khactl_agent_pki::api_client::api;
use khactl_agent_pki::issue::spec_of;
use khactl_agent_reconcile::leader_loop::with_cluster_cx;
use khactl_agent_reconcile::nodes::fencing::{self, CONTEXT, with_view};
use khactl_agent_reconcile::workloads::drains::list_pods;
use khactl_agent_state::cancellation;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::features;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_errors::{codes, counted};
use khactl_kube::fencing::{Pod, Pods};
use khactl_model::state::{FENCING_LEVEL, PowerCommand};
use khactl_plan::nodes::fencing::{Leases, STARTING, Verdict};
use khactl_plan::nodes::has_kubelet;
use khactl_plan::operation::conflicts::{Wanted, conflicts};
use khactl_plan::spec::features::Requirement;
use khactl_proto::v1;
use khactl_sys::clock::boottime;

use super::progress::{Progress, StepDeadline};
use super::{LOG_TIMEOUT, ProgressSender, caught_up, local_volumes, no_host, on_leader};

/// The leader's answers: the node is fenced, or it may be soon.
const FENCED: u64 = 1;
const PENDING: u64 = 0;
/// The time that the members' probes get to notice a node that has just been powered off.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// For everything in an automatic fence, apart from the loss and the command.
const AUTOMATIC_MARGIN: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const CHECKS_AT_ONCE: usize = 8;

pub async fn run(
    member: &Member,
    actor: &str,
    name: &str,
    sender: &ProgressSender,
) -> Result<(), AgentError> {
    let (cluster, progress) = (&member.cluster, Progress::new(sender));
    progress.begin("fence").await;
    let requirement = Requirement::new(FENCING_LEVEL, "fencing a node");
    features::require(cluster, CONTEXT, Some(requirement)).await?;
    by_hand(member, actor, name).await?;
    local_volumes::warn(member, name, "fence", &progress).await;
    progress.finish("fence").await;
    await_deleted(member, name, &progress).await?;
    let text = format!(
        "{name} is fenced, and its Pods are deleted. When it boots, it returns to service by itself"
    );
    progress.done(&text).await;
    Ok(())
}

async fn by_hand(member: &Member, actor: &str, name: &str) -> Result<(), AgentError> {
    let deadline = boottime() + PROBE_TIMEOUT;
    loop {
        match ask_leader(member, actor, name, true).await {
            Err(error) if error.code == codes::NODE_FENCE_ANSWERS && boottime() < deadline => {
                time::pause(POLL_INTERVAL).await;
            }
            outcome => return outcome.map(drop),
        }
    }
}

async fn ask_leader(
    member: &Member,
    actor: &str,
    name: &str,
    powered_off: bool,
) -> Result<u64, AgentError> {
    let request = v1::BeginFenceRequest {
        node: name.to_owned(),
        actor: actor.to_owned(),
        powered_off,
    };
    on_leader(
        &member.cluster,
        CONTEXT,
        || Box::pin(begin(member, actor, name, powered_off)),
        &request,
        |mut leader, call| async move { Ok(leader.begin_fence(call).await?.into_inner().fenced) },
    )
    .await
}

/// On the leader: fences a node that is `powered_off`. Otherwise only tells how its automatic fence is progressing.
pub async fn begin(
    member: &Member,
    actor: &str,
    name: &str,
    powered_off: bool,
) -> Result<u64, AgentError> {
    member.cluster.barrier_once().await?;
    let spec = with_cluster_cx(member, CONTEXT, |cx| cx.spec.clone())?;
    let not_now = |cause: String| {
        let advice = "see `khactl status`; run the command again if the node is still off";
        AgentError::new(codes::NODE_FENCE_NOT_NOW, CONTEXT, cause, advice)
    };
    let state = member.cluster.state();
    if !state.hosts.contains_key(name) && !state.nodes.records.contains_key(name) {
        return Err(no_host(CONTEXT, name));
    }
    if state.nodes.fencing.confirmed(name).is_some() {
        return Ok(FENCED);
    }
    if let Some(conflict) = conflicts(&state, Wanted::ManualFence).next() {
        return Err(not_now(conflict.cause));
    }
    drop(state);
    if !powered_off {
        return match fencing::verdict(member, &spec, name, &Leases::default()) {
            _ if with_view(member, &spec, |view| view.is_alive(name)) => Err(AgentError::new(
                codes::NODE_FENCE_ANSWERS,
                CONTEXT,
                "it answers",
                "see `khactl status`",
            )),
            Verdict::Refused(cause) => Err(not_now(cause)),
            _ if fencing::has_failed(member, name) => {
                Err(not_now("the fence command has failed".to_owned()))
            }
            _ => Ok(PENDING),
        };
    }
    let command = with_view(member, &spec, |view| view.manual(name))
        .map_err(|refused| AgentError::refused(CONTEXT, refused))?;
    let cause = "an operator has stated that it is powered off";
    let fenced = async {
        let id = fencing::begin(member, actor, name, command).await?;
        fencing::confirm(member, actor, (name, id), cause).await
    };
    match Box::pin(fenced).await {
        Err(error) if error.code == codes::STEP_OUTDATED => Err(not_now(error.cause)),
        outcome => outcome.map(|()| FENCED),
    }
}

/// Waits until the leader has deleted the Pods of a fenced node.
async fn await_deleted(
    member: &Member,
    name: &str,
    progress: &Progress<'_>,
) -> Result<(), AgentError> {
    progress.begin("pods").await;
    caught_up(&member.cluster, CONTEXT, LOG_TIMEOUT).await?;
    let mut deadline = StepDeadline::new("pods");
    while member
        .cluster
        .state()
        .nodes
        .fencing
        .confirmed(name)
        .is_some()
    {
        let reason = match Pods::on(&api(member).await?, name).await {
            Ok(pods) if pods.leaving.is_empty() => break,
            Ok(pods) => {
                let names: Vec<String> = pods.leaving.iter().map(Pod::name).collect();
                format!("{} remain; `khactl status` shows why", list_pods(&names))
            }
            Err(_) => "the Kubernetes API does not answer".to_owned(),
        };
        if deadline.is_due() {
            deadline.report(progress, &reason).await?;
        }
        time::pause(POLL_INTERVAL).await;
    }
    progress.finish("pods").await;
    Ok(())
}

/// Keeps the fenced node off, and waits briefly for its Pods. A removal must not depend on the Kubernetes API, and Kubernetes deletes
/// the remaining Pods a minute after their Node.
async fn keep_off(member: &Member, actor: &str, name: &str, progress: &Progress<'_>) {
    let command = PowerCommand::KeepOff {
        name: name.to_owned(),
    };
    // Without a quorum nothing is powered on, and the removal's next entry reports the failure.
    let _failed = Box::pin(member.cluster.propose(actor, command.into())).await;
    let deleted = Box::pin(await_deleted(member, name, progress));
    let _late = tokio::time::timeout(PROBE_TIMEOUT, deleted).await;
}

/// Before a removal: fences a node that is `powered_off`, or waits for an automatic fence that is due.
/// Returns whether the node is off.
///
/// # Errors
/// A node that should be off answers.
pub(super) async fn before_removal(
    member: &Member,
    actor: &str,
    name: &str,
    powered_off: bool,
    progress: &Progress<'_>,
) -> Result<bool, AgentError> {
    if !powered_off {
        return Ok(Box::pin(await_automatic(member, actor, name, progress)).await);
    }
    progress.begin("fence").await;
    match Box::pin(by_hand(member, actor, name)).await {
        Ok(()) => {
            progress.finish("fence").await;
            Box::pin(keep_off(member, actor, name, progress)).await;
        }
        Err(error) if error.code == codes::NODE_FENCE_ANSWERS => return Err(error),
        // A fence only moves the Pods sooner, and needs the Kubernetes API.
        Err(error) => {
            let text = format!(
                "{name} is not fenced, so its Pods move only after its Node is deleted. Keep it \
                 off. The cause: {}",
                error.cause
            );
            progress.warn("fence", &text).await;
            progress.finish("fence").await;
        }
    }
    Ok(true)
}

/// Returns whether the node is fenced.
async fn await_automatic(
    member: &Member,
    actor: &str,
    name: &str,
    progress: &Progress<'_>,
) -> bool {
    let state = member.cluster.state();
    if state.nodes.fencing.confirmed(name).is_some() {
        keep_off(member, actor, name, progress).await;
        return true;
    }
    let spec = state.readable_spec();
    let delay_ms = spec
        .as_ref()
        .map_or(0, |spec| with_view(member, spec, |view| view.delay_ms()));
    let limit_s =
        spec.and_then(|spec| Some(spec.nodes.as_ref()?.fencing.as_ref()?.timeout_seconds));
    let Some(limit_s) = limit_s.filter(|_| state.nodes.records.contains_key(name)) else {
        return false;
    };
    drop(state);
    let timeout = Duration::from_millis(delay_ms + 1_000 * u64::from(limit_s)) + AUTOMATIC_MARGIN;
    let (noticed_by, mut deadline) = (boottime() + PROBE_TIMEOUT / 2, boottime() + timeout);
    let cause = loop {
        match cancellation::preparing(Box::pin(ask_leader(member, actor, name, false))).await {
            Ok(FENCED) => {
                progress.begin("fence").await;
                progress.finish("fence").await;
                keep_off(member, actor, name, progress).await;
                return true;
            }
            Ok(_) if boottime() < deadline => progress.begin("fence").await,
            Ok(_) => break "its kubelet still renews its Lease, or the API is down".to_owned(),
            // The node may be cut off with running Pods, so the removal must not overtake its fence.
            Err(error) if error.cause == STARTING => {
                deadline = boottime() + timeout;
                progress.begin("fence").await;
                progress.waiting("fence", STARTING).await;
                time::pause(PROBE_TIMEOUT).await;
            }
            Err(error) if error.code != codes::NODE_FENCE_ANSWERS => break error.cause,
            // The node may have lost power a moment ago, and the drain would exempt it from fencing.
            Err(_) if boottime() < noticed_by => {}
            Err(_) => return false,
        }
        time::pause(POLL_INTERVAL * 2).await;
    };
    let text = format!("{name} is not fenced, because {cause}");
    progress.warn("fence", &text).await;
    false
}

/// Runs `checkCommand` on every member, for the named node or for all.
pub async fn check(member: &Member, name: &str, sender: &ProgressSender) -> Result<(), AgentError> {
    let progress = Progress::new(sender);
    member.cluster.barrier().await?;
    let state = member.cluster.state();
    let spec = spec_of(&state)?;
    let mut checks = Vec::new();
    for node in state.nodes.records.keys() {
        if (name.is_empty() || node == name) && has_kubelet(&spec, &state, node) {
            let timeout = Job::check(&state, node)?.timeout;
            checks.push(check_node(member, node.clone(), timeout));
        }
    }
    if checks.is_empty() {
        return Err(AgentError::new(
            codes::HOST_NOT_FOUND,
            CHECK_CONTEXT,
            format!("khactl runs no node {name}").trim_end(),
            "`khactl node list` shows the nodes",
        ));
    }
    let (nodes, members) = (checks.len(), state.hosts.len());
    drop(state);
    let mut results = futures::stream::iter(checks).buffered(CHECKS_AT_ONCE);
    let mut failed = 0_usize;
    while let Some((node, failures)) = results.next().await {
        for failure in &failures {
            progress.warn(&node, failure).await;
        }
        if failures.is_empty() {
            progress.finish(&node).await;
        } else {
            failed += 1;
        }
    }
    let nodes = counted(nodes, "node", "nodes");
    if failed > 0 {
        return Err(AgentError::new(
            codes::NODE_FENCE_CHECK_FAILED,
            CHECK_CONTEXT,
            format!("the check failed for {failed} of {nodes}"),
            "fix the causes above; any member may have to fence a node",
        ));
    }
    let members = counted(members, "member", "members");
    let text = format!("the check passed for {nodes} on {members}");
    progress.done(&text).await;
    Ok(())
}

/// Returns the node and its failures. The members take turns, because a BMC allows few sessions.
async fn check_node(member: &Member, node: String, timeout: Duration) -> (String, Vec<String>) {
    let hosts = member.cluster.state().hosts.clone();
    let mut failures = Vec::new();
    for (name, host) in &hosts {
        let result = if host.id == member.cluster.record.host_id {
            check_here(member, &node).await
        } else {
            let request = v1::CheckFencingRequest { node: node.clone() };
            let mut peer = member.cluster.peer(host.agent_address());
            let call = peer.check_fencing(time::within(timeout + PROBE_TIMEOUT, request));
            let answer = call.await.map(tonic::Response::into_inner);
            answer.map_err(|status| AgentError::from_status(CHECK_CONTEXT, &status))
        };
        match result {
            Ok(found) if found.failure.is_empty() => {}
            Ok(found) => {
                let text = format!(
                    "on {name}, the check failed ({}) {}",
                    found.failure, found.output
                );
                failures.push(text.trim_end().to_owned());
            }
            Err(error) => failures.push(format!("{name} did not run the check: {}", error.cause)),
        }
    }
    (node, failures)
}

/// The command comes from this host's copy of the spec, never from the caller.
pub async fn check_here(member: &Member, node: &str) -> Result<v1::FencingCheck, AgentError> {
    member.cluster.barrier().await?;
    let job = Job::check(&member.cluster.state(), node)?;
    Ok(Box::pin(job.run()).await)
}
