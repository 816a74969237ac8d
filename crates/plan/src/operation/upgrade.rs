//! `upgrade`: etcd, the API servers and then the controllers move to another bundle, one host at a time. A rollback takes the same
//! turns in the reverse order, so no controller is ever newer than an API server. Finalizing takes them again, without emulation.
//! After the bundle is replaced, every component takes its turn again.

use khactl_model::command::{Command, UpgradeCommand};
use khactl_model::component::ComponentName::{
    self, Etcd, KubeApiserver, KubeControllerManager, KubeScheduler,
};
use khactl_model::facts::ComponentReport;
use khactl_model::spec::KubernetesVersion;
use khactl_model::state::{Host, RESTART, Stage, Upgrade};

use super::rolling::{is_crash_looping, is_well};
use super::turns::{Gate, READY_WITHIN_MS, Turns, failure, unready};
use super::{Journal, Run, StepDef, Table, advance};
use crate::effect::Effect;
use crate::membership::{ClusterCx, Step};

/// The step in which every host fetches and verifies the new bundle.
pub const DISTRIBUTE: &str = "distribute";
/// The step with which a rollback begins.
const ROLL_BACK: &str = "roll-back";
/// How long a rollback waits for a restart that was under way.
const ABANDONED_MS: u64 = 20_000;

type Group = (&'static str, &'static [ComponentName]);

/// What restarts together. The first component decides whether a host is due. An API server uses only its own host's etcd member,
/// so it stops meanwhile, which moves its clients to the other hosts.
const GROUPS: [Group; 3] = [
    ("etcd", &[Etcd, KubeApiserver]),
    ("kube-apiserver", &[KubeApiserver]),
    ("controllers", &[KubeControllerManager, KubeScheduler]),
];

/// Its entries journal the steps.
pub(super) static TABLE: Table = Table {
    recheck: true,
    steps: &[StepDef::new("upgrade", plan).journal(Journal::Never)],
};

fn plan(cx: &ClusterCx<'_>, run: &Run<'_>) -> Step {
    let Some(((id, record), upgrade)) = run.record.zip(cx.state.upgrades.current.as_ref()) else {
        return Step::Fail("there is no upgrade".to_owned());
    };
    let back = upgrade.goal == Stage::Old;
    // Both have to get past a component that has failed.
    let gate = if back || cx.state.upgrade_bundle_is_replaced() {
        Gate::Safe
    } else {
        Gate::AllReady
    };
    let turns = Turns { id, record, gate };
    if back && !cx.state.upgrade_is_reversible() {
        let why = "the last etcd member of the old minor version is gone, so the rollback cannot continue; \
            complete the upgrade with `khactl upgrade apply`";
        return turns.halt("", why.to_owned());
    }
    if record.cursor.is_some() {
        return proceed(cx, &turns, upgrade);
    }
    let first = if back { ROLL_BACK } else { DISTRIBUTE };
    if !record.step_began(first) {
        return advance(
            (id, record),
            first,
            None,
            format!("operation {id}: {first}"),
        );
    }
    if let Some(why) = lacking_bundle(cx).filter(|_| !back) {
        return Step::Wait(why, None);
    }
    if let Some(step) = regression(cx, &turns, upgrade).filter(|_| !back) {
        return step;
    }
    let turn = |(group, components): Group, chosen: &dyn Fn(&Host) -> bool| {
        let mut due = cx.staying();
        due.retain(|host| is_due(cx, &turns, upgrade, host, components[0]) && chosen(host));
        turns.begin(cx, Some(group), components, due)
    };
    let next = if back {
        // Nothing above a broken etcd or API server becomes ready. A lost host must not hold up the others.
        let broken = |group: &Group| {
            turn(*group, &|host| {
                cx.component(host.id, group.1[0])
                    .is_some_and(|found| !is_well(found))
            })
        };
        let reversed = |chosen: &dyn Fn(&Host) -> bool| {
            GROUPS
                .into_iter()
                .rev()
                .find_map(|group| turn(group, chosen))
        };
        let first = GROUPS[..2].iter().find_map(broken);
        first
            .or_else(|| reversed(&|host| cx.report(host.id).is_some()))
            .or_else(|| reversed(&|_| true))
    } else {
        GROUPS.into_iter().find_map(|group| turn(group, &|_| true))
    };
    next.unwrap_or_else(|| conclude(cx, &turns, upgrade))
}

