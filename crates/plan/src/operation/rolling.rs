//! The rolling step: one host's turn, in which it is drained, does its work and is verified.
//!
//! Restart, rollout, defragmentation, upgrade and rotation all take their turns here. Each supplies its log entries through
//! [`Rolling`], and defines in a [`Policy`] what happens when a turn goes wrong. Whether a pause lets the turn finish is decided by
//! `Operation::finishes_turn`, because `apply` enforces it.

use khactl_model::command::OperationKind;
use khactl_model::component::ComponentName;
use khactl_model::facts::{ComponentReport, HostReport};
use khactl_model::state::{Host, Operation, Role};

use super::conflicts::{self, Wanted};
use super::health::{failure, is_busy, is_crash_looping, is_healthy};
use super::{advance, halt};
use crate::cluster::cx::{ClusterCx, REPORT_FRESH_MS};
use crate::cluster::step::Step;

/// A host that has not reported for this long is lost.
pub(super) const LOST_MS: u64 = 30_000;
/// As long as an API server's default startup probe.
pub(super) const READY_WITHIN_MS: u64 = 300_000;
/// How long a component must run to be verified. One with bad arguments may serve for a moment before it exits.
const VERIFY_MS: u64 = 5_000;
/// The longest wait for the balancers. One that is unreachable costs its clients only a repeated connection attempt.
const DRAIN_MS: u64 = 3_000;
/// A turn that has taken this long no longer waits for a balancer that disagrees with the API server's readiness probe.
const READMIT_MS: u64 = 60_000;

/// What an operation does when a turn cannot continue.
#[derive(Debug, Clone, Copy)]
pub(super) enum Reaction {
    /// It keeps the turn. `status` reports it once it has stalled.
    Wait,
    /// It ends the turn, so that another operation can take one, and continues when it can.
    EndTurn,
    /// It fails, and leaves the other hosts alone.
    Fail,
    /// It pauses until an operator resumes it. The text precedes the cause.
    Halt(&'static str),
    /// It begins its rollback with this step, given the cause.
    RollBack(fn(String) -> Step),
}

/// How an operation handles the faults of a turn.
#[derive(Debug, Clone, Copy)]
pub(super) struct Policy {
    /// The host is drained, and its work is no longer safe to start.
    pub blocked: Reaction,
    /// The host was told to start, and has been silent for [`LOST_MS`].
    pub lost: Reaction,
    /// A component keeps exiting, or has missed the deadline.
    pub failed: Reaction,
    /// The deadline for components to become ready.
    pub ready_within_ms: Option<u64>,
}

/// The parts of a turn that differ between operations.
pub(super) trait Rolling {
    fn policy(&self) -> Policy;

    /// The operation's id and record, if its turns are kept in the journal.
    fn journal(&self) -> Option<(u64, &Operation)>;

    /// Whether the host in turn has been told to start.
    fn has_started(&self) -> bool;

