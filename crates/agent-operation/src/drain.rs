//! `khactl maintenance`. The command sets a mark and waits; the leader acts on the mark whether or not the command still runs.

use std::time::Duration;

use khactl_agent_pki::api_client::api;
use khactl_agent_reconcile::workloads::drains::{self, DrainTimer, RETRY_INTERVAL};
use khactl_agent_state::cancellation;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_agent_status::cluster_status;
use khactl_errors::codes;
use khactl_kube::drain::workloads;
use khactl_model::state::TurnCommand;
use khactl_model::status::states;
use khactl_plan::operation::evicted;
use khactl_proto::v1;

use super::progress::{Progress, WAITING_EVERY};
use super::{LOG_TIMEOUT, ProgressSender, caught_up};

pub const CONTEXT: &str = "change a host's maintenance";
/// How long a command waits for what the leader completes anyway.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);

pub async fn set_maintenance(
    member: &Member,
    actor: &str,
    request: &v1::SetMaintenanceRequest,
    sender: &ProgressSender,
) -> Result<(), AgentError> {
    let (progress, name) = (Progress::new(sender), &request.host);
    let was_marked = member.cluster.state().nodes.maintenance.contains_key(name);
    let command = TurnCommand::SetMaintenance {
        name: name.clone(),
        active: request.active,
    };
    let proposed = member.cluster.propose(actor, command.into()).await;
    proposed.map_err(|error| error.with_context(CONTEXT))?;
    let (verb, effect) = if request.active {
        ("end", "returns the host to service")
    } else {
        ("begin", "drains the host again")
    };
    cancellation::set_way_back(format!("`khactl maintenance {verb} {name}` {effect}"));
    caught_up(&member.cluster, CONTEXT, LOG_TIMEOUT).await?;
    if !request.active {
        await_uncordoned(member, &progress).await;
        if was_marked && member.cluster.state().runs_etcd() {
            Box::pin(await_workloads(member, name, &progress)).await;
        }
        progress
            .done(&format!("{name} is not in maintenance"))
            .await;
        return Ok(());
    }
    progress.begin("drain").await;
    let stranded = await_drained(member, name, &progress).await?;
    if !stranded.is_empty() {
        let found = drains::stranded(name, &stranded);
        let advice = format!("{}. Until then it stays in maintenance", found.advice);
        let context = format!("drain {name}");
        return Err(AgentError::new(
            codes::DRAIN_NODE_DOWN,
            context,
            found.text,
            advice,
        ));
    }
    progress.finish("drain").await;
    if let Some(host) = member.cluster.state().hosts.get(name) {
        progress.begin("roles").await;
        let moved = async {
            loop {
                let status = cluster_status::of_cluster(member).await;
                if status.leader.is_some_and(|leader| leader != *name)
                    && status.vip.holder.as_ref() != Some(name)
                {
                    return;
                }
                time::pause(RETRY_INTERVAL / 4).await;
            }
        };
        if !member.cluster.state().gives_up_roles(host.id)
            || tokio::time::timeout(SETTLE_TIMEOUT, moved).await.is_err()
        {
            progress
                .warn(
                    "roles",
                    &format!("no other host has taken over the roles of {name}"),
                )
                .await;
        }
        let (state, status) = (
            member.cluster.state(),
            cluster_status::of_cluster(member).await,
        );
        let others = status
            .hosts
            .iter()
            .filter(|other| other.state == states::READY && !state.is_cordoned(&other.name))
            .count();
        if others <= state.hosts.len() / 2 {
            let text = format!(
                "the other members in service are not a majority, so stopping {name} endangers the quorum"
            );
            progress.warn("roles", &text).await;
        }
        progress.finish("roles").await;
    }
    progress
        .done(&format!(
            "{name} is in maintenance until `khactl maintenance end {name}`"
        ))
        .await;
    Ok(())
}

/// Puts a host into maintenance before its removal. Canceling the removal ends that maintenance.
pub(super) async fn mark_for_removal(
    member: &Member,
    actor: &str,
    name: &str,
) -> Result<(), AgentError> {
    let mark = |active| {
        let name = name.to_owned();
        TurnCommand::SetMaintenance { name, active }.into()
    };
    if !member.cluster.state().nodes.maintenance.contains_key(name) {
        let result = format!("{name} is back in service, but evicted Pods do not move back");
        cancellation::undo_with(mark(false), result);
    }
    let propose = Box::pin(member.cluster.propose(actor, mark(true)));
    cancellation::preparing(propose).await.map(drop)
}

