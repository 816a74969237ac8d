//! `repair`: chooses a damaged host, and rebuilds its Raft store or etcd member from a healthy majority. The damaged member is evicted,
//! the host sets its data aside, and `crate::cluster::membership` adds it again like a new host.

use khactl_errors::codes;
use khactl_model::automation::{Proposal, Switch};
use khactl_model::command::{Command, OperationKind};
use khactl_model::state::{
    CAUSE, EVICT, EtcdStage, GENERATION, Host, OUTVOTED, Operation, PART, Part, SET_ASIDE,
};
use khactl_model::status::Problem;
use std::collections::BTreeMap;

use super::conflicts::{self, Wanted};
use super::{Journal, Run, StepDef, Table, advance, rolling, unless_stalled};
use crate::cluster::agreement::{self, Doubt, reported_damage};
use crate::cluster::comparison::NO_MAJORITY_ADVICE;
use crate::cluster::cx::ClusterCx;
use crate::cluster::membership::quorum::Group;
use crate::cluster::step::{Intent, Step};
use crate::cluster::{alarms, etcd_members};
use crate::effect::Effect;

pub(super) static TABLE: Table = Table {
    recheck: false,
    way_out: "a repair that cannot finish fails by itself and keeps the old data",
    steps: &[
        StepDef::new(EVICT, |cx, run| step(cx, run, evict)),
        StepDef::new(SET_ASIDE, |cx, run| step(cx, run, set_aside)).journal(Journal::WhenPassed),
        StepDef::new("rejoin", |cx, run| step(cx, run, rejoin)),
    ],
};

/// Why a repair that an operator asked for does not begin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RepairRefusal {
    /// There is no evidence of damage.
    NoDamage,
    /// The repair is not safe now, for this reason.
    Unsafe(String),
}

/// The cause of a repair without evidence.
const FORCED: &str = "--force";
/// The cause of a repair after a comparison of hashes.
const DIFFERS: &str = "the etcd member's hash differs from that of the majority";
const NO_QUORUM_ADVICE: &str = "the repair starts once that is resolved; if a majority is permanently lost, run `khactl recover` \
    on a host with intact data, or restore a backup";
/// What must stay free beside a second database: etcd allocates its log in files of 64 MB.
const RESERVE_BYTES: u64 = 128 << 20;

/// What is damaged on a host, with the evidence. The Raft store comes first, because a host without one reports nothing else.
fn damage(cx: &ClusterCx<'_>, host: &Host) -> Option<(Part, String)> {
    if let Some(cause) = cx.quarantined.get(&host.id) {
        return Some((Part::Store, cause.clone()));
    }
    let report = cx.report(host.id)?;
    if host.etcd.stage == EtcdStage::Absent || report.etcd_generation != host.etcd.generation {
        return None;
    }
    // A failed startup check counts against this member only if no other one can be the cause.
    let reported = reported_damage(report).filter(|found| {
        found.code != codes::ETCD_MISMATCH || agreement::all_others_agree(cx, host)
    });
    let outvoted = || {
        (agreement::is_outvoted(cx, host) && agreement::is_confirmed(cx))
            .then(|| DIFFERS.to_owned())
    };
    let corrupt = || {
        let corrupt = alarms::corrupt(cx).iter().any(|found| found.id == host.id);
        corrupt.then(|| "etcd has a CORRUPT alarm, and this member is at fault".to_owned())
    };
    let cause = reported
        .map(|found| found.text.clone())
        .or_else(corrupt)
        .or_else(outvoted)?;
    Some((Part::Etcd, cause))
}

/// Why the other members could not rebuild this one now.
fn lacks_quorum(cx: &ClusterCx<'_>, host: &Host, part: Part) -> Option<String> {
    let group = match part {
        Part::Store => Group::Raft,
        Part::Etcd => Group::Etcd,
    };
    let others = group.while_down(cx, host.id);
    (!others.has_majority()).then(|| {
        let (group, count) = (group.name(), others.describe());
        format!("{group} has no quorum without {}: {count}", host.name)
    })
}

/// Whether the majority whose data hash differs from a member's has a quorum once that member stops, and the others pass their startup
/// check.
fn quorum_returns(cx: &ClusterCx<'_>, host: &Host) -> bool {
    let Some(found) = agreement::current(cx).filter(|_| agreement::is_outvoted(cx, host)) else {
        return false;
    };
    let blocked = agreement::startup_hashes(cx.state, cx.reports);
    let majority = found.majority().into_iter();
    let able = majority
        .filter_map(|id| cx.state.host_by_id(id))
        .filter(|other| cx.etcd_ready(other) || blocked.contains_key(&other.id));
    able.count() > found.voters.len() / 2
}

