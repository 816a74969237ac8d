//! The rollout of other arguments of components, host by host: the next one takes them only when every host is well, the one
//! before runs with them, and no balancer sends it anything new. If on a host that took them a component ends again and
//! again that they bear upon, everyone goes back; while one has ended and not run for long since, no other host takes them,
//! and the last one does not keep them: with its turn what to go back to is forgotten.
//!
//! A change that may have altered stored data is never rolled back: the rollout halts until the component runs, or until an
//! operator applies another spec.
//!
//! What another version of khad makes of the same arguments comes to running components in the same way.
//!
//! ```text
//! all hosts are well -> a host is drained -> it takes them -> it is ready -> it keeps them -> the next host
//!                       DrainHost            StepArguments    |              StepArguments
//!                                                             `-> it ends again and again -> the spec as before,
//!                                                                 ChangeArguments            with a reason
//! ```

use khactl_model::command::{Command, OperationKind};
use khactl_model::component::ComponentName;
use khactl_model::etcd::NOSPACE;
use khactl_model::facts::{ComponentReport, ComponentState, HostReport};
use khactl_model::spec::{ClusterSpec, ValidSpec};
use khactl_model::state::{DRAIN, Host, Operation};
use khactl_model::status::Problem;
use std::collections::BTreeSet;

use super::conflicts::{self, Wanted};
use super::health::{has_ended_too_often, is_crash_looping, is_well};
use super::rolling::{self, Policy, Reaction, Rolling};
use super::{Run, StepDef, TURN, Table};
use crate::effect::Effect;
use crate::encryption;
use crate::etcd::quota_bytes;
use crate::membership::{ClusterCx, Step, alarms};
use crate::problem;
use crate::spec_change::{restarted_components, storage_flag_changed, with_arguments_of};

/// Its entries journal the steps, once for each host. It is not aborted, but superseded by a newer one.
pub(super) static TABLE: Table = Table {
    recheck: true,
    way_out: "`khactl config rollback` replaces it, and `khactl remove` removes a host that is permanently lost",
    steps: &[
        StepDef::unjournaled("roll-back", |cx, _| regret(cx).unwrap_or(Step::Passed)),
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

/// Which host has which arguments is cluster state of its own, so a rollout also runs without a record in the journal.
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
            .then(|| held_up(cx, host))
            .flatten()
    }

    fn start(&self, _: &ClusterCx<'_>, host: &Host) -> Step {
        take(host, self.newest)
    }

    fn pending(&self, cx: &ClusterCx<'_>, host: &Host, report: &HostReport) -> Option<Step> {
        if report.arguments == self.newest {
            return back(cx, host, report, self.previous);
        }
        let cause = format!(
            "{} is applying the arguments of revision {}",
            host.name, self.newest
        );
        Some(Step::Wait(cause, None))
    }

    fn verifies(&self, cx: &ClusterCx<'_>, component: &ComponentReport) -> bool {
        !awaits_quota(cx, component)
    }

    fn work(&self) -> String {
        format!("with the arguments of revision {}", self.newest)
    }

    fn complete(&self, cx: &ClusterCx<'_>, host: &Host) -> Step {
        keep(cx, host, self.newest)
    }
}

fn drain_next(cx: &ClusterCx<'_>) -> Step {
    // Update failing hosts first, because the others wait for them.
    let Some(next) = left(cx)
        .into_iter()
        .min_by_key(|host| failing(cx, host).is_empty())
    else {
        return Step::Passed;
    };
    let conflict = conflicts::blocker(cx.state, Wanted::Operation(OperationKind::Rollout), None)
        .map(|cause| format!("{cause}; the rollout waits until it has finished or is paused"));
    match conflict.or_else(|| held_up(cx, next)) {
        Some(cause) => Step::Wait(cause, None),
        None => drain(next, cx.state.arguments.revision),
    }
}

/// The same arguments once more, where components have what another khad made of them: they are replaced when it is their host's
/// turn, those that do not serve first.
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
    // Another host's might want to have others yet.
    let mixed = (versions.len() > 1).then(|| "the hosts run different versions of khad".to_owned());
    if let Some(why) = mixed.or_else(|| hindrance(cx, host)) {
        let why = format!("components of {} need a restart: {why}", host.name);
        return Some(Step::Wait(why, None));
    }
    let newest = cx.state.specs.last()?;
    Some(Step::Do(
        Effect::Propose(Command::ChangeArguments {
            based_on: newest.revision,
            yaml: newest.yaml.clone(),
            why: String::new(),
        }),
        format!(
            "components of {} need a restart with this khad's arguments",
            host.name
        ),
    ))
}

