//! `restart`: one component restarts on one host after the other. The leader also begins it by itself, before the in-memory
//! loopback certificate of an API server expires.

use khactl_model::command::{COMPONENT, Command, OperationKind};
use khactl_model::component::ComponentName;
use khactl_model::facts::ComponentState;
use khactl_model::state::{
    CAUSE, DRAIN, EtcdStage, Host, Operation, OperationState, RESTART, Role,
};
use khactl_model::status::Problem;
use std::collections::BTreeMap;

use super::rolling::{self, is_crash_looping};
use super::{Journal, Run, StepDef, Table};
use crate::effect::Effect;
use crate::membership::quorum::Group;
use crate::membership::{ClusterCx, Step};
use crate::problem;

/// Up to Kubernetes 1.32 that certificate is valid for a year from the start of the process.
const API_SERVER_AGE_MAX_MS: u64 = 300 * 24 * 3_600_000;
/// From this age on it is a problem, whatever has kept the restart from happening.
const API_SERVER_OVERDUE_MS: u64 = 310 * 24 * 3_600_000;

/// Its entries journal the steps, once for each host.
pub(super) static TABLE: Table = Table {
    recheck: true,
    steps: &[
        StepDef::new(DRAIN, drain)
            .reversible()
            .journal(Journal::Never),
        StepDef::new(RESTART, restart)
            .reversible()
            .journal(Journal::Never),
        StepDef::new("verify", verify)
            .reversible()
            .journal(Journal::Never),
    ],
};

/// What a restart would do to the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RestartVerdict {
    /// Others serve meanwhile.
    Safe,
    /// The cluster has no second instance, so the operator has to accept an interruption.
    Interrupts(String),
    /// It must not happen now: why.
    Unsafe(String),
}

/// Validates a restart on one host, or on all if `host_name` is empty.
pub fn judge_restart(
    cx: &ClusterCx<'_>,
    component: ComponentName,
    host_name: &str,
) -> RestartVerdict {
    // The other change may be paused or halted, and this one would then take place unattended.
    if let Some(why) = rolling::other_change(cx, None) {
        return RestartVerdict::Unsafe(why);
    }
    let verdicts = targets(cx, component, host_name).into_iter();
    verdicts
        .map(|host| judge_host(cx, component, host))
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

fn targets<'a>(cx: &ClusterCx<'a>, component: ComponentName, host_name: &str) -> Vec<&'a Host> {
    let mut hosts = cx.staying();
    hosts.retain(|host| {
        let runs = match component {
            ComponentName::Khavip => true,
            ComponentName::Etcd => host.etcd.stage == EtcdStage::Voter,
            _ => host.etcd.stage == EtcdStage::Voter && host.role == Role::ControlPlane,
        };
        runs && (host_name.is_empty() || host.name == host_name)
    });
    hosts
}

fn is_ready(cx: &ClusterCx<'_>, host: &Host, component: ComponentName) -> bool {
    cx.component(host.id, component)
        .is_some_and(|found| found.state == ComponentState::Ready)
}

pub(super) fn judge_host(
    cx: &ClusterCx<'_>,
    component: ComponentName,
    host: &Host,
) -> RestartVerdict {
    let name = &host.name;
    if cx.report(host.id).is_none() {
        return RestartVerdict::Unsafe(cx.not_reporting(host));
    }
    // What does not run cannot be lost. What runs and fails its probe may still vote.
    let process = cx.component(host.id, component);
    if process.is_none_or(|found| found.pid.is_none()) {
        return RestartVerdict::Safe;
    }
    let (group, service) = match component {
        ComponentName::Khavip => (Some(Group::Lease), component),
        // An API server uses its own host's member alone.
        ComponentName::Etcd => (Some(Group::Etcd), ComponentName::KubeApiserver),
        _ => (None, component),
    };
    if let Some(group) = group.filter(|_| cx.state.hosts.len() > 1) {
        let meanwhile = group.while_down(cx, host.id);
        if !meanwhile.has_majority() {
            return RestartVerdict::Unsafe(format!(
                "while {component} of {name} restarts, {} would lose quorum: {}",
                group.name(),
                meanwhile.in_words()
            ));
        }
    }
    let mut others = targets(cx, service, "");
    others.retain(|other| other.id != host.id);
    if others.is_empty() {
        RestartVerdict::Interrupts(format!(
            "only {name} runs {service}, which is unavailable during the restart"
        ))
    } else if is_ready(cx, host, service)
        && !others.iter().any(|other| is_ready(cx, other, service))
    {
        RestartVerdict::Unsafe(format!("{service} is ready on no host but {name}"))
    } else {
        RestartVerdict::Safe
    }
}

/// The operation as its steps need it.
struct Restart<'a> {
    id: u64,
    record: &'a Operation,
    component: ComponentName,
}

impl<'a> Restart<'a> {
    fn of(run: &Run<'a>) -> Option<Self> {
        let (id, record) = run.record?;
        let component = record.component()?;
        Some(Self {
            id,
            record,
            component,
        })
    }

