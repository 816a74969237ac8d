//! Powers off lost nodes with `spec.nodes.fencing.command`, one at a time.

use std::collections::BTreeMap;
use std::time::Duration;

use khactl_agent_nodes::fence_command::Job;
use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_kube::fencing::lease_version;
use khactl_model::automation::{Permit, kind};
use khactl_model::event::{self, Event};
use khactl_model::spec::ClusterSpec;
use khactl_model::state::{FenceCommand, FenceStage};
use khactl_model::status::Problem;
use khactl_plan::nodes::fencing::{AT_LIMIT, Leases, Verdict};
use khactl_plan::operation::fencing::obstacle;

use super::{
    CONTEXT, POLL_INTERVAL, actor, begin, cancel, client, confirm, next_pass, publish, with_view,
};
use crate::leader_loop::with_cluster_cx;

const SOURCE: &str = "fence-command";
const PAUSED: &str = "the automation is paused";
/// The Leases of more lost nodes are read once these are fenced.
const WATCHED_MAX: usize = 20;
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// The time in which the members' probes would show that the node has survived the command.
const VERIFY_DELAY: Duration = Duration::from_secs(2);
const VERIFY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_MS: u64 = 10_000;
const RETRY_MS_MAX: u64 = 300_000;

struct Failure {
    cause: String,
    count: u32,
    retry_ms: u64,
}

pub fn verdict(member: &Member, spec: &ClusterSpec, name: &str, leases: &Leases) -> Verdict {
    let obstacle = with_cluster_cx(member, CONTEXT, |cx| obstacle(cx, name));
    let obstacle = obstacle.unwrap_or_else(|error| Some(error.cause));
    let obstacle = obstacle.or_else(|| member.is_paused().then(|| PAUSED.to_owned()));
    let health = member.health.current();
    with_view(member, spec, |view| {
        let starting = view.excuse_of_cold_start(name, &health.observations, time::wall_ms());
        view.automatic(name, leases, obstacle.or(starting))
    })
}

/// Whether the last attempt to power off the node has failed.
pub fn has_failed(member: &Member, name: &str) -> bool {
    let view = member.workloads.leader.borrow();
    let mut problems = view.problems.get(SOURCE).into_iter().flatten();
    problems.any(|problem| problem.host == name)
}

pub(super) async fn run(member: &Member) {
    let (mut current, mut leases) = (CurrentSpec::default(), Leases::default());
    let mut failures: BTreeMap<String, Failure> = BTreeMap::new();
    loop {
        let spec = next_pass(member, &mut current).await;
        cancel_refused(member, &spec, &leases).await;
        let mut lost: Vec<String> = with_view(member, &spec, |view| {
            let is_open = |name: &str| {
                view.exemption(name).is_none() && view.state.nodes.fencing.confirmed(name).is_none()
            };
            failures.retain(|name, _| is_open(name));
            let names = view.facts.reach.keys();
            let lost = names.filter(|name| view.unreachable_ms(name).is_some() && is_open(name));
            lost.filter(|_| !view.facts.mass_loss).cloned().collect()
        });
        report(member, &failures);
        // Nodes whose command keeps failing must not keep the others waiting.
        lost.sort_by_key(|name| failures.get(name).map(|failure| failure.retry_ms));
        // A refused node loses its reads of the Lease, so its silence is measured again after a pause.
        drop_refused(member, &spec, &leases, &mut lost);
        lost.truncate(WATCHED_MAX);
        leases.retain(|name| lost.iter().any(|known| known == name));
        let reads = lost.iter().map(|name| read_lease(member, name));
        let versions = futures::future::join_all(reads).await;
        for (name, version) in lost.iter().zip(versions) {
            leases.observe(name, version, time::boot_ms());
        }
        let due = lost.iter().find_map(|name| {
            let waits = |failure: &Failure| time::boot_ms() < failure.retry_ms;
            match verdict(member, &spec, name, &leases) {
                Verdict::Due(command) if !failures.get(name).is_some_and(waits) => {
                    Some((name, command))
                }
                _ => None,
            }
        });
        let delay_s = with_view(member, &spec, |view| view.delay_ms()) / 1_000;
        let evidence =
            format!("no member has reached it for {delay_s} s, and its Lease was not renewed");
        if let Some((name, command)) = due
            && let Some(permit) = member.permit(kind::FenceNode, name, &evidence)
            && let Err(cause) = Box::pin(fence(member, &spec, name, command, permit)).await
        {
            let failure = failed(member, name, cause, failures.get(name));
            failures.insert(name.clone(), failure);
        }
    }
}