    /// Why the host must not start now.
    fn blocker(&self, cx: &ClusterCx<'_>, host: &Host) -> Option<String>;

    /// Tells the drained host to start.
    fn start(&self, cx: &ClusterCx<'_>, host: &Host) -> Step;

    /// The step to take until the host reports its work as done.
    fn pending(&self, cx: &ClusterCx<'_>, host: &Host, report: &HostReport) -> Option<Step>;

    /// Whether this component must be ready before the turn ends.
    fn verifies(&self, cx: &ClusterCx<'_>, component: &ComponentReport) -> bool;

    /// What was done to the components, for messages: "after its restart".
    fn work(&self) -> String;

    /// Ends the turn of a verified host.
    fn complete(&self, _: &ClusterCx<'_>, host: &Host) -> Step {
        self.react(
            Reaction::EndTurn,
            format!("{} is ready {}", host.name, self.work()),
        )
    }

    fn react(&self, reaction: Reaction, cause: String) -> Step {
        match (reaction, self.journal()) {
            (Reaction::Fail, _) => Step::Fail(cause),
            (Reaction::RollBack(begin), _) => begin(cause),
            (Reaction::Wait, _) | (_, None) => Step::Wait(cause, None),
            (Reaction::EndTurn, Some(operation)) => advance(operation, "", None, cause),
            (Reaction::Halt(context), Some((id, _))) => halt(id, "", format!("{context}{cause}")),
        }
    }
}

/// The next step of the turn of `host_id`. It passes if no host is in turn.
pub(super) fn turn(cx: &ClusterCx<'_>, operation: &dyn Rolling, host_id: Option<u64>) -> Step {
    let Some(host_id) = host_id else {
        return Step::Passed;
    };
    match cx
        .state
        .host_by_id(host_id)
        .filter(|host| host.removal.is_none())
    {
        None => operation.react(
            Reaction::EndTurn,
            "the current host is being removed".to_owned(),
        ),
        Some(host) if operation.has_started() => verify(cx, operation, host),
        Some(host) => drain(cx, operation, host),
    }
}

fn drain(cx: &ClusterCx<'_>, operation: &dyn Rolling, host: &Host) -> Step {
    if operation.journal().is_some_and(|(_, record)| record.paused) {
        return operation.react(Reaction::EndTurn, "the restart is postponed".to_owned());
    }
    // A new leader has no reports yet.
    let reports_due_ms = cx.leader_since_ms + REPORT_FRESH_MS;
    match operation.blocker(cx, host) {
        Some(cause) if cx.now_ms < reports_due_ms => Step::Wait(cause, Some(reports_due_ms)),
        Some(cause) => operation.react(operation.policy().blocked, cause),
        None => undrained(cx, host).unwrap_or_else(|| operation.start(cx, host)),
    }
}

fn verify(cx: &ClusterCx<'_>, operation: &dyn Rolling, host: &Host) -> Step {
    let policy = operation.policy();
    let Some(report) = cx.report(host.id) else {
        let is_lost = cx.silent_ms(host.id) >= LOST_MS;
        let reaction = if is_lost { policy.lost } else { Reaction::Wait };
        return operation.react(reaction, cx.not_reporting(host));
    };
    if let Some(step) = operation.pending(cx, host, report) {
        return step;
    }
    let find = |test: &dyn Fn(&ComponentReport) -> bool| {
        let mut components = report.components.iter();
        components.find(|found| test(found) && operation.verifies(cx, found))
    };
    let late = policy
        .ready_within_ms
        .is_some_and(|limit_ms| worked_ms(cx, operation, host) >= limit_ms);
    if let Some(found) = find(&|found| {
        is_crash_looping(found) || (late && !is_healthy(found) && !is_busy(cx, host, found))
    }) {
        return operation.react(policy.failed, failure(host, found));
    }
    let (name, work) = (&host.name, operation.work());
    if let Some(found) = find(&|found| !is_healthy(found)) {
        let cause = format!(
            "{} of {name} is not ready {work}: {}",
            found.name, found.detail
        );
        return Step::Wait(cause, None);
    }
    if let Some(young) = find(&|found| found.pid.is_some() && found.ran_ms < VERIFY_MS) {
        let cause = format!(
            "{} of {name} is running {work}; waiting until it is stable",
            young.name
        );
        return Step::Wait(cause, Some(cx.now_ms + VERIFY_MS - young.ran_ms));
    }
    not_readmitted(cx, host, report).unwrap_or_else(|| operation.complete(cx, host))
}

/// Waits for the host's balancer, which needs several successful checks of an API server that is ready again. Until then, a cluster
/// whose other API servers are down or drained refuses its clients.
fn not_readmitted(cx: &ClusterCx<'_>, host: &Host, report: &HostReport) -> Option<Step> {
    let until_ms = cx.turn_since_ms? + READMIT_MS;
    let vip = report.vip.as_ref()?;
    let is_left_out =
        vip.backends.contains(&(host.name.clone(), false)) && !vip.busy.contains(&host.name);
    let server = cx.component(host.id, ComponentName::KubeApiserver)?;
    (is_left_out && is_healthy(server) && cx.now_ms < until_ms).then(|| {
        let cause = format!(
            "kube-apiserver of {} is ready; waiting until the balancer uses it",
            host.name
        );
        Step::Wait(cause, Some(until_ms))
    })
}

/// How long the host has had for its work. khavip's age stands for the host's uptime, so time switched off does not count.
/// A restore stops the components, so the time begins again at its last step.
pub(super) fn worked_ms(cx: &ClusterCx<'_>, operation: &dyn Rolling, host: &Host) -> u64 {
    let up_ms = cx
        .component(host.id, ComponentName::Khavip)
        .map_or(0, |khavip| khavip.ran_ms);
    let turn_ms = cx
        .now_ms
        .saturating_sub(cx.turn_since_ms.unwrap_or(cx.now_ms));
    let step = operation
        .journal()
        .and_then(|(_, record)| record.steps.last());
    let restore_times = cx
        .state
        .operations
        .values()
        .filter(|record| record.kind == OperationKind::Restore)
        .flat_map(|record| &record.steps)
        .map(|step| step.changed_at_ms);
    let step_ms = step.map_or(0, |step| {
        cx.wall_ms - restore_times.fold(step.started_at_ms, i64::max)
    });
    up_ms.min(turn_ms).min(u64::try_from(step_ms).unwrap_or(0))
}

/// Whether restarting these components moves etcd's leadership or the VIP. Requests in flight can fail at each move, so such a host
/// goes last, and the role moves only once.
pub(super) fn moves_a_role(
    cx: &ClusterCx<'_>,
    host: &Host,
    components: impl IntoIterator<Item = ComponentName>,
) -> bool {
    components.into_iter().any(|name| match name {
        ComponentName::Etcd => cx.etcd_health(host).is_some_and(|health| health.is_leader),
        ComponentName::Khavip => {
            cx.report(host.id)
                .and_then(|report| report.vip.as_ref()?.holder)
                == Some(host.id)
        }
        _ => false,
    })
}

/// Why the running operation of this kind must not take another host out of service.
pub(super) fn other_change(cx: &ClusterCx<'_>, kind: OperationKind) -> Option<String> {
    conflicts::blocker(cx.state, Wanted::NextTurn, Some(kind)).or_else(|| imminent_restart(cx))
}

/// An abort ends a turn, but a host that was told to restart still does, and its last report is from before that.
pub(super) fn imminent_restart(cx: &ClusterCx<'_>) -> Option<String> {
    if let Some(cause) = super::reboot::imminent(cx) {
        return Some(cause);
    }
    let restarting = cx.staying().into_iter().find(|host| {
        cx.report(host.id)
            .is_some_and(|report| report.restarts != host.restarts)
    })?;
    Some(format!(
        "{} is about to restart a component",
        restarting.name
    ))
}

/// Waits for a balancer that may still send new connections to the host.
fn undrained(cx: &ClusterCx<'_>, drained: &Host) -> Option<Step> {
    let until_ms = cx.turn_since_ms.unwrap_or(cx.now_ms) + DRAIN_MS;
    if drained.role == Role::Witness || !cx.state.is_drained(drained.id) || cx.now_ms >= until_ms {
        return None;
    }
    let sender = cx.hosts().into_iter().find(|host| {
        let balancer = cx.report(host.id).and_then(|report| report.vip.as_ref());
        balancer.is_none_or(|vip| !vip.draining.contains(&drained.name))
    })?;
    let cause = format!(
        "{} restarts when the balancer of {} has stopped sending it new connections",
        drained.name, sender.name
    );
    Some(Step::Wait(cause, Some(until_ms)))
}