/// Why the host could not store a new database beside the one that it sets aside.
fn lacks_disk_space(cx: &ClusterCx<'_>, host: &Host) -> Option<String> {
    let of_member = cx.etcd_health(host).map(|health| health.free_bytes);
    let free = cx.report(host.id)?.etcd_free_bytes.or(of_member)?;
    let others = alarms::answering(cx)
        .into_iter()
        .filter(|(other, _)| other.id != host.id);
    let needed = others.map(|(_, health)| health.db_bytes).max()? + RESERVE_BYTES;
    (free < needed).then(|| {
        format!(
            "{} has {} MiB free for etcd, and needs {} MiB for a second database",
            host.name,
            free >> 20,
            needed >> 20
        )
    })
}

/// Why no repair may begin, even on request, with what the operator can do.
fn blocker(cx: &ClusterCx<'_>, host: &Host, part: Part) -> Option<(String, &'static str)> {
    let wait = "the repair starts once that operation has finished";
    let conflict = |wanted| conflicts::blocker(cx.state, wanted, None);
    if let Some(cause) = conflict(Wanted::Operation(OperationKind::Repair)) {
        return Some((cause, wait));
    }
    let no_quorum = lacks_quorum(cx, host, part).map(|why| (why, NO_QUORUM_ADVICE));
    if part == Part::Store {
        return no_quorum;
    }
    if let Some(cause) = conflict(Wanted::EtcdRepair) {
        return Some((cause, wait));
    }
    if no_quorum.is_some() && !quorum_returns(cx, host) {
        return no_quorum;
    }
    if let Some(Doubt::Differ(why)) = agreement::doubt_without(cx, host) {
        return Some((why, NO_MAJORITY_ADVICE));
    }
    let advice = "free disk space on that host, but keep etcd's `member` directory";
    lacks_disk_space(cx, host).map(|why| (why, advice))
}

/// Why the leader does not begin a repair by itself, with what the operator can do.
fn not_automatic(cx: &ClusterCx<'_>, host: &Host, part: Part) -> Option<(String, String)> {
    let name = &host.name;
    let by_hand = format!("run `khactl repair {name}`");
    if let Some((why, advice)) = blocker(cx, host, part) {
        return Some((why, advice.to_owned()));
    }
    // Reports are up to some seconds old.
    if part == Part::Etcd && cx.etcd_members.is_none() {
        let why = "etcd has not confirmed its quorum";
        let advice = if quorum_returns(cx, host) {
            by_hand
        } else {
            NO_QUORUM_ADVICE.to_owned()
        };
        return Some((why.to_owned(), advice));
    }
    if let (Part::Etcd, Some(Doubt::Unknown(why))) = (part, agreement::doubt_without(cx, host)) {
        let advice = "wait; `khactl etcd status` shows which members answer";
        return Some((why, advice.to_owned()));
    }
    if part == Part::Etcd
        && let Some(cause) = conflicts::blocker(cx.state, Wanted::AutomaticEtcdRepair, None)
    {
        let why = format!("{cause}, and the cause may be its etcd binary");
        return Some((
            why,
            "wait until the upgrade has finished, or pause it".to_owned(),
        ));
    }
    if !cx.is_on(Switch::Repair) {
        return Some(("spec.repair.automatic is false".to_owned(), by_hand));
    }
    let hosts = cx.staying();
    let intact = |host: &&&Host| cx.report(host.id).is_some() && damage(cx, host).is_none();
    let intact = hosts.iter().filter(intact).count();
    if intact <= hosts.len() / 2 {
        let why = format!(
            "only {intact} of {} hosts are known to be intact",
            hosts.len()
        );
        return Some((why, format!("find the common cause, then {by_hand}")));
    }
    let interval_ms = i64::from(cx.spec.repair.min_interval_s) * 1000;
    let repairs_of = |part: Part| {
        let all = cx.state.operations.iter();
        all.filter(move |(_, known)| known.host_name == *name && known.part() == Some(part))
    };
    let last_of_store = repairs_of(Part::Store).next_back().map(|(id, _)| *id);
    let (id, _) = repairs_of(part).rfind(|(id, known)| {
        // A repair does not count if a repair of the Raft store interrupted it before it had replaced anything.
        (known.step_began(SET_ASIDE) || last_of_store <= Some(**id))
            && (0..interval_ms).contains(&(cx.wall_ms - known.started_at_ms))
    })?;
    let why = format!("operation {id} repaired it less than spec.repair.minInterval ago");
    Some((
        why,
        format!("check the host's disk, then wait or {by_hand}"),
    ))
}

fn paused(cx: &ClusterCx<'_>, host: &Host) -> Option<(String, String)> {
    let advice = format!("run `khactl repair {}`, or end the pause", host.name);
    cx.health
        .is_paused
        .then(|| ("the automation is paused".to_owned(), advice))
}