/// Also shows which of the nodes the pause or the total holds back.
fn drop_refused(member: &Member, spec: &ClusterSpec, leases: &Leases, lost: &mut Vec<String>) {
    let mut problems = Vec::new();
    lost.retain(|name| {
        let Verdict::Refused(cause) = verdict(member, spec, name, leases) else {
            return true;
        };
        let is_overdue = with_view(member, spec, |view| {
            view.unreachable_ms(name) >= Some(view.delay_ms())
        });
        if is_overdue && cause == PAUSED {
            let _refused = member.permit(kind::FenceNode, name, "no member reaches it");
        } else if is_overdue && cause == AT_LIMIT && problems.len() < WATCHED_MAX {
            let text = format!("it is lost, and is not fenced, because {cause}");
            problems.push(Problem::new(codes::NODE_FENCE_AT_LIMIT, text).on(name));
        }
        false
    });
    publish(member, "fence-limit", problems);
}

async fn read_lease(member: &Member, name: &str) -> Option<String> {
    let read = async { lease_version(&client(member).await?, name).await };
    tokio::time::timeout(READ_TIMEOUT, Box::pin(read))
        .await
        .ok()?
        .ok()
}

/// Ends a previous leader's fence if its conditions no longer hold. Otherwise it is begun again, and the command is repeated.
async fn cancel_refused(member: &Member, spec: &ClusterSpec, leases: &Leases) {
    let fences = member.cluster.state().nodes.fencing.fences.clone();
    for (name, fence) in fences {
        if fence.automatic
            && fence.stage == FenceStage::Begun
            && matches!(verdict(member, spec, &name, leases), Verdict::Refused(_))
        {
            cancel(member, &name, fence.id).await;
        }
    }
}

/// The error never has the command's arguments or output.
async fn fence(
    member: &Member,
    spec: &ClusterSpec,
    name: &str,
    command: FenceCommand,
    permit: Permit<kind::FenceNode>,
) -> Result<(), String> {
    let job =
        Job::power_off(spec, &member.cluster.state(), name, &permit).ok_or("the node is gone")?;
    let actor = actor(member);
    let begun = begin(member, &actor, name, command).await;
    let id = begun.map_err(|error| error.cause)?;
    // Beginning may take seconds. A later pause lets the command finish, because the node may already be off.
    if member.is_paused() {
        cancel(member, name, id).await;
        return Ok(());
    }
    tracing::warn!(node = name, "powering off a lost node");
    let outcome = tokio::select! {
        biased;
        cause = until_obsolete(member, name, id) => Err(cause),
        outcome = power_off(member, spec, name, &job) => outcome,
    };
    if outcome.is_err() {
        cancel(member, name, id).await;
        return outcome;
    }
    let cause = format!(
        "{}; the fence command has powered it off",
        permit.evidence()
    );
    let confirmed = confirm(member, &actor, (name, id), &cause).await;
    confirmed.map_err(|error| error.cause)
}

async fn power_off(
    member: &Member,
    spec: &ClusterSpec,
    name: &str,
    job: &Job,
) -> Result<(), String> {
    let failure = job.run().await.failure;
    if !failure.is_empty() {
        return Err(format!("the command failed ({failure})"));
    }
    time::pause(VERIFY_DELAY).await;
    let is_unreachable = async {
        while with_view(member, spec, |view| view.unreachable_ms(name)).is_none() {
            time::pause(POLL_INTERVAL).await;
        }
    };
    let verified = tokio::time::timeout(VERIFY_TIMEOUT, is_unreachable).await;
    verified.map_err(|_| "the members do not know whether it still answers".to_owned())
}

/// Returns once the node answers, or an operator has intervened.
async fn until_obsolete(member: &Member, name: &str, id: u64) -> String {
    let mut current = CurrentSpec::default();
    loop {
        let spec = current.active(&member.cluster.state());
        let Some(spec) = spec else {
            return "the spec is unreadable".to_owned();
        };
        let cause = with_view(member, &spec, |view| {
            let fence = view.state.nodes.fencing.fences.get(name);
            let is_replaced = fence.is_none_or(|fence| fence.id != id);
            let replaced = is_replaced.then(|| "the fence has been replaced".to_owned());
            replaced.or_else(|| view.exemption(name))
        });
        if let Some(cause) = cause {
            return cause;
        }
        time::pause(POLL_INTERVAL / 5).await;
    }
}

fn failed(member: &Member, name: &str, cause: String, before: Option<&Failure>) -> Failure {
    tracing::warn!(node = name, "the node was not fenced: {cause}");
    if before.is_none_or(|before| before.cause != cause) {
        let message = format!("{name} was not fenced");
        member.monitoring.record(Event {
            cause: cause.clone(),
            ..Event::new(time::wall_ms(), name, event::FENCE_FAILED, message)
        });
    }
    let count = before.map_or(0, |before| before.count + 1).min(8);
    Failure {
        cause,
        count,
        retry_ms: time::boot_ms() + (RETRY_MS << count).min(RETRY_MS_MAX),
    }
}

fn report(member: &Member, failures: &BTreeMap<String, Failure>) {
    let problems = failures.iter().take(WATCHED_MAX).map(|(name, failure)| {
        let text = format!("it is lost, and was not fenced: {}", failure.cause);
        Problem::new(codes::NODE_FENCE_COMMAND_FAILED, text).on(name)
    });
    publish(member, SOURCE, problems.collect());
}