/// Whether components of a host run with what another khad gave them.
fn awaits_turn(report: &HostReport) -> bool {
    let mut problems = report.problems.iter();
    problems.any(|problem| problem.code == problem::AWAITS_TURN)
}

/// What is to be told of a change that has halted or was rolled back.
pub(super) fn problems(cx: &ClusterCx<'_>) -> Option<Problem> {
    halted(cx).or_else(|| rolled_back(cx))
}

/// A component keeps exiting with arguments that may have altered stored data.
fn halted(cx: &ClusterCx<'_>) -> Option<Problem> {
    let (host, failing, flag) = having(cx).into_iter().find_map(|(host, report)| {
        // The revision that `back` is given for this host.
        let own = cx.state.arguments.hosts.get(&host.id)?;
        let previous = with_those_of(cx, own.before.or_else(|| before(cx))?)?;
        let flag = storage_flag_changed(&previous, cx.spec)?.to_owned();
        let changed = restarted_components(&previous, cx.spec);
        let failing = report.components.iter().find(|found| {
            !is_well(found)
                && has_ended_too_often(found)
                && changed.iter().any(|name| bears(*name, found.name))
        })?;
        Some((host, failing.name, flag))
    })?;
    Some(Problem {
        code: problem::ROLLOUT_HALTED.to_owned(),
        host: host.name.clone(),
        text: format!(
            "the rollout of spec revision {} has halted because {failing} keeps exiting; it is not rolled back, because \
             --{flag} may already have altered stored data",
            cx.state.arguments.revision
        ),
        advice: format!(
            "`khactl logs {failing} --host {}` shows the cause; fix it on that host and the rollout resumes, or apply a \
             corrected spec that can still read the stored data",
            host.name
        ),
    })
}

fn rolled_back(cx: &ClusterCx<'_>) -> Option<Problem> {
    let back = cx.state.arguments.rolled_back.as_ref()?;
    Some(Problem {
        code: problem::ARGUMENTS_TAKEN_BACK.to_owned(),
        host: String::new(),
        text: format!(
            "the arguments of spec revision {} were rolled back: {}",
            back.revision, back.why
        ),
        advice: "correct them, then run `khactl config apply -f cluster.yaml`; `khactl config history` shows \
            the revisions"
            .to_owned(),
    })
}

/// Hosts that have not taken the newest arguments.
fn left<'a>(cx: &ClusterCx<'a>) -> Vec<&'a Host> {
    let arguments = &cx.state.arguments;
    let mut hosts = cx.staying();
    hosts.retain(|host| {
        let own = arguments.hosts.get(&host.id);
        own.is_some_and(|own| own.revision != arguments.revision)
    });
    hosts
}

