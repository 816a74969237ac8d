//! `defrag`: etcd's members rewrite their databases one at a time, the leader last. A member serves nothing meanwhile, so its host
//! is drained, etcd's leadership moves away, and its API server stops, which sends the open connections elsewhere.

use khactl_errors::codes;
use khactl_model::automation::Proposal;
use khactl_model::command::{Command, OperationKind};
use khactl_model::component::ComponentName;
use khactl_model::etcd::{CORRUPT, EtcdHealth, NOSPACE};
use khactl_model::facts::{ComponentReport, HostReport};
use khactl_model::state::{CAUSE, COMPACT, DEFRAGMENT, DRAIN, Host, Operation};
use khactl_model::status::Problem;
use std::collections::BTreeMap;

use super::conflicts::{Wanted, conflicts};
use super::health::relies_on_unreliable;
use super::rolling::{self, LOST_MS, Policy, Reaction, Rolling};
use super::{RestartVerdict, Run, StepDef, TURN, Table, advance, unless_stalled};
use crate::cluster::alarms;
use crate::cluster::cx::ClusterCx;
use crate::cluster::step::{Intent, Step};
use crate::health::{Need, Traffic};

/// The journal step for a member without disk space for a second copy of its database.
pub const SKIP: &str = "skip-no-room";

/// The last journal step of a defragmentation under NOSPACE that has made room on every member.
const MADE_ROOM: &str = "made-room";

/// Less is not worth a restart of the API servers.
const RECLAIMED_MIN: u64 = 100 << 20;
/// What must stay free beside the copy: etcd allocates its log in files of 64 MB.
const RESERVE_BYTES: u64 = 128 << 20;
/// The minimum time between automatic defragmentations, unless there is an alarm.
const ROUTINE_INTERVAL_MS: i64 = 3_600_000;

pub(super) static TABLE: Table = Table {
    recheck: true,
    way_out: "`khactl operation abort ID` stops it",
    steps: &[
        StepDef::unjournaled(TURN, |cx, run| step(cx, run, turn)).reversible(),
        StepDef::unjournaled(DRAIN, |cx, run| step(cx, run, next_member)).reversible(),
    ],
};

/// The leader begins another defragmentation if one is still needed, so giving up costs nothing. There is no deadline besides
/// the one for stalled steps, because the time depends on the size of the database.
const POLICY: Policy = Policy {
    blocked: Reaction::Fail,
    lost: Reaction::Fail,
    failed: Reaction::Fail,
    ready_within_ms: None,
};

fn has_disk_space(health: &EtcdHealth) -> bool {
    health.free_bytes >= health.used_bytes.saturating_add(RESERVE_BYTES)
}

fn is_fragmented(health: &EtcdHealth) -> bool {
    let unused = health.db_bytes.saturating_sub(health.used_bytes);
    unused >= RECLAIMED_MIN.max(health.db_bytes / 2)
        || (alarms::is_near_quota(health) && unused >= health.quota_bytes / 10)
}

/// Why the member of `host_name`, or any if that is empty, may not be taken out of service now.
/// The running defragmentation passes its own kind.
fn blocker(cx: &ClusterCx<'_>, own: Option<OperationKind>, host_name: &str) -> Option<String> {
    let conflict = conflicts(cx.state, Wanted::Operation(OperationKind::Defrag))
        .find(|found| Some(found.running) != own && !found.is_refused_by_apply());
    if let Some(conflict) = conflict {
        return Some(conflict.cause);
    }
    if alarms::has_alarm(cx, CORRUPT) {
        return Some("etcd has a CORRUPT alarm".to_owned());
    }
    let serves = |host: &&Host| cx.etcd_ready(host) && cx.etcd_health(host).is_some();
    // Under NOSPACE there are no writes to protect, and a dead host must not keep it so.
    let down = alarms::voters(cx).into_iter().find(|host| !serves(host));
    let down = down.filter(|_| !alarms::has_alarm(cx, NOSPACE));
    down.map(|host| format!("the etcd member of {} is not ready", host.name))
        .or_else(|| rolling::imminent_restart(cx))
        .or_else(|| {
            alarms::voters(cx)
                .into_iter()
                .filter(|host| host_name.is_empty() || host.name == host_name)
                .find_map(|host| relies_on_unreliable(cx, host))
                .filter(|_| !alarms::has_alarm(cx, NOSPACE))
        })
}