/// Waits until a host in maintenance has no Pod or volume left. It evicts beside the leader, because only that reveals a refusal.
/// Returns the Pods that remain because the host's kubelet is down.
pub(super) async fn await_drained(
    member: &Member,
    name: &str,
    progress: &Progress<'_>,
) -> Result<Vec<String>, AgentError> {
    let context = format!("drain {name}");
    caught_up(&member.cluster, &context, LOG_TIMEOUT).await?;
    let began = khactl_sys::clock::boottime();
    let advice = format!(
        "fix the cause and run the command again; the drain continues until `khactl maintenance end {name}`"
    );
    let mut timer = DrainTimer::default();
    let mut report_at = khactl_sys::clock::boottime() + WAITING_EVERY;
    while member.cluster.state().runs_etcd() {
        let Some(since_ms) = member.cluster.state().nodes.maintenance.get(name).copied() else {
            let cause = format!("{name} is no longer in maintenance");
            return Err(AgentError::new(
                codes::HOST_MAINTENANCE_ENDED,
                context,
                cause,
                "run the command again to drain it",
            ));
        };
        let remaining = drains::evict(member, name, since_ms).await;
        let mut volume = None;
        if remaining.pods == 0 && remaining.stranded.is_empty() {
            let Some(cause) = drains::detaching(member, name).await else {
                break;
            };
            if !timer.awaits_volumes(time::boot_ms()) {
                progress
                    .warn("drain", &format!("after two minutes, {cause}"))
                    .await;
                break;
            }
            volume = Some(cause);
        }
        let blocked = timer.blocked(&remaining, time::boot_ms());
        // A budget gets its time first, because the kubelet may only be restarting.
        if remaining.kubelet_down && (remaining.pods == 0 || blocked.is_some()) {
            return Ok(remaining.stranded);
        }
        if let Some(cause) = blocked {
            return Err(AgentError::new(
                codes::DRAIN_BLOCKED,
                context,
                cause,
                advice,
            ));
        }
        let cause = remaining.overdue.or(remaining.refusal).or(volume);
        let cause = cause.unwrap_or_else(|| "some of its Pods have not terminated".to_owned());
        let now = khactl_sys::clock::boottime();
        if progress.has_timed_out(began, now) {
            return Err(AgentError::new(codes::STEP_TIMED_OUT, context, cause, advice).timed_out());
        }
        if now >= report_at {
            report_at = now + WAITING_EVERY;
            progress.waiting("drain", &cause).await;
        }
        time::pause(RETRY_INTERVAL).await;
    }
    Ok(Vec::new())
}

/// Keeps a script from draining the next host before the workloads of this one are as ready as before.
async fn await_workloads(member: &Member, name: &str, progress: &Progress<'_>) {
    let began = khactl_sys::clock::boottime();
    let (mut report_at, mut answered_at) = (began + WAITING_EVERY, began);
    while !member.cluster.state().is_cordoned(name) {
        let seen = match api(member).await {
            Ok(client) => workloads::shortfall(&client, name).await.ok(),
            Err(_) => None,
        };
        let now = khactl_sys::clock::boottime();
        let cause = match seen {
            Some(None) => return,
            Some(Some(cause)) => {
                answered_at = now;
                cause
            }
            None => "the Kubernetes API does not list the workloads".to_owned(),
        };
        if now >= began + Duration::from_millis(evicted::WITHIN_MS)
            || now >= answered_at + SETTLE_TIMEOUT
        {
            progress.warn("workloads", &cause).await;
            return;
        }
        if now >= report_at {
            report_at = now + WAITING_EVERY;
            progress.waiting("workloads", &cause).await;
        }
        time::pause(RETRY_INTERVAL).await;
    }
}

/// Keeps a command from returning before its hosts accept Pods again.
pub(super) async fn await_uncordoned(member: &Member, progress: &Progress<'_>) {
    let uncordoned = async {
        while !drains::uncordon(member).await {
            time::pause(RETRY_INTERVAL).await;
        }
    };
    if tokio::time::timeout(SETTLE_TIMEOUT, uncordoned)
        .await
        .is_err()
    {
        progress
            .warn(
                "uncordon",
                "a Node is still cordoned; the leader keeps trying, and `khactl status` shows why it fails",
            )
            .await;
    }
}
