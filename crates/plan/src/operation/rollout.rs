//! `rollout`: applies changed component arguments to one host at a time. The next host starts when all hosts are healthy, the previous
//! one runs with the new arguments, and the balancers have drained it. If an affected component crash-loops on an updated host, all
//! hosts roll back. After a recent exit, no further host is updated and the last one does not commit, because its commit discards the
//! revision to roll back to.
//!
//! A change that may have altered stored data is never rolled back: the rollout halts until the component runs, or until an
//! operator applies another spec.
//!
//! The same procedure applies when another version of khad renders different arguments from the same spec.
//!
//! ```text
//! all hosts healthy -> drain a host -> apply arguments -> ready -> commit -> next host
//!                      DrainHost       StepArguments      |        StepArguments
//!                                                         `-> crash loop -> previous arguments, with the reason
//!                                                                           ChangeArguments
//! ```

use khactl_errors::codes;
use khactl_model::automation::Proposal;
use khactl_model::command::{Command, OperationKind};
use khactl_model::component::ComponentName;
use khactl_model::etcd::NOSPACE;
use khactl_model::facts::{ComponentReport, ComponentState, HostReport};
use khactl_model::spec::ValidSpec;
use khactl_model::state::{DRAIN, Host, Operation};
use khactl_model::status::Problem;
use std::collections::BTreeSet;

use super::conflicts::{self, Wanted};
use super::health::{
    has_exited_repeatedly, is_busy, is_crash_looping, is_healthy, relies_on_maintenance,
};
use super::rolling::{self, Policy, Reaction, Rolling};
use super::{Run, StepDef, TURN, Table};
use crate::cluster::alarms;
use crate::cluster::cx::ClusterCx;
use crate::cluster::step::{Intent, Step};
use crate::effect::Effect;
use crate::host::etcd::quota_bytes;
use crate::spec::change::{
    encryption_differs, restarted_components, storage_flag_changed, with_arguments_of,
};

/// Its entries journal the steps, once for each host. It is not aborted, but superseded by a newer one.
pub(super) static TABLE: Table = Table {
    recheck: true,
    way_out: "`khactl config rollback` replaces it, and `khactl remove` removes a host that is permanently lost",
    steps: &[
        StepDef::unjournaled("roll-back", |cx, _| {
            roll_back_failed_host(cx).unwrap_or(Step::Passed)
        }),
        StepDef::unjournaled(TURN, |cx, _| turn(cx)),
        StepDef::unjournaled(DRAIN, |cx, _| drain_next(cx)),
    ],
};

/// The only entry that ends a turn also discards the arguments to roll back to, so a rollout keeps its turn until the host is
/// verified or removed. A crash loop that the arguments may have caused is rolled back before this policy applies.
const POLICY: Policy = Policy {
    blocked: Reaction::Wait,
    lost: Reaction::Wait,
    failed: Reaction::Wait,
    ready_within_ms: None,
};

/// Each host's argument revision is separate cluster state, so a rollout also runs without a record in the journal.
pub(super) fn run<'a>(cx: &ClusterCx<'a>) -> Run<'a> {
    Run {
        kind: OperationKind::Rollout,
        host: None,
        record: cx.state.running(OperationKind::Rollout),
    }
}

/// The argument revisions of a host's turn.
struct Turn {
    /// The revision that the host had before its turn.
    previous: u64,
    /// The revision that it has been told to run.
    current: u64,
    newest: u64,
}

fn turn(cx: &ClusterCx<'_>) -> Step {
    let arguments = &cx.state.arguments;
    let step = cx.staying().into_iter().find_map(|host| {
        let own = arguments.hosts.get(&host.id)?;
        let turn = Turn {
            previous: own.before?,
            current: own.revision,
            newest: arguments.revision,
        };
        Some(rolling::turn(cx, &turn, Some(host.id)))
    });
    step.unwrap_or(Step::Passed)
}

impl Rolling for Turn {
    fn policy(&self) -> Policy {
        POLICY
    }

    fn journal(&self) -> Option<(u64, &Operation)> {
        None
    }

    fn has_started(&self) -> bool {
        self.current == self.newest
    }

