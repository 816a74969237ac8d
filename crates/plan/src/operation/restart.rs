//! `restart`: one component restarts on one host after the other. The leader also begins it by itself, before the in-memory
//! loopback certificate of an API server expires.

use khactl_errors::codes;
use khactl_model::automation::Proposal;
use khactl_model::command::{COMPONENT, Command, OperationKind};
use khactl_model::component::ComponentName;
use khactl_model::state::{CAUSE, DRAIN, Host, OperationState, RESTART};
use khactl_model::status::Problem;
use std::collections::BTreeMap;

use super::conflicts::{self, Wanted};
use super::health::{RestartVerdict, check_host_restart, targets};
use super::rolling::{self, Policy, READY_WITHIN_MS, Reaction};
use super::turns::{Precondition, Turns};
use super::{Run, StepDef, TURN, Table};
use crate::cluster::cx::ClusterCx;
use crate::cluster::step::{Intent, Step};

/// Up to Kubernetes 1.32 that certificate is valid for a year from the start of the process.
const API_SERVER_AGE_MAX_MS: u64 = 300 * 24 * 3_600_000;
/// From this age on it is a problem, whatever has kept the restart from happening.
const API_SERVER_OVERDUE_MS: u64 = 310 * 24 * 3_600_000;

pub(super) static TABLE: Table = Table {
    recheck: true,
    way_out: "`khactl operation abort ID` stops it",
    steps: &[
        StepDef::unjournaled(TURN, |cx, run| {
            turns(run).map_or(Step::Passed, |turns| turns.proceed(cx))
        })
        .reversible(),
        StepDef::unjournaled(DRAIN, drain_next).reversible(),
    ],
};

const POLICY: Policy = Policy {
    blocked: Reaction::EndTurn,
    lost: Reaction::Fail,
    failed: Reaction::Fail,
    ready_within_ms: Some(READY_WITHIN_MS),
};

/// Validates a restart on one host, or on all if `host_name` is empty.
pub fn check_restart(
    cx: &ClusterCx<'_>,
    component: ComponentName,
    host_name: &str,
) -> RestartVerdict {
    let conflict = conflicts::blocker(cx.state, Wanted::Operation(OperationKind::Restart), None);
    if let Some(why) = conflict.or_else(|| rolling::imminent_restart(cx)) {
        return RestartVerdict::Unsafe(why);
    }
    let verdicts = targets(cx, component, host_name).into_iter();
    verdicts
        .map(|host| check_host_restart(cx, component, host))
        .max()
        .unwrap_or_else(|| {
            let place = if host_name.is_empty() {
                "any host"
            } else {
                host_name
            };
            RestartVerdict::Unsafe(format!("khactl does not run {component} on {place}"))
        })
}

/// The command that begins a restart.
pub fn begin_restart(component: ComponentName, host_name: &str) -> Command {
    Command::BeginOperation {
        kind: OperationKind::Restart,
        host_name: host_name.to_owned(),
        params: BTreeMap::from([(COMPONENT.to_owned(), component.to_string())]),
    }
}

fn turns<'a>(run: &Run<'a>) -> Option<Turns<'a>> {
    let (id, record) = run.record?;
    Some(Turns {
        id,
        record,
        gate: Precondition::Safe,
        policy: POLICY,
    })
}

fn drain_next(cx: &ClusterCx<'_>, run: &Run<'_>) -> Step {
    let Some((component, turns)) =
        turns(run).and_then(|turns| Some((turns.record.component()?, turns)))
    else {
        return Step::Fail("this khad does not know the requested component".to_owned());
    };
    let mut due = targets(cx, component, &turns.record.host_name);
    if due.is_empty() {
        return Step::Fail(format!("no host is left to restart {component} on"));
    }
    let has_had_turn = |host: &Host| {
        let mut steps = turns.record.steps.iter();
        steps.any(|step| step.name == RESTART && step.text == host.name)
    };
    due.retain(|host| !has_had_turn(host));
    turns.begin(cx, None, &[component], due)
}

/// Begins the restart of an API server that has run for too long.
pub(super) fn before_loopback_expiry(cx: &ClusterCx<'_>) -> Step {
    let safe = |host: &&Host| {
        !matches!(
            check_host_restart(cx, ComponentName::KubeApiserver, host),
            RestartVerdict::Unsafe(_)
        )
    };
    match older_than(cx, API_SERVER_AGE_MAX_MS)
        .into_iter()
        .filter(safe)
        .find(|host| may_restart(cx, host) && !cx.is_overloaded())
    {
        None => Step::Passed,
        Some(host) => Intent::new(
            Proposal::RollingRestart,
            &host.name,
            "kube-apiserver has run for more than 300 days".to_owned(),
        )
        .propose(
            Command::BeginOperation {
                kind: OperationKind::Restart,
                host_name: host.name.clone(),
                params: BTreeMap::from([
                    (
                        COMPONENT.to_owned(),
                        ComponentName::KubeApiserver.to_string(),
                    ),
                    (CAUSE.to_owned(), "loopback-certificate".to_owned()),
                ]),
            },
            format!(
                "kube-apiserver of {} restarts before its loopback certificate expires",
                host.name
            ),
        ),
    }
}

fn older_than<'a>(cx: &ClusterCx<'a>, age_ms: u64) -> Vec<&'a Host> {
    let mut hosts = targets(cx, ComponentName::KubeApiserver, "");
    hosts.retain(|host| {
        let server = cx.component(host.id, ComponentName::KubeApiserver);
        server.is_some_and(|server| server.ran_ms >= age_ms)
    });
    hosts
}

/// Not again after an operator has aborted the automatic restart, until the API server is
/// restarted by command.
fn may_restart(cx: &ClusterCx<'_>, host: &Host) -> bool {
    let last = cx.state.operation_of(OperationKind::Restart, &host.name);
    let restarted_by = host.restarted_by(ComponentName::KubeApiserver);
    let declined = last.is_some_and(|(id, last)| {
        last.state == OperationState::Failed
            && last.params.contains_key(CAUSE)
            && restarted_by.is_none_or(|by| by < id)
    });
    !declined
}

pub(super) fn problems(cx: &ClusterCx<'_>) -> Vec<Problem> {
    let overdue = older_than(cx, API_SERVER_OVERDUE_MS);
    let left = older_than(cx, API_SERVER_AGE_MAX_MS)
        .into_iter()
        .filter(|host| !may_restart(cx, host) || overdue.contains(host));
    left.map(|host| {
        let text = "kube-apiserver has run for more than 300 days, and its loopback certificate \
            can expire after one year";
        Problem::new(codes::LOOPBACK_EXPIRES, text).on(&host.name)
    })
    .collect()
}
