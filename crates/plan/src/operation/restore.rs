//! `restore` on a running cluster. One host has staged the restored data. It starts etcd with that as the only member, and the
//! others join it like new hosts. Every host keeps its earlier data, and no API server runs until the commit, so an abort, a
//! failure or a stall before then loses nothing. After the commit, a restore is never rolled back and blocks nothing.

use khactl_errors::codes;
use khactl_model::command::{Command, OperationKind, RestoreStep, StepState};
use khactl_model::component::ComponentName;
use khactl_model::facts::ComponentState;
use khactl_model::state::{
    ABORTED, EtcdStage, GENERATION, Host, PENDING_READ_KEYS, STOP, SealedSecret,
};
use std::collections::BTreeMap;

use super::health::is_crash_looping;
use super::{Journal, Run, StepDef, Table, record};
use crate::cluster::cx::ClusterCx;
use crate::cluster::step::Step;
use crate::effect::Effect;

/// The parameter with the size of the restored database.
pub const BYTES: &str = "bytes";
/// The parameter of a restore whose data needs the keys in [`PENDING_READ_KEYS`].
const NEEDS_KEYS: &str = "needs-keys";

/// Allows for a leader election between the entries of [`begin_restore`].
const KEYS_MAX_MS: u64 = 60_000;
/// The API is down meanwhile, so the host with the data is not awaited for longer than a quick reboot.
const SILENT_MAX_MS: u64 = 120_000;
/// A step before the commit fails when it has made no progress for so long, plus the time for the database's size.
const STALLED_MS: u64 = 120_000;
/// etcd shows no progress while it opens a database. Bytes per millisecond on a slow disk.
const OPEN_RATE: u64 = 16 << 10;
/// The least time between two records of progress in the journal.
const RECORD_EVERY_MS: i64 = 10_000;

const ETCD: &str = "etcd";
const MEMBERS: &str = "members";

pub(super) static TABLE: Table = Table {
    recheck: false,
    way_out: "before the commit, `khactl operation abort ID` puts the previous data back, and after it another `khactl backup restore` replaces this one",
    steps: &[
        StepDef::new("present", present)
            .reversible()
            .journal(Journal::Never),
        StepDef::new("keys", keys)
            .reversible()
            .journal(Journal::Never),
        StepDef::new("nodes", |cx, _| super::fencing::controllers_can_stop(cx))
            .reversible()
            .journal(Journal::Never),
        StepDef::new(STOP, |cx, run| unless_stalled(cx, run, STOP, stop(cx), 0)).reversible(),
        StepDef::new(RestoreStep::Switch.as_str(), |_, run| {
            propose(run, RestoreStep::Switch)
        })
        .reversible()
        .journal(Journal::WhenPassed),
        StepDef::new(ETCD, |cx, run| {
            let open_ms = database_bytes(cx, run) / OPEN_RATE;
            unless_stalled(cx, run, ETCD, etcd(cx, run), open_ms)
        })
        .reversible(),
        StepDef::new(MEMBERS, members).reversible(),
        StepDef::new(RestoreStep::Commit.as_str(), |_, run| {
            propose(run, RestoreStep::Commit)
        })
        .reversible()
        .journal(Journal::WhenPassed),
        StepDef::new("kube-apiserver", serving),
    ],
};

/// The commands that begin a restore, for `ClusterState::entries_for`. `superseded` is a committed
/// restore that ends for it. `keys` has no sealed content if the cluster can read the data already.
pub fn begin_restore(
    host_name: &str,
    mut params: BTreeMap<String, String>,
    superseded: Option<u64>,
    mut keys: SealedSecret,
    note: Option<Command>,
) -> Vec<Command> {
    PENDING_READ_KEYS.clone_into(&mut keys.name);
    if !keys.sealed.is_empty() {
        keys.public_pem = params.get(GENERATION).cloned().unwrap_or_default();
        params.insert(NEEDS_KEYS.to_owned(), "yes".to_owned());
    }
    let why = || "by a newer restore".to_owned();
    let end = superseded.map(|id| record(id, ABORTED, StepState::Failed, why()));
    let begin = Command::BeginOperation {
        kind: OperationKind::Restore,
        host_name: host_name.to_owned(),
        params,
    };
    let commands = [end, Some(begin), Some(Command::SetSecret(keys)), note];
    commands.into_iter().flatten().collect()
}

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

/// Where the keys are an entry of their own, the agent can stop before it has stored them.
fn keys(cx: &ClusterCx<'_>, _: &Run<'_>) -> Step {
    let Some((_, restore)) = cx.state.uncommitted_restore() else {
        return Step::Passed;
    };
    let stored = cx.state.secrets.get(PENDING_READ_KEYS);
    if !restore.params.contains_key(NEEDS_KEYS)
        || stored.map(|keys| &keys.public_pem) == restore.params.get(GENERATION)
    {
        return Step::Passed;
    }
    let why = format!(
        "{} has not stored the backup's encryption keys",
        restore.host_name
    );
    if cx.wall_ms.abs_diff(restore.started_at_ms) > KEYS_MAX_MS {
        Step::Fail(why)
    } else {
        Step::Wait(why, None)
    }
}