    /// A host that runs superseded arguments gets the newest at once, because they may be its rollback.
    fn blocker(&self, cx: &ClusterCx<'_>, host: &Host) -> Option<String> {
        (self.current == self.previous)
            .then(|| wait_reason(cx, host))
            .flatten()
    }

    fn start(&self, _: &ClusterCx<'_>, host: &Host) -> Step {
        apply_arguments(host, self.newest)
    }

    fn pending(&self, cx: &ClusterCx<'_>, host: &Host, report: &HostReport) -> Option<Step> {
        if report.arguments == self.newest {
            return roll_back_on_crash_loop(cx, host, report, self.previous);
        }
        let cause = format!(
            "{} is applying the arguments of revision {}",
            host.name, self.newest
        );
        Some(Step::Wait(cause, None))
    }

    fn verifies(&self, cx: &ClusterCx<'_>, component: &ComponentReport) -> bool {
        !awaits_quota(cx, component) && !suffers_from_overload(cx, component)
    }

    fn work(&self) -> String {
        format!("with the arguments of revision {}", self.newest)
    }

    fn complete(&self, cx: &ClusterCx<'_>, host: &Host) -> Step {
        commit_arguments(cx, host, self.newest)
    }
}

fn drain_next(cx: &ClusterCx<'_>) -> Step {
    // Update failing hosts first, because the others wait for them.
    let Some(next) = pending_hosts(cx).into_iter().min_by_key(|host| {
        let mut restarted = changed(cx, host).unwrap_or_default();
        // A renewal changes no spec.
        restarted.extend(
            cx.report(host.id)
                .iter()
                .flat_map(|report| &report.outdated),
        );
        (
            failing(cx, host).is_empty(),
            !is_swamped(cx, host),
            rolling::moves_a_role(cx, host, restarted),
        )
    }) else {
        return Step::Passed;
    };
    let conflict = conflicts::blocker(cx.state, Wanted::Operation(OperationKind::Rollout), None)
        .map(|cause| format!("{cause}; the rollout waits until it has finished or is paused"));
    match conflict.or_else(|| wait_reason(cx, next)) {
        Some(cause) => Step::Wait(cause, None),
        None => drain(next, cx.state.arguments.revision),
    }
}

/// Begins a rollout of the unchanged spec if components still run with arguments that another khad version rendered. They restart in
/// their host's turn, failing hosts first.
pub(super) fn renew(cx: &ClusterCx<'_>) -> Step {
    renewal(cx).unwrap_or(Step::Passed)
}

fn renewal(cx: &ClusterCx<'_>) -> Option<Step> {
    let hosts = cx.staying();
    let reports = || hosts.iter().filter_map(|host| cx.report(host.id));
    let mut waiting = hosts.clone();
    waiting.retain(|host| cx.report(host.id).is_some_and(awaits_turn));
    waiting.sort_by_key(|host| failing(cx, host).is_empty());
    let host = waiting.first()?;
    let versions: BTreeSet<&str> = reports().map(|report| report.version.as_str()).collect();
    // With mixed versions, another host's khad might render different arguments again.
    let mixed = (versions.len() > 1).then(|| "the hosts run different versions of khad".to_owned());
    let overload = (cx.is_overloaded() && failing(cx, host).is_empty())
        .then(|| "an API server is overloaded".to_owned());
    if let Some(why) = mixed.or(overload).or_else(|| health_blocker(cx, host)) {
        let why = format!("components of {} need a restart: {why}", host.name);
        return Some(Step::Wait(why, None));
    }
    let newest = cx.state.specs.last()?;
    let change = Command::ChangeArguments {
        based_on: newest.revision,
        yaml: newest.yaml.to_string(),
        why: String::new(),
    };
    let what = format!(
        "components of {} need a restart with this khad's arguments",
        host.name
    );
    let evidence = "components run with the arguments of another khad version".to_owned();
    Some(Intent::new(Proposal::RollingRestart, &host.name, evidence).propose(change, what))
}

/// Whether components of a host run with arguments that another khad version rendered.
fn awaits_turn(report: &HostReport) -> bool {
    let mut problems = report.problems.iter();
    problems.any(|problem| problem.code == codes::RESTART_PENDING)
}

/// Reports a rollout that has halted or was rolled back.
pub(super) fn problems(cx: &ClusterCx<'_>) -> Option<Problem> {
    halted(cx).or_else(|| rolled_back(cx))
}