/// Validates a defragmentation of all members.
pub fn check_defrag(cx: &ClusterCx<'_>) -> RestartVerdict {
    check_defrag_of(cx, "")
}

/// Validates a defragmentation of one member, or of all if `host_name` is empty.
pub fn check_defrag_of(cx: &ClusterCx<'_>, host_name: &str) -> RestartVerdict {
    if let Some(why) = blocker(cx, None, host_name) {
        RestartVerdict::Unsafe(why)
    } else if alarms::voters(cx).len() < 3 && !alarms::has_alarm(cx, NOSPACE) {
        let why = "etcd has fewer than three members, so the API pauses while one is defragmented";
        RestartVerdict::Interrupts(why.to_owned())
    } else {
        RestartVerdict::Safe
    }
}

/// The command that begins a defragmentation of one member, or of all if `host_name` is empty.
pub fn begin_defrag(cx: &ClusterCx<'_>, host_name: &str, cause: Option<&str>) -> Command {
    let mut params = BTreeMap::new();
    params.extend(cause.map(|cause| (CAUSE.to_owned(), cause.to_owned())));
    if alarms::has_alarm(cx, NOSPACE) {
        params.insert(COMPACT.to_owned(), "true".to_owned());
    }
    Command::BeginOperation {
        kind: OperationKind::Defrag,
        host_name: host_name.to_owned(),
        params,
    }
}

/// Begins a defragmentation under NOSPACE, or when enough space is unused.
pub(super) fn automatically(cx: &ClusterCx<'_>) -> Step {
    let nospace = alarms::has_alarm(cx, NOSPACE);
    let mut members = alarms::answering(cx);
    members.retain(|(_, health)| has_disk_space(health) && (nospace || is_fragmented(health)));
    if members.is_empty() {
        return Step::Passed;
    }
    let (cause, interval_ms) = if nospace {
        (NOSPACE, i64::from(cx.spec.repair.min_interval_s) * 1000)
    } else {
        ("unused-space", ROUTINE_INTERVAL_MS)
    };
    // The interval is for attempts that fail. The alarm outlasts a successful one by a moment.
    let is_full_again = nospace && members.iter().any(|(_, h)| !alarms::has_room(h));
    let recent = cx.state.operations.values().any(|known| {
        known.kind == OperationKind::Defrag
            && known.params.contains_key(COMPACT) >= nospace
            && !(is_full_again && known.step_began(MADE_ROOM))
            && (0..interval_ms).contains(&(cx.wall_ms - known.started_at_ms))
    });
    let allowed = match check_defrag(cx) {
        RestartVerdict::Safe => true,
        RestartVerdict::Interrupts(_) => members.iter().any(|(_, h)| alarms::is_near_quota(h)),
        RestartVerdict::Unsafe(_) => false,
    };
    // Under NOSPACE every write fails, and the retries may be what overloads the API servers.
    if recent || !allowed || (cx.is_overloaded() && !nospace) {
        return Step::Passed;
    }
    let begin = begin_defrag(cx, "", Some(cause));
    let action = if nospace {
        Proposal::DiscardHistory
    } else {
        Proposal::Defragment
    };
    let (host, health) = members[0];
    let evidence = format!(
        "{cause}: the database of {} has {} MiB, of which {} MiB are in use",
        host.name,
        health.db_bytes >> 20,
        health.used_bytes >> 20
    );
    Intent::new(action, "", evidence).propose(begin, "etcd is defragmented".to_owned())
}