    fn in_turn<'c>(&self, cx: &ClusterCx<'c>) -> Option<&'c Host> {
        cx.state
            .host_by_id(self.record.cursor?)
            .filter(|host| host.removal.is_none())
    }

    fn has_told(&self, host: &Host) -> bool {
        host.restarts.get(&self.component) == Some(&self.id)
    }

    /// Ends the present step and begins `step` on `host`; without a host it ends the turn.
    fn advance(&self, step: &str, host: Option<&Host>, what: String) -> Step {
        super::advance((self.id, self.record), step, host, what)
    }

    /// Waits while the restart on that host would not be safe. An interruption was accepted when the operation began.
    fn held_up(&self, cx: &ClusterCx<'_>, host: &Host) -> Option<Step> {
        let why = match judge_host(cx, self.component, host) {
            RestartVerdict::Unsafe(why) => why,
            _ => rolling::other_change(cx, self.record.cursor)?,
        };
        Some(Step::Wait(
            format!("{} of {} restarts later: {why}", self.component, host.name),
            None,
        ))
    }
}

fn drain(cx: &ClusterCx<'_>, run: &Run<'_>) -> Step {
    let Some(restart) = Restart::of(run) else {
        return Step::Fail("this khad does not know the requested component".to_owned());
    };
    if restart.record.cursor.is_some() {
        return match restart.in_turn(cx) {
            Some(_) => Step::Passed,
            None => restart.advance("", None, "the current host is being removed".to_owned()),
        };
    }
    let mut left = targets(cx, restart.component, &restart.record.host_name);
    if left.is_empty() {
        return Step::Fail(format!(
            "no host is left to restart {} on",
            restart.component
        ));
    }
    left.retain(|host| !restart.has_told(host));
    // An unhealthy instance first: the others may be waiting for it.
    left.sort_by_key(|host| {
        (
            cx.report(host.id).is_none(),
            is_ready(cx, host, restart.component),
        )
    });
    let Some(host) = left.first() else {
        return Step::Passed;
    };
    let begin = || restart.advance(DRAIN, Some(host), format!("{} is drained", host.name));
    restart.held_up(cx, host).unwrap_or_else(begin)
}

fn restart(cx: &ClusterCx<'_>, run: &Run<'_>) -> Step {
    let next = Restart::of(run).and_then(|restart| {
        let host = restart.in_turn(cx).filter(|host| !restart.has_told(host))?;
        let what = format!("{} of {} restarts", restart.component, host.name);
        let wait = restart
            .held_up(cx, host)
            .or_else(|| rolling::undrained(cx, host));
        Some(wait.unwrap_or_else(|| restart.advance(RESTART, Some(host), what)))
    });
    next.unwrap_or(Step::Passed)
}

fn verify(cx: &ClusterCx<'_>, run: &Run<'_>) -> Step {
    let Some((host, restart)) =
        Restart::of(run).and_then(|restart| Some((restart.in_turn(cx)?, restart)))
    else {
        return Step::Passed;
    };
    let (component, name) = (restart.component, &host.name);
    let Some(report) = cx.report(host.id) else {
        return Step::Wait(cx.not_reporting(host), None);
    };
    if report.restarts.get(&component) != Some(&restart.id) {
        return Step::Wait(format!("{component} of {name} restarts"), None);
    }
    let restarted = report
        .components
        .iter()
        .filter(|found| found.name == component);
    if restarted.clone().any(is_crash_looping) {
        return Step::Fail(format!(
            "{component} of {name} keeps exiting; see `khactl logs {component} --host {name}`"
        ));
    }
    rolling::unverified(cx, host, restarted, "after its restart").unwrap_or_else(|| {
        restart.advance("", None, format!("{component} of {name} has restarted"))
    })
}

/// Begins the restart of an API server that has run for too long.
pub(super) fn before_loopback_expiry(cx: &ClusterCx<'_>) -> Step {
    let safe = |host: &&Host| {
        !matches!(
            judge_host(cx, ComponentName::KubeApiserver, host),
            RestartVerdict::Unsafe(_)
        )
    };
    match older_than(cx, API_SERVER_AGE_MAX_MS)
        .into_iter()
        .filter(safe)
        .find(|host| may_restart(cx, host))
    {
        None => Step::Passed,
        Some(host) => Step::Do(
            Effect::Propose(Command::BeginOperation {
                kind: OperationKind::Restart,
                host_name: host.name.clone(),
                params: BTreeMap::from([
                    (
                        COMPONENT.to_owned(),
                        ComponentName::KubeApiserver.to_string(),
                    ),
                    (CAUSE.to_owned(), "loopback-certificate".to_owned()),
                ]),
            }),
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

/// Not at level 0, and not again after an operator has aborted the automatic restart, until the API server is restarted by command.
fn may_restart(cx: &ClusterCx<'_>, host: &Host) -> bool {
    let last = cx.state.operation_of(OperationKind::Restart, &host.name);
    let restarted_by = host.restarted_by(ComponentName::KubeApiserver);
    let declined = last.is_some_and(|(id, last)| {
        last.state == OperationState::Failed
            && last.params.contains_key(CAUSE)
            && restarted_by.is_none_or(|by| by < id)
    });
    cx.state.feature_level > 0 && !declined
}

pub(super) fn problems(cx: &ClusterCx<'_>) -> Vec<Problem> {
    let overdue = older_than(cx, API_SERVER_OVERDUE_MS);
    let left = older_than(cx, API_SERVER_AGE_MAX_MS)
        .into_iter()
        .filter(|host| !may_restart(cx, host) || overdue.contains(host));
    left.map(|host| Problem {
        code: problem::LOOPBACK_EXPIRES.to_owned(),
        host: host.name.clone(),
        text: "kube-apiserver has run for more than 300 days, and its loopback certificate can expire after one year".to_owned(),
        advice: if cx.state.feature_level == 0 {
            "run `khactl upgrade features`; khad then restarts it".to_owned()
        } else {
            format!("run `khactl restart kube-apiserver --host {}`", host.name)
        },
    })
    .collect()
}