/// A component keeps exiting with arguments that may have altered stored data.
fn halted(cx: &ClusterCx<'_>) -> Option<Problem> {
    let (host, failing, flag) = updated_hosts(cx).into_iter().find_map(|(host, report)| {
        if !report.components.iter().any(has_exited_repeatedly) {
            return None;
        }
        // The revision that `roll_back_on_crash_loop` is given for this host.
        let own = cx.state.arguments.hosts.get(&host.id)?;
        let previous =
            with_arguments_of_revision(cx, own.before.or_else(|| previous_revision(cx))?)?;
        let flag = storage_flag_changed(&previous, cx.spec)?.to_owned();
        let changed = restarted_components(&previous, cx.spec);
        let failing = report.components.iter().find(|found| {
            !is_healthy(found)
                && has_exited_repeatedly(found)
                && changed.iter().any(|name| can_affect(*name, found.name))
        })?;
        Some((host, failing.name, flag))
    })?;
    let text = format!(
        "the rollout of spec revision {} has halted because {failing} keeps exiting; it is not \
         rolled back, because --{flag} may already have altered stored data",
        cx.state.arguments.revision
    );
    Some(
        Problem::new(codes::ROLLOUT_HALTED, text)
            .on(&host.name)
            .fact("COMPONENT", failing),
    )
}

fn rolled_back(cx: &ClusterCx<'_>) -> Option<Problem> {
    let rollback = cx.state.arguments.rolled_back.as_ref()?;
    let text = format!(
        "the arguments of spec revision {} were rolled back: {}",
        rollback.revision, rollback.why
    );
    Some(Problem::new(codes::ARGUMENTS_ROLLED_BACK, text))
}

/// The hosts that have not applied the newest arguments.
fn pending_hosts<'a>(cx: &ClusterCx<'a>) -> Vec<&'a Host> {
    let arguments = &cx.state.arguments;
    let mut hosts = cx.staying();
    hosts.retain(|host| {
        let own = arguments.hosts.get(&host.id);
        own.is_some_and(|own| own.revision != arguments.revision)
    });
    hosts
}

/// Commits a host's new arguments. Bad arguments may crash a component only while it is the elected leader, and leadership then moves
/// to a host with the old ones. They are therefore verified only once the last host has them too.
fn commit_arguments(cx: &ClusterCx<'_>, host: &Host, newest: u64) -> Step {
    let exit = pending_hosts(cx)
        .is_empty()
        .then(|| recent_exit(cx))
        .flatten();
    if let Some(exit) = exit {
        let why = format!(
            "{}, the last host, commits the arguments of revision {newest} once they are verified: {exit}",
            host.name
        );
        return Step::Wait(why, None);
    }
    Step::Do(
        Effect::Propose(Command::StepArguments {
            host_id: host.id,
            revision: newest,
            keep: true,
        }),
        format!("{} runs with the arguments of revision {newest}", host.name),
    )
}

/// Why the next host must wait. All hosts must be healthy, because otherwise the restart would take a second one down. Components that
/// fail on the next host are exempt, on any host, because the new arguments may fix them.
fn wait_reason(cx: &ClusterCx<'_>, next: &Host) -> Option<String> {
    Some(format!(
        "{} applies the arguments of revision {} when all hosts are ready: {}",
        next.name,
        cx.state.arguments.revision,
        health_blocker(cx, next)?
    ))
}

fn health_blocker(cx: &ClusterCx<'_>, next: &Host) -> Option<String> {
    let hosts = cx.staying();
    let failing = failing(cx, next);
    rolling::other_change(cx, OperationKind::Rollout)
        .or_else(|| {
            hosts
                .iter()
                .find_map(|host| unhealthy_reason(cx, host, &failing))
        })
        .or_else(|| {
            recent_exit(cx)
                .or_else(|| {
                    cx.health
                        .blocks_stop(cx.state, next.id)
                        .filter(|_| may_restart_etcd(cx, next))
                })
                .or_else(|| relies_on_maintenance(cx, next))
                .or_else(|| has_last_ready_server(cx, next))
                .filter(|_| failing.is_empty())
        })
}

