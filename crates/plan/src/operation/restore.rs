//! `restore` on a running cluster. One host has staged the restored data. It starts etcd with that as the only member, and the
//! others join it like new hosts. Every host keeps its earlier data, and no API server runs until the commit, so an abort or a
//! failure before then loses nothing.

use khactl_model::command::{Command, OperationKind, RestoreStep};
use khactl_model::component::ComponentName;
use khactl_model::state::{EtcdStage, Host, STOP};

use super::rolling::{is_crash_looping, is_well};
use super::{Journal, Run, StepDef, Table};
use crate::effect::Effect;
use crate::membership::{ClusterCx, Step};
use crate::problem;

/// The API is down meanwhile, so the host with the data is not awaited for longer than a quick reboot.
const SILENT_MAX_MS: u64 = 120_000;

pub(super) static TABLE: Table = Table {
    recheck: false,
    steps: &[
        StepDef::new("present", present)
            .reversible()
            .journal(Journal::Never),
        StepDef::new(STOP, stop).reversible(),
        StepDef::new(RestoreStep::Switch.as_str(), |_, run| {
            propose(run, RestoreStep::Switch)
        })
        .reversible()
        .journal(Journal::WhenPassed),
        StepDef::new("etcd", etcd).reversible(),
        StepDef::new("members", members).reversible(),
        StepDef::new(RestoreStep::Commit.as_str(), |_, run| {
            propose(run, RestoreStep::Commit)
        })
        .reversible()
        .journal(Journal::WhenPassed),
        StepDef::new("kube-apiserver", serving),
    ],
};

/// Puts the earlier data back after a restore that has ended between its switch and its commit.
pub(super) fn roll_back(cx: &ClusterCx<'_>) -> Option<Step> {
    cx.state.restore_needs_rollback().then(|| {
        let mut newest_first = cx.state.operations.iter().rev();
        let restore = newest_first.find(|(_, known)| known.kind == OperationKind::Restore);
        let command = Command::StepRestore {
            operation: restore.map_or(0, |(id, _)| *id),
            step: RestoreStep::RollBack,
        };
        Step::Do(
            Effect::Propose(command),
            "the restore is rolled back".to_owned(),
        )
    })
}

fn propose(run: &Run<'_>, step: RestoreStep) -> Step {
    let operation = run.record.map_or(0, |(id, _)| id);
    let command = Command::StepRestore { operation, step };
    Step::Do(
        Effect::Propose(command),
        format!("restore: {}", step.as_str()),
    )
}

fn present(cx: &ClusterCx<'_>, run: &Run<'_>) -> Step {
    if cx.state.uncommitted_restore().is_none() {
        return Step::Passed;
    }
    match run.host.filter(|host| host.removal.is_none()) {
        None => Step::Fail("the host with the restored data is being removed".to_owned()),
        Some(host) if cx.silent_ms(host.id) > SILENT_MAX_MS => Step::Fail(format!(
            "{}, which has the restored data, stopped reporting",
            host.name
        )),
        Some(host) if cx.report(host.id).is_none() => Step::Wait(cx.not_reporting(host), None),
        Some(_) => Step::Passed,
    }
}

/// A minority may be silent: its members cannot form a quorum, and their hosts switch when they return.
fn stop(cx: &ClusterCx<'_>, _: &Run<'_>) -> Step {
    if !cx.state.restore_stops_etcd() {
        return Step::Wait(
            "the hosts are told to stop their components".to_owned(),
            None,
        );
    }
    let hosts = cx.hosts();
    for host in &hosts {
        let mut components = cx
            .report(host.id)
            .into_iter()
            .flat_map(|report| &report.components);
        if let Some(found) =
            components.find(|found| found.name != ComponentName::Khavip && found.pid.is_some())
        {
            return Step::Wait(format!("{} of {} is stopping", found.name, host.name), None);
        }
    }
    majority(&hosts, "report", |host| cx.report(host.id).is_some())
}

fn etcd(cx: &ClusterCx<'_>, run: &Run<'_>) -> Step {
    let Some((host, report)) = run.host.and_then(|host| Some((host, cx.report(host.id)?))) else {
        return Step::Wait(
            "the host with the restored data is not reporting".to_owned(),
            None,
        );
    };
    let name = &host.name;
    if report.etcd_generation == host.etcd.generation {
        if cx.etcd_ready(host) {
            return Step::Passed;
        }
        let lost = report
            .problems
            .iter()
            .any(|found| found.code == problem::ETCD_DATA_LOST);
        if lost
            || cx
                .component(host.id, ComponentName::Etcd)
                .is_some_and(is_crash_looping)
        {
            return Step::Fail(format!(
                "etcd of {name} does not start with the restored data; see `khactl logs etcd --host {name}`"
            ));
        }
    }
    Step::Wait(
        format!("etcd of {name} is starting with the restored data"),
        None,
    )
}

/// The first write after the restore must survive the loss of a host, like any other.
fn members(cx: &ClusterCx<'_>, _: &Run<'_>) -> Step {
    let mut hosts = cx.staying();
    hosts.retain(|host| cx.raft.voters.contains(&host.id));
    majority(&hosts, "have the restored data", |host| {
        host.etcd.stage == EtcdStage::Voter && cx.etcd_ready(host)
    })
}

fn majority(hosts: &[&Host], what: &str, holds: impl Fn(&Host) -> bool) -> Step {
    let count = hosts.iter().filter(|host| holds(host)).count();
    if count > hosts.len() / 2 {
        return Step::Passed;
    }
    Step::Wait(
        format!(
            "{count} of {} hosts {what}, and a majority is required",
            hosts.len()
        ),
        None,
    )
}

fn serving(cx: &ClusterCx<'_>, _: &Run<'_>) -> Step {
    let hosts = cx.staying();
    for host in &hosts {
        let Some(report) = cx.report(host.id) else {
            continue;
        };
        if report.etcd_generation != host.etcd.generation {
            return Step::Wait(format!("{} is switching its etcd data", host.name), None);
        }
        if let Some(found) = report.components.iter().find(|found| !is_well(found)) {
            let why = format!(
                "{} of {} is not ready: {}",
                found.name, host.name, found.detail
            );
            return Step::Wait(why, None);
        }
    }
    majority(&hosts, "report", |host| cx.report(host.id).is_some())
}