fn begin(cx: &ClusterCx<'_>, host: &Host, part: Part, cause: String) -> Command {
    let mut params = BTreeMap::from([
        (PART.to_owned(), part.as_str().to_owned()),
        (CAUSE.to_owned(), cause),
    ]);
    if part == Part::Etcd {
        params.insert(GENERATION.to_owned(), host.etcd.generation.to_string());
        if agreement::is_outvoted(cx, host) {
            params.insert(OUTVOTED.to_owned(), "true".to_owned());
        }
    }
    Command::BeginOperation {
        kind: OperationKind::Repair,
        host_name: host.name.clone(),
        params,
    }
}

/// The command that begins the repair of a host. With `force`, its etcd member is rebuilt without evidence.
pub fn begin_repair(
    cx: &ClusterCx<'_>,
    host: &Host,
    force: bool,
) -> Result<Command, RepairRefusal> {
    let outvoted = || agreement::is_outvoted(cx, host).then(|| (Part::Etcd, DIFFERS.to_owned()));
    let found = damage(cx, host).or_else(outvoted);
    let unsafe_now = |why| Err(RepairRefusal::Unsafe(why));
    if host.removal.is_some() {
        return unsafe_now(format!("{} is being removed", host.name));
    }
    if found.is_none() {
        if cx.report(host.id).is_none() {
            return unsafe_now(cx.not_reporting(host));
        }
        if let Some(found) = agreement::current(cx).filter(|found| found.differs()) {
            let (name, hashes) = (&host.name, found.describe(cx.state));
            return unsafe_now(format!(
                "{name} may have good data, and the members differ: {hashes}"
            ));
        }
        if !force || host.etcd.stage == EtcdStage::Absent {
            return Err(RepairRefusal::NoDamage);
        }
        let conflict = conflicts::blocker(cx.state, Wanted::ForcedEtcdRepair, None);
        if let Some(why) = conflict.or_else(|| rolling::imminent_restart(cx)) {
            return unsafe_now(why);
        }
    }
    let (part, cause) = found.unwrap_or((Part::Etcd, FORCED.to_owned()));
    match blocker(cx, host, part) {
        Some((why, _)) => unsafe_now(why),
        None => Ok(begin(cx, host, part, cause)),
    }
}

/// Chooses the host to repair: the first damaged one, in admission order, whose automatic repair is allowed.
pub(super) fn choose_host(cx: &ClusterCx<'_>) -> Step {
    let due = cx.staying().into_iter().find_map(|host| {
        let (part, cause) = damage(cx, host)?;
        let what = format!("the {} of {} is repaired", part.noun(), host.name);
        let begin = Intent::new(Proposal::RepairMember, &host.name, cause.clone())
            .propose(begin(cx, host, part, cause), what);
        not_automatic(cx, host, part).is_none().then_some(begin)
    });
    due.unwrap_or(Step::Passed)
}

/// Whether a host may discard its damaged Raft store. The leader must have confirmed its leadership before it asks.
pub fn is_evicted(cx: &ClusterCx<'_>, host: &Host) -> bool {
    let repair = cx.state.repair_of(&host.name, Part::Store);
    repair.is_some_and(|repair| repair.finished(EVICT)) && !cx.raft.changing && !is_back(cx, host)
}

/// Whether an evicted host is replicating the log again.
fn is_back(cx: &ClusterCx<'_>, host: &Host) -> bool {
    cx.raft.voters.contains(&host.id) || cx.raft.matched.get(&host.id).is_some_and(|at| *at > 0)
}

struct Repair<'a> {
    id: u64,
    record: &'a Operation,
    host: &'a Host,
    part: Part,
}

fn step(cx: &ClusterCx<'_>, run: &Run<'_>, plan: fn(&ClusterCx<'_>, &Repair<'_>) -> Step) -> Step {
    let host = run.host.filter(|host| host.removal.is_none());
    let (Some((id, record)), Some(host)) = (run.record, host) else {
        return Step::Fail("its host is being removed".to_owned());
    };
    let Some(part) = record.part() else {
        return Step::Fail("this khad does not support the requested repair".to_owned());
    };
    let same_data = record.params.get(GENERATION) == Some(&host.etcd.generation.to_string());
    if part == Part::Etcd && !record.step_began(SET_ASIDE) && !same_data {
        return Step::Fail("a restore has replaced the data".to_owned());
    }
    // Fail on new damage, so that a repair of that damage can begin.
    let again = match damage(cx, host) {
        Some((Part::Store, _)) => {
            part == Part::Etcd || (record.finished(EVICT) && is_back(cx, host))
        }
        Some((Part::Etcd, _)) => part == Part::Etcd && record.finished(SET_ASIDE),
        None => false,
    };
    if again {
        return Step::Fail(format!("{} was damaged again", host.name));
    }
    let repair = Repair {
        id,
        record,
        host,
        part,
    };
    unless_stalled(cx, run, plan(cx, &repair))
}