/// Whether the host's API server is so busy that it is not ready.
fn is_swamped(cx: &ClusterCx<'_>, host: &Host) -> bool {
    let mut components = cx
        .report(host.id)
        .into_iter()
        .flat_map(|report| &report.components);
    components.any(|found| !is_healthy(found) && is_busy(cx, host, found))
}

fn has_last_ready_server(cx: &ClusterCx<'_>, next: &Host) -> Option<String> {
    let mut servers = cx.staying();
    servers.retain(|host| host.role == khactl_model::state::Role::ControlPlane);
    let is_last = servers.len() > 1
        && servers
            .iter()
            .all(|host| (host.id == next.id) != is_swamped(cx, host));
    is_last.then(|| format!("{} has the only ready API server", next.name))
}

fn may_restart_etcd(cx: &ClusterCx<'_>, host: &Host) -> bool {
    let is_outdated =
        |report: &HostReport| awaits_turn(report) || report.outdated.contains(&ComponentName::Etcd);
    cx.report(host.id).is_none_or(is_outdated)
        || changed(cx, host).is_none_or(|names| names.contains(&ComponentName::Etcd))
}

fn has_lost_its_lease(component: &ComponentReport) -> bool {
    let cause = component
        .crash
        .as_ref()
        .and_then(|crash| crash.cause.as_ref());
    cause.is_some_and(|cause| cause.code == codes::CRASH_LEASE_LOST)
}

/// Whether an overload explains the state of a controller whose own arguments do not change. The rollout may be the cure.
fn suffers_from_overload(cx: &ClusterCx<'_>, component: &ComponentReport) -> bool {
    cx.is_overloaded()
        && matches!(
            component.name,
            ComponentName::KubeControllerManager | ComponentName::KubeScheduler
        )
        && (component.crash.is_none() || has_lost_its_lease(component))
        && previous_revision(cx)
            .and_then(|before| with_arguments_of_revision(cx, before))
            .is_some_and(|previous| {
                !restarted_components(&previous, cx.spec).contains(&component.name)
            })
}

fn drain(host: &Host, revision: u64) -> Step {
    Step::Do(
        Effect::Propose(Command::DrainHost {
            host_id: host.id,
            revision,
        }),
        format!(
            "{} is drained for the arguments of revision {revision}",
            host.name
        ),
    )
}

fn apply_arguments(host: &Host, revision: u64) -> Step {
    Step::Do(
        Effect::Propose(Command::StepArguments {
            host_id: host.id,
            revision,
            keep: false,
        }),
        format!(
            "{} is applying the arguments of revision {revision}",
            host.name
        ),
    )
}

/// Rolls the newest arguments back if a component crash-loops on a host that has already committed them.
fn roll_back_failed_host(cx: &ClusterCx<'_>) -> Option<Step> {
    let before = previous_revision(cx)?;
    let in_turn = cx.state.arguments.in_turn();
    let mut kept = updated_hosts(cx);
    kept.retain(|(host, _)| in_turn != Some(host.id));
    kept.into_iter()
        .find_map(|(host, report)| roll_back_on_crash_loop(cx, host, report, before))
}

/// Describes a component that has exited with the newest arguments and has not been stable since. This does not apply to a rollback to
/// arguments that the other hosts already run under another revision.
fn recent_exit(cx: &ClusterCx<'_>) -> Option<String> {
    let (host, exited) = updated_hosts(cx).into_iter().find_map(|(host, report)| {
        let mut found = report.components.iter();
        Some((
            host,
            found.find(|found| {
                found.crash.is_some()
                    && !awaits_quota(cx, found)
                    && !suffers_from_overload(cx, found)
            })?,
        ))
    })?;
    let before = previous_revision(cx)?;
    if cx.state.arguments.rolled_back.is_some() {
        with_arguments_of_revision(cx, before)?;
    }
    Some(format!(
        "{} of {} exited with the new arguments and has not yet stayed up for a minute",
        exited.name, host.name
    ))
}

/// The hosts that report the newest arguments during a rollout, with their reports.
fn updated_hosts<'a>(cx: &ClusterCx<'a>) -> Vec<(&'a Host, &'a HostReport)> {
    let arguments = &cx.state.arguments;
    cx.staying()
        .into_iter()
        .filter(|host| cx.state.arguments_of(host.id) == Some(arguments.revision))
        .filter_map(|host| Some((host, report_at_revision(cx, host, arguments.revision)?)))
        .collect()
}