/// Whether a host's component has yet to restart. After the bundle is replaced, the journal tells which ones have.
fn is_due(
    cx: &ClusterCx<'_>,
    turns: &Turns<'_>,
    upgrade: &Upgrade,
    host: &Host,
    component: ComponentName,
) -> bool {
    // The last group, because etcd's turn does not upgrade the API server.
    let group = GROUPS.iter().rfind(|(_, of)| of.contains(&component));
    let lacks_turn = |(group, _): &Group| {
        let name = format!("{RESTART}-{group}");
        let mut steps = turns.record.steps.iter();
        !steps.any(|step| step.name == name && step.text == host.name)
    };
    upgrade.is_due(host.id, component)
        || (cx.state.upgrade_bundle_is_replaced()
            && upgrade.stage(host.id, component).is_some()
            && group.is_some_and(lacks_turn))
}

/// A component may fail after its turn, for example when it comes to lead. After one exit it has to prove itself again.
fn regression(cx: &ClusterCx<'_>, turns: &Turns<'_>, upgrade: &Upgrade) -> Option<Step> {
    let mut exited: Vec<(&Host, &ComponentReport)> = Vec::new();
    for host in cx.staying() {
        let moved = host
            .bundled_components()
            .filter(|name| !is_due(cx, turns, upgrade, host, *name));
        let reports = moved.filter_map(|name| cx.component(host.id, name));
        exited.extend(
            reports
                .filter(|found| found.crash.is_some())
                .map(|found| (host, found)),
        );
    }
    if let Some((host, found)) = exited.iter().find(|(_, found)| is_crash_looping(found)) {
        return Some(fail(cx, turns, failure(host, found)));
    }
    let (host, found) = exited.first()?;
    Some(Step::Wait(
        format!(
            "{} of {} has exited; waiting until it is stable",
            found.name, host.name
        ),
        None,
    ))
}

fn proceed(cx: &ClusterCx<'_>, turns: &Turns<'_>, upgrade: &Upgrade) -> Step {
    let is_due = |host: &Host| {
        turns
            .record
            .components
            .first()
            .is_some_and(|name| upgrade.is_due(host.id, *name))
    };
    let back = upgrade.goal == Stage::Old;
    // The turn began before the rollback did.
    if back && !turns.record.step_began(ROLL_BACK) {
        let restarts = turns.has_told() && turns.host(cx).is_some_and(is_due);
        let step = restarts
            .then(|| turns.proceed(cx, ABANDONED_MS).ok())
            .flatten();
        return step.unwrap_or_else(|| turns.end("the upgrade is rolled back"));
    }
    turns.proceed(cx, READY_WITHIN_MS).unwrap_or_else(|why| {
        if back {
            turns.halt("", format!("the rollback has failed: {why}"))
        } else {
            fail(cx, turns, why)
        }
    })
}

fn fail(cx: &ClusterCx<'_>, turns: &Turns<'_>, why: String) -> Step {
    if cx.state.upgrade_is_reversible() {
        return propose(
            UpgradeCommand::RollBack { why },
            "the upgrade is rolled back",
        );
    }
    turns.halt(
        "",
        format!("the upgrade has failed after an irreversible step, and is not rolled back: {why}"),
    )
}

fn lacking_bundle(cx: &ClusterCx<'_>) -> Option<String> {
    let bundle = cx.state.upgrade_target()?.bundle;
    cx.staying()
        .into_iter()
        .find_map(|host| match cx.report(host.id) {
            None => Some(cx.not_reporting(host)),
            Some(report) => (report.next_bundle != bundle)
                .then(|| format!("{} is fetching and verifying {bundle}", host.name)),
        })
}

fn conclude(cx: &ClusterCx<'_>, turns: &Turns<'_>, upgrade: &Upgrade) -> Step {
    if let Some(why) = unready(cx).filter(|_| upgrade.goal != Stage::Old) {
        return Step::Wait(why, None);
    }
    let based_on = cx.state.specs.last().map_or(0, |spec| spec.revision);
    let to = cx.state.upgrade_target().unwrap_or_default();
    let yaml = match (upgrade.goal, KubernetesVersion::parse(&to.kubernetes)) {
        // The operation ends, and the upgrade awaits finalizing.
        (Stage::Emulated, _) => return super::finish(turns.id, turns.record),
        (Stage::Old, _) => String::new(),
        (Stage::New, Some(version)) => cx.spec.clone().with_bundle(&to.bundle, version).to_yaml(),
        (Stage::New, None) => {
            return Step::Fail(format!("{} is not a version", to.kubernetes));
        }
    };
    propose(
        UpgradeCommand::Conclude { based_on, yaml },
        "the upgrade is complete",
    )
}

fn propose(command: UpgradeCommand, what: &str) -> Step {
    Step::Do(Effect::Propose(Command::Upgrade(command)), what.to_owned())
}