fn step(
    cx: &ClusterCx<'_>,
    run: &Run<'_>,
    plan: fn(&ClusterCx<'_>, (u64, &Operation)) -> Step,
) -> Step {
    let step = run
        .record
        .map_or(Step::Passed, |operation| plan(cx, operation));
    unless_stalled(cx, run, step)
}

fn turn(cx: &ClusterCx<'_>, (id, record): (u64, &Operation)) -> Step {
    let turn = Turn { id, record };
    if record.cursor.is_some() && turn.is_at(SKIP) {
        return turn.react(Reaction::EndTurn, "the member is skipped".to_owned());
    }
    rolling::turn(cx, &turn, record.cursor)
}

fn next_member(cx: &ClusterCx<'_>, operation: (u64, &Operation)) -> Step {
    let record = operation.1;
    let mut left = alarms::voters(cx);
    left.retain(|host| {
        let had_turn = record.steps.iter().any(|step| step.text == host.name);
        let lost = match cx.report(host.id) {
            Some(_) => !cx.etcd_runs(host),
            None => cx.silent_ms(host.id) >= LOST_MS,
        };
        let left_out = lost && record.params.contains_key(COMPACT);
        !had_turn && !left_out && (record.host_name.is_empty() || record.host_name == host.name)
    });
    let answering = left
        .iter()
        .filter_map(|host| Some((*host, cx.etcd_health(host)?)));
    let next = answering.min_by_key(|(_, health)| health.is_leader);
    match (
        left.first(),
        next,
        blocker(cx, Some(record.kind), &record.host_name),
    ) {
        (None, ..) => record_room(cx, operation),
        (_, _, Some(why)) => Step::Wait(why, None),
        (Some(host), None, _) => Step::Wait(
            format!("the etcd member of {} does not answer", host.name),
            None,
        ),
        (_, Some((host, health)), None) => {
            let step = if has_disk_space(health) { DRAIN } else { SKIP };
            advance(
                operation,
                step,
                Some(host),
                format!("{}: {step}", host.name),
            )
        }
    }
}

fn record_room(cx: &ClusterCx<'_>, operation: (u64, &Operation)) -> Step {
    let (record, members) = (operation.1, alarms::answering(cx));
    let is_due = record.params.contains_key(COMPACT) && !record.step_began(MADE_ROOM);
    if is_due && members.iter().all(|(_, health)| alarms::has_room(health)) {
        advance(operation, MADE_ROOM, None, "etcd has room again".to_owned())
    } else {
        Step::Passed
    }
}

struct Turn<'a> {
    id: u64,
    record: &'a Operation,
}

impl Turn<'_> {
    fn is_at(&self, name: &str) -> bool {
        self.record
            .steps
            .last()
            .is_some_and(|step| step.name == name)
    }
}

impl Rolling for Turn<'_> {
    fn policy(&self) -> Policy {
        POLICY
    }

    fn journal(&self) -> Option<(u64, &Operation)> {
        Some((self.id, self.record))
    }

    fn has_started(&self) -> bool {
        self.is_at(DEFRAGMENT)
    }

    fn blocker(&self, cx: &ClusterCx<'_>, _: &Host) -> Option<String> {
        blocker(cx, Some(self.record.kind), &self.record.host_name)
    }

    fn start(&self, cx: &ClusterCx<'_>, host: &Host) -> Step {
        let leads = cx.etcd_health(host).is_some_and(|health| health.is_leader);
        if leads && let Some(other) = cx.successor(Traffic::Etcd, host, Need::Any, cx.hosts()) {
            return Step::move_etcd_leader(host, other, None);
        }
        let what = format!("the etcd member of {} is defragmented", host.name);
        advance((self.id, self.record), DEFRAGMENT, Some(host), what)
    }

    fn pending(&self, _: &ClusterCx<'_>, host: &Host, report: &HostReport) -> Option<Step> {
        let name = &host.name;
        match report
            .defragmented
            .as_ref()
            .filter(|result| result.operation == self.id)
        {
            None => Some(Step::Wait(
                format!("the etcd member of {name} is being defragmented"),
                None,
            )),
            Some(result) => result
                .error
                .as_ref()
                .map(|error| Step::Fail(format!("{name}: {error}"))),
        }
    }

    fn verifies(&self, _: &ClusterCx<'_>, component: &ComponentReport) -> bool {
        component.name == ComponentName::Etcd
            || (component.name == ComponentName::KubeApiserver
                && !self.record.params.contains_key(COMPACT))
    }

    fn work(&self) -> String {
        "after the defragmentation".to_owned()
    }
}

/// Reports members that need a defragmentation but lack the disk space.
pub(super) fn problems(cx: &ClusterCx<'_>) -> Vec<Problem> {
    let mut members = alarms::answering(cx);
    members.retain(|(_, h)| !has_disk_space(h) && (is_fragmented(h) || h.has_alarm(NOSPACE)));
    let skipped = members.into_iter().map(|(host, health)| {
        let text = format!(
            "etcd is not defragmented: that needs {} MiB of disk space, and {} MiB are free",
            (health.used_bytes + RESERVE_BYTES) >> 20,
            health.free_bytes >> 20
        );
        Problem::new(codes::NO_SPACE_TO_DEFRAGMENT, text).on(&host.name)
    });
    skipped.collect()
}