fn evict(cx: &ClusterCx<'_>, repair: &Repair<'_>) -> Step {
    let (host, raft) = (repair.host, cx.raft);
    let effect = match repair.part {
        Part::Store if raft.changing => {
            return Step::Wait("Raft is changing its membership".to_owned(), None);
        }
        Part::Store => (raft.voters.contains(&host.id) || raft.learners.contains(&host.id))
            .then_some(Effect::RaftRemove { host_id: host.id }),
        Part::Etcd => match etcd_members::listed(cx, host) {
            Err(why) => return Step::Wait(why, None),
            Ok(member) => member.map(|member_id| Effect::EtcdRemove {
                host_name: host.name.clone(),
                member_id,
            }),
        },
    };
    let Some(effect) = effect else {
        return Step::Passed;
    };
    // An operator may have put the data back while this step waited.
    let serves = match repair.part {
        Part::Store => cx.report(host.id).is_some(),
        Part::Etcd => cx.etcd_ready(host),
    };
    let params = &repair.record.params;
    let decided =
        params.contains_key(OUTVOTED) || params.get(CAUSE).is_some_and(|cause| cause == FORCED);
    if serves && !decided && damage(cx, host).is_none() {
        return Step::Fail(format!("{} is intact again", host.name));
    }
    if let Some(why) = lacks_quorum(cx, host, repair.part) {
        return Step::Wait(why, None);
    }
    if repair.part == Part::Etcd {
        match (
            agreement::doubt_without(cx, host),
            lacks_disk_space(cx, host),
        ) {
            (Some(Doubt::Differ(why)), _) | (_, Some(why)) => return Step::Fail(why),
            (Some(Doubt::Unknown(why)), None) => return Step::Wait(why, None),
            (None, None) => {}
        }
    }
    Step::Do(effect, format!("{} is evicted", host.name))
}

fn set_aside(cx: &ClusterCx<'_>, repair: &Repair<'_>) -> Step {
    let host = repair.host;
    let what = format!("{} sets its {} aside", host.name, repair.part.noun());
    if !repair.record.step_began(SET_ASIDE) {
        return advance((repair.id, repair.record), SET_ASIDE, None, what);
    }
    match cx.report(host.id) {
        Some(report) if report.etcd_generation == host.etcd.generation => Step::Passed,
        _ => Step::Wait(what, None),
    }
}

fn rejoin(cx: &ClusterCx<'_>, repair: &Repair<'_>) -> Step {
    let host = repair.host;
    // etcd accepts no new member while a voter is down, so the other repair has to begin first.
    if host.etcd.stage == EtcdStage::Absent
        && repair.part == Part::Etcd
        && let Some(other) = cx
            .staying()
            .into_iter()
            .find(|other| damage(cx, other).is_some())
    {
        return Step::Fail(format!(
            "{} can rejoin only once {} is repaired too",
            host.name, other.name
        ));
    }
    let votes = match repair.part {
        Part::Store => cx.raft.voters.contains(&host.id),
        Part::Etcd => host.etcd.stage == EtcdStage::Voter && cx.etcd_ready(host),
    };
    if votes {
        return Step::Passed;
    }
    let what = format!(
        "the new {} of {} is catching up",
        repair.part.noun(),
        host.name
    );
    Step::Wait(what, None)
}

/// Quarantined hosts, repairs that are running, and why others do not begin.
pub(super) fn problems(cx: &ClusterCx<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for host in cx.staying() {
        if let Some(cause) = cx.quarantined.get(&host.id) {
            let text = format!("the agent does not vote or supervise: {cause}");
            problems.push(Problem::new(codes::STORE_DAMAGED, text).on(&host.name));
        }
        let running = cx.state.running(OperationKind::Repair);
        if let Some((id, repair)) = running.filter(|(_, repair)| repair.host_name == host.name) {
            let cause = repair.params.get(CAUSE).map_or("", String::as_str);
            let text = format!("the host is being repaired: {cause}");
            problems.push(
                Problem::new(codes::HOST_REPAIRING, text)
                    .on(&host.name)
                    .fact("ID", id),
            );
        } else if let Some((part, _)) = damage(cx, host)
            && let Some((why, advice)) = not_automatic(cx, host, part).or_else(|| paused(cx, host))
        {
            let text = format!("its {} is not being repaired: {why}", part.noun());
            problems.push(
                Problem::new(codes::HOST_NOT_REPAIRED, text)
                    .on(&host.name)
                    .with_advice(advice),
            );
        }
    }
    problems
}