/// A minority may be silent: its members cannot form a quorum, and their hosts switch when they return.
fn stop(cx: &ClusterCx<'_>) -> Step {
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
            .any(|found| found.code == codes::ETCD_DATA_LOST);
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
fn members(cx: &ClusterCx<'_>, run: &Run<'_>) -> Step {
    let step = quorum(cx);
    if matches!(step, Step::Passed) {
        return step;
    }
    let receivers = cx.staying().into_iter().filter(|host| {
        host.etcd.stage != EtcdStage::Absent && run.host.is_none_or(|first| first.id != host.id)
    });
    let received = receivers.filter_map(|host| {
        let report = cx.report(host.id)?;
        report
            .etcd_data_bytes
            .filter(|_| report.etcd_generation == host.etcd.generation)
    });
    if let Some(record) = record_progress(cx, run, received.sum::<u64>() >> 20) {
        return record;
    }
    let extra_ms = database_bytes(cx, run) / OPEN_RATE;
    unless_stalled(cx, run, MEMBERS, step, extra_ms)
}

/// Journals a new maximum of the data that the other hosts have received, which restarts the step's time limit. A transfer that
/// fails and starts over reaches no new maximum.
fn record_progress(cx: &ClusterCx<'_>, run: &Run<'_>, received_mib: u64) -> Option<Step> {
    let (id, restore) = run.record?;
    let step = restore.steps.iter().find(|step| step.name == MEMBERS)?;
    let recorded = step.text.split(' ').next();
    let recorded_mib = recorded.and_then(|text| text.parse().ok()).unwrap_or(0);
    let is_recent = (0..RECORD_EVERY_MS).contains(&(cx.wall_ms - step.changed_at_ms));
    (received_mib > recorded_mib && !is_recent).then(|| {
        let text = format!("{received_mib} MiB copied");
        let command = record(id, MEMBERS, StepState::Started, text.clone());
        Step::Do(Effect::Propose(command), text)
    })
}

/// Fails a step that has waited for too long since the journal last recorded it. Time without this leader does not count: the
/// hosts may have been switched off.
fn unless_stalled(
    cx: &ClusterCx<'_>,
    run: &Run<'_>,
    name: &str,
    step: Step,
    extra_ms: u64,
) -> Step {
    let mut steps = run.record.into_iter().flat_map(|(_, known)| &known.steps);
    let since_ms = steps
        .find(|step| step.name == name)
        .map_or(cx.wall_ms, |step| step.changed_at_ms);
    let leading_ms = cx.now_ms.saturating_sub(cx.leader_since_ms);
    let waited_ms = leading_ms.min(cx.wall_ms.abs_diff(since_ms));
    match step {
        Step::Wait(why, _) if waited_ms > STALLED_MS + extra_ms => Step::Fail(format!(
            "the step {name} made no progress for {} s ({why}), so the previous data is put back",
            waited_ms / 1000
        )),
        step => step,
    }
}

/// The quota limits the size if the stored operation lacks it.
fn database_bytes(cx: &ClusterCx<'_>, run: &Run<'_>) -> u64 {
    let recorded = run.record.and_then(|(_, known)| known.params.get(BYTES));
    let bytes = recorded.and_then(|text| text.parse().ok());
    bytes.unwrap_or_else(|| crate::host::etcd::quota_bytes(cx.spec))
}

fn quorum(cx: &ClusterCx<'_>) -> Step {
    let mut hosts = cx.staying();
    hosts.retain(|host| cx.raft.voters.contains(&host.id));
    majority(&hosts, "have the restored data", |host| {
        host.etcd.stage == EtcdStage::Voter && has_switched(cx, host) && cx.etcd_ready(host)
    })
}

fn has_switched(cx: &ClusterCx<'_>, host: &Host) -> bool {
    cx.report(host.id)
        .is_some_and(|report| report.etcd_generation == host.etcd.generation)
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

/// Passes once etcd has a quorum and one API server is ready. `status` reports any other unready component as usual.
fn serving(cx: &ClusterCx<'_>, _: &Run<'_>) -> Step {
    let mut voters = cx.hosts();
    voters.retain(|host| host.etcd.stage == EtcdStage::Voter);
    let is_member = |host: &Host| has_switched(cx, host) && cx.etcd_ready(host);
    if let wait @ Step::Wait(..) = majority(&voters, "have a ready etcd member", is_member) {
        return wait;
    }
    let mut why = "no API server serves yet".to_owned();
    for host in cx.hosts().into_iter().filter(|host| has_switched(cx, host)) {
        match cx.component(host.id, ComponentName::KubeApiserver) {
            Some(found) if found.state == ComponentState::Ready => return Step::Passed,
            Some(found) if found.state != ComponentState::Absent => {
                why = format!("{why}; {}: {}", host.name, found.detail);
            }
            _ => {}
        }
    }
    Step::Wait(why, None)
}