/// The argument revision of the hosts that have not committed the newest one.
fn previous_revision(cx: &ClusterCx<'_>) -> Option<u64> {
    let arguments = &cx.state.arguments;
    cx.staying().into_iter().find_map(|host| {
        let own = arguments.hosts.get(&host.id)?;
        let before = own.before.unwrap_or(own.revision);
        (before != arguments.revision).then_some(before)
    })
}

/// The newest spec with the arguments of another revision; `None` if the arguments are the same.
fn with_arguments_of_revision(cx: &ClusterCx<'_>, revision: u64) -> Option<ValidSpec> {
    // A spec made from an older revision would drop what this leader cannot read.
    cx.state.specs.last()?.yaml.parsed()?;
    let mut specs = cx.state.specs.iter();
    let other = specs.find(|spec| spec.revision == revision)?;
    let next = with_arguments_of(cx.spec, other.yaml.parsed()?)?;
    (next != *cx.spec).then_some(next)
}

/// Proposes the newest spec with the previous arguments, if a component crash-loops and the change may be the cause.
fn roll_back_on_crash_loop(
    cx: &ClusterCx<'_>,
    host: &Host,
    report: &HostReport,
    before: u64,
) -> Option<Step> {
    // First, because reading the specs is slow.
    if !report.components.iter().any(is_crash_looping) {
        return None;
    }
    let next = with_arguments_of_revision(cx, before)?;
    let changed = restarted_components(&next, cx.spec);
    let mut exited = report
        .components
        .iter()
        .filter(|found| is_crash_looping(found))
        // A controller renews its Lease through any API server, so its loss says nothing about this host's.
        .filter(|found| !has_lost_its_lease(found) || changed.contains(&found.name))
        .filter(|found| found.name == ComponentName::Etcd || !only_raises_quota(&next, cx.spec));
    let exited = exited.find(|found| changed.iter().any(|name| can_affect(*name, found.name)))?;
    if let Some(flag) = storage_flag_changed(&next, cx.spec) {
        let why = format!(
            "{} of {} keeps exiting, and --{flag} is not rolled back automatically",
            exited.name, host.name
        );
        return Some(Step::Wait(why, None));
    }
    let crash = exited.crash.as_ref()?;
    let cause = crash.cause.as_ref().map_or("", |cause| cause.text.as_str());
    let mut why = format!(
        "{} on {} exited {}: {}",
        exited.name,
        host.name,
        khactl_errors::counted(crash.ends, "time", "times"),
        crash.how
    );
    if !cause.is_empty() {
        why = format!("{why}; {cause}");
    }
    let change = Command::ChangeArguments {
        based_on: cx.state.specs.last()?.revision,
        yaml: next.to_yaml(),
        why: why.clone(),
    };
    let what = "the previous arguments are restored".to_owned();
    Some(Intent::new(Proposal::RollBackArguments, &host.name, why).propose(change, what))
}

/// The host's report, if it is fresh and has this argument revision.
fn report_at_revision<'a>(
    cx: &ClusterCx<'a>,
    host: &Host,
    revision: u64,
) -> Option<&'a HostReport> {
    cx.report(host.id)
        .filter(|report| report.arguments == revision)
}

/// Why a host counts as unhealthy. `failing` are the components that the new arguments may fix, which are exempt.
fn unhealthy_reason(
    cx: &ClusterCx<'_>,
    host: &Host,
    failing: &BTreeSet<ComponentName>,
) -> Option<String> {
    let Some(report) = cx.report(host.id) else {
        return Some(format!("{} is not reporting", host.name));
    };
    let mut problems = report.problems.iter();
    if problems.any(|found| found.code == codes::SPEC_UNREADABLE) {
        return Some(format!("{} cannot read the active spec", host.name));
    }
    let exempt = |found: &ComponentReport| {
        let fails = failing.contains(&found.name)
            && (has_exited_repeatedly(found) || awaits_turn(report) || lacks_keys(cx, host, found));
        // A waiting component may depend on a failing one. A waiting etcd does not recover by itself.
        let waits = found.state == ComponentState::Waiting && found.name != ComponentName::Etcd;
        let stuck = does_not_serve(report, found)
            && failing.iter().any(|name| can_affect(*name, found.name));
        let busy = is_busy(cx, host, found) || suffers_from_overload(cx, found);
        fails || stuck || busy || (waits && !failing.is_empty()) || awaits_quota(cx, found)
    };
    let mut unhealthy = report.components.iter().filter(|found| !is_healthy(found));
    let found = unhealthy.find(|found| !exempt(found))?;
    Some(format!("{} of {} is not ready", found.name, host.name))
}