/// Arguments may end a component only while it leads, and from a host that has them the lead goes to one that has not: only when
/// the last host has them too it shows what they do.
fn keep(cx: &ClusterCx<'_>, host: &Host, newest: u64) -> Step {
    let doubt = left(cx).is_empty().then(|| unproven(cx)).flatten();
    if let Some(doubt) = doubt {
        let why = format!(
            "{}, the last host, commits the arguments of revision {newest} once they are verified: {doubt}",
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

/// Waits for all hosts to be well: with one that is lost, a restart would make two. What fails on the next host itself is not
/// waited for, nor the same elsewhere: these arguments may be what mends it.
fn held_up(cx: &ClusterCx<'_>, next: &Host) -> Option<String> {
    Some(format!(
        "{} applies the arguments of revision {} when all hosts are ready: {}",
        next.name,
        cx.state.arguments.revision,
        hindrance(cx, next)?
    ))
}

fn hindrance(cx: &ClusterCx<'_>, next: &Host) -> Option<String> {
    let hosts = cx.staying();
    let failing = failing(cx, next);
    rolling::other_change(cx, OperationKind::Rollout)
        .or_else(|| hosts.iter().find_map(|host| unwell(cx, host, &failing)))
        .or_else(|| failing.is_empty().then(|| unproven(cx)).flatten())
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

fn take(host: &Host, revision: u64) -> Step {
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

/// Takes the newest arguments back where a host has kept them and cannot do with them after all.
fn regret(cx: &ClusterCx<'_>) -> Option<Step> {
    let before = before(cx)?;
    let in_turn = cx.state.arguments.in_turn();
    let mut kept = having(cx);
    kept.retain(|(host, _)| in_turn != Some(host.id));
    kept.into_iter()
        .find_map(|(host, report)| back(cx, host, report, before))
}

/// A component that has ended since its host took the newest arguments, and has not run for long enough to forget that. Where
/// those were taken back to what the others have by another revision, they have them already.
fn unproven(cx: &ClusterCx<'_>) -> Option<String> {
    let (host, ended) = having(cx).into_iter().find_map(|(host, report)| {
        let mut found = report.components.iter();
        Some((
            host,
            found.find(|found| found.crash.is_some() && !awaits_quota(cx, found))?,
        ))
    })?;
    let before = before(cx)?;
    if cx.state.arguments.rolled_back.is_some() {
        with_those_of(cx, before)?;
    }
    Some(format!(
        "{} of {} exited with the new arguments and has not yet stayed up for a minute",
        ended.name, host.name
    ))
}

/// Hosts that have taken the newest arguments while not all have kept them, with what they report of them.
fn having<'a>(cx: &ClusterCx<'a>) -> Vec<(&'a Host, &'a HostReport)> {
    let arguments = &cx.state.arguments;
    cx.staying()
        .into_iter()
        .filter(|host| cx.state.arguments_of(host.id) == Some(arguments.revision))
        .filter_map(|host| Some((host, taken(cx, host, arguments.revision)?)))
        .collect()
}

/// The revision whose arguments those have who have not kept the newest.
fn before(cx: &ClusterCx<'_>) -> Option<u64> {
    let arguments = &cx.state.arguments;
    cx.staying().into_iter().find_map(|host| {
        let own = arguments.hosts.get(&host.id)?;
        let before = own.before.unwrap_or(own.revision);
        (before != arguments.revision).then_some(before)
    })
}

/// The newest spec with the arguments of another revision; `None` if these are no others.
fn with_those_of(cx: &ClusterCx<'_>, revision: u64) -> Option<ValidSpec> {
    // A spec made from an older revision would drop what this leader cannot read.
    ClusterSpec::parse_in_force(cx.state.spec_yaml()?).ok()?;
    let mut specs = cx.state.specs.iter();
    let other = specs.find(|spec| spec.revision == revision)?;
    let other = ClusterSpec::parse_in_force(&other.yaml).ok()?;
    let next = with_arguments_of(cx.spec, &other)?;
    (next != *cx.spec).then_some(next)
}

/// The newest spec with the arguments that worked, where a component ends again and again that these may be the fault of.
fn back(cx: &ClusterCx<'_>, host: &Host, report: &HostReport, before: u64) -> Option<Step> {
    let next = with_those_of(cx, before)?;
    let changed = restarted_components(&next, cx.spec);
    let mut ended = report
        .components
        .iter()
        .filter(|found| is_crash_looping(found))
        .filter(|found| found.name == ComponentName::Etcd || !only_raises_quota(&next, cx.spec));
    let ended = ended.find(|found| changed.iter().any(|name| bears(*name, found.name)))?;
    if let Some(flag) = storage_flag_changed(&next, cx.spec) {
        let why = format!(
            "{} of {} keeps exiting, and --{flag} is not rolled back automatically",
            ended.name, host.name
        );
        return Some(Step::Wait(why, None));
    }
    let crash = ended.crash.as_ref()?;
    let cause = crash.cause.as_ref().map_or("", |cause| cause.text.as_str());
    let mut why = format!(
        "{} on {} exited {} times: {}",
        ended.name, host.name, crash.ends, crash.how
    );
    if !cause.is_empty() {
        why = format!("{why}; {cause}");
    }
    Some(Step::Do(
        Effect::Propose(Command::ChangeArguments {
            based_on: cx.state.specs.last()?.revision,
            yaml: next.to_yaml(),
            why: why.clone(),
        }),
        why,
    ))
}

/// The host's report, if it is of the present and made with these arguments.
fn taken<'a>(cx: &ClusterCx<'a>, host: &Host, revision: u64) -> Option<&'a HostReport> {
    cx.report(host.id)
        .filter(|report| report.arguments == revision)
}

/// What is wrong with a host; `failing` is what other arguments may mend.
fn unwell(cx: &ClusterCx<'_>, host: &Host, failing: &BTreeSet<ComponentName>) -> Option<String> {
    let Some(report) = cx.report(host.id) else {
        return Some(format!("{} is not reporting", host.name));
    };
    let mut problems = report.problems.iter();
    if problems.any(|found| found.code == problem::SPEC_UNREADABLE) {
        return Some(format!("{} cannot read the active spec", host.name));
    }
    let forgiven = |found: &ComponentReport| {
        let fails = failing.contains(&found.name)
            && (has_ended_too_often(found) || awaits_turn(report) || lacks_keys(cx, host, found));
        // For what fails, perhaps; etcd waits for nothing that comes by itself.
        let waits = found.state == ComponentState::Waiting && found.name != ComponentName::Etcd;
        let stuck =
            does_not_serve(report, found) && failing.iter().any(|name| bears(*name, found.name));
        fails || stuck || (waits && !failing.is_empty()) || awaits_quota(cx, found)
    };
    let mut wrong = report.components.iter().filter(|found| !is_well(found));
    let found = wrong.find(|found| !forgiven(found))?;
    Some(format!("{} of {} is not ready", found.name, host.name))
}

/// Components of that host that do not serve now and are to have other arguments: by the spec, where they end again and again, or by
/// this khad.
fn failing(cx: &ClusterCx<'_>, host: &Host) -> BTreeSet<ComponentName> {
    let report = cx.report(host.id);
    let renewed = report.is_some_and(awaits_turn);
    let ending: BTreeSet<ComponentName> = report
        .into_iter()
        .flat_map(|report| &report.components)
        .filter(|found| {
            !is_well(found)
                && (renewed
                    || has_ended_too_often(found)
                    || lacks_keys(cx, host, found)
                    || report.is_some_and(|report| does_not_serve(report, found)))
        })
        .map(|found| found.name)
        .collect();
    if ending.is_empty() || renewed {
        return ending;
    }
    let changed = changed(cx, host).unwrap_or_default();
    ending.intersection(&changed).copied().collect()
}

/// Whether a component has run for a minute and keeps failing its readiness probe.
fn does_not_serve(report: &HostReport, component: &ComponentReport) -> bool {
    let mut problems = report.problems.iter();
    problems.any(|found| {
        found.code == problem::DOES_NOT_SERVE && found.text.starts_with(component.name.as_str())
    })
}

/// Whether a component may be unable to run until every etcd member has the higher quota that is being rolled out. An API server
/// may not start under NOSPACE, and the controllers need it.
fn awaits_quota(cx: &ClusterCx<'_>, component: &ComponentReport) -> bool {
    !matches!(component.name, ComponentName::Etcd | ComponentName::Khavip)
        && alarms::has_alarm(cx, NOSPACE)
        && before(cx)
            .and_then(|before| with_those_of(cx, before))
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
        && spec_of(cx, host).is_some_and(|own| encryption::differs(&own, cx.spec))
}

/// Components that have other arguments in the newest spec than on that host.
fn changed(cx: &ClusterCx<'_>, host: &Host) -> Option<BTreeSet<ComponentName>> {
    Some(restarted_components(&spec_of(cx, host)?, cx.spec))
}

/// The spec whose arguments a host has during a rollout.
fn spec_of(cx: &ClusterCx<'_>, host: &Host) -> Option<ValidSpec> {
    let revision = cx.state.arguments_of(host.id)?;
    let mut specs = cx.state.specs.iter();
    let own = specs.find(|spec| spec.revision == revision)?;
    ClusterSpec::parse_in_force(&own.yaml).ok()
}

/// Whether other arguments of `changed` may be what ends `ended`: they are its own, or those of what it stands on.
fn bears(changed: ComponentName, ended: ComponentName) -> bool {
    let carries = matches!(changed, ComponentName::Etcd | ComponentName::KubeApiserver);
    changed == ended || (carries && changed < ended)
}