/// The host's failing components whose arguments are about to change, through the spec or through this khad version.
fn failing(cx: &ClusterCx<'_>, host: &Host) -> BTreeSet<ComponentName> {
    let report = cx.report(host.id);
    let renewed = report.is_some_and(awaits_turn);
    let failed: BTreeSet<ComponentName> = report
        .into_iter()
        .flat_map(|report| &report.components)
        .filter(|found| {
            !is_healthy(found)
                && (renewed
                    || has_exited_repeatedly(found)
                    || lacks_keys(cx, host, found)
                    || report.is_some_and(|report| does_not_serve(report, found)))
        })
        .map(|found| found.name)
        .collect();
    if failed.is_empty() || renewed {
        return failed;
    }
    let changed = changed(cx, host).unwrap_or_default();
    failed.intersection(&changed).copied().collect()
}

/// Whether a component has run for a minute and keeps failing its readiness probe.
fn does_not_serve(report: &HostReport, component: &ComponentReport) -> bool {
    let mut problems = report.problems.iter();
    problems.any(|found| {
        // The first agents gave the problem no subject.
        let is_unnamed = found.subject.is_empty() && component.state != ComponentState::Ready;
        found.code == codes::COMPONENT_NOT_READY
            && (found.subject == component.name.as_str() || is_unnamed)
    })
}

/// Whether a component may be unable to run until every etcd member has the higher quota that is being rolled out. An API server
/// may not start under NOSPACE, and the controllers need it.
fn awaits_quota(cx: &ClusterCx<'_>, component: &ComponentReport) -> bool {
    !matches!(component.name, ComponentName::Etcd | ComponentName::Khavip)
        && alarms::has_alarm(cx, NOSPACE)
        && previous_revision(cx)
            .and_then(|before| with_arguments_of_revision(cx, before))
            .is_some_and(|previous| only_raises_quota(&previous, cx.spec))
}

/// Such a change cannot be what makes another component than etcd exit.
fn only_raises_quota(previous: &ValidSpec, next: &ValidSpec) -> bool {
    let [one, other] = [previous, next].map(|spec| {
        let mut etcd = spec.control_plane.etcd.clone();
        etcd.extra_args.set("quota-backend-bytes", Vec::new());
        etcd
    });
    one == other
        && quota_bytes(previous) < quota_bytes(next)
        && restarted_components(previous, next) == BTreeSet::from([ComponentName::Etcd])
}

/// Whether a running API server still has the earlier encryption configuration. If it has started since others began to encrypt,
/// on a host that joined or rebooted, it never becomes ready and never exits: only its turn helps.
fn lacks_keys(cx: &ClusterCx<'_>, host: &Host, component: &ComponentReport) -> bool {
    component.name == ComponentName::KubeApiserver
        && component.pid.is_some()
        && spec_of(cx, host).is_some_and(|own| encryption_differs(&own, cx.spec))
}

/// The components whose arguments on this host differ from the newest spec.
fn changed(cx: &ClusterCx<'_>, host: &Host) -> Option<BTreeSet<ComponentName>> {
    Some(restarted_components(&spec_of(cx, host)?, cx.spec))
}

/// The spec whose arguments a host has during a rollout.
fn spec_of(cx: &ClusterCx<'_>, host: &Host) -> Option<ValidSpec> {
    let revision = cx.state.arguments_of(host.id)?;
    let mut specs = cx.state.specs.iter();
    let own = specs.find(|spec| spec.revision == revision)?;
    own.yaml.parsed().cloned()
}

/// Whether new arguments of `changed` can make `exited` exit: it is the same component, or depends on it.
fn can_affect(changed: ComponentName, exited: ComponentName) -> bool {
    let is_dependency = matches!(changed, ComponentName::Etcd | ComponentName::KubeApiserver);
    changed == exited || (is_dependency && changed < exited)
}
