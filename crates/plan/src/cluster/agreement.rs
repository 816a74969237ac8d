//! Which etcd members have the same data, by their hashes at one revision.
//!
//! Data counts as good only if a majority of the voters shares its hash. etcd's own checks compare two members, so they show that
//! one of the two is corrupt, but not which.

use khactl_errors::codes;
use khactl_model::automation::EtcdMove;
use khactl_model::command::OperationKind;
use khactl_model::etcd::CORRUPT;
use khactl_model::facts::HostReport;
use khactl_model::state::{ClusterState, EtcdStage, Host, Part};
use khactl_model::status::Problem;
use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::comparison::names;
use crate::cluster::cx::{ClusterCx, REPORT_FRESH_MS};
use crate::cluster::step::{Intent, Step};
use crate::cluster::{alarms, etcd_members, witness};
use crate::health::{Health, Need, Traffic};

pub use crate::cluster::comparison::{
    Comparison, NO_MAJORITY_ADVICE, comparable, generations, voters,
};
pub use crate::host::etcd::damage::Hash;

/// Without an alarm or a failed start, a member is repaired only if it still differs after this time.
const CONFIRM_MS: u64 = 30_000;

/// The hashes that voters logged when etcd's startup check stopped them, by host ID.
pub fn startup_hashes(
    state: &ClusterState,
    reports: &BTreeMap<u64, (HostReport, u64)>,
) -> BTreeMap<u64, Hash> {
    let logged = |host: &Host| {
        let (report, age_ms) = reports.get(&host.id)?;
        let current = *age_ms <= REPORT_FRESH_MS
            && report.etcd.is_none()
            && report.etcd_generation == host.etcd.generation;
        Some((host.id, report.etcd_startup_hash.filter(|_| current)?))
    };
    voters(state).into_iter().filter_map(logged).collect()
}

pub(crate) fn reported_damage(report: &HostReport) -> Option<&Problem> {
    let codes = [
        codes::ETCD_DATA_LOST,
        codes::ETCD_DAMAGED,
        codes::ETCD_MISMATCH,
    ];
    let mut problems = report.problems.iter();
    problems.find(|found| codes.contains(&found.code.as_str()))
}

/// Whether the leader has to list etcd's members, which also proves that etcd has a quorum.
pub fn repair_needs_members(
    state: &ClusterState,
    reports: &BTreeMap<u64, (HostReport, u64)>,
) -> bool {
    let repair = state.running(OperationKind::Repair);
    repair.is_some_and(|(_, repair)| repair.part() == Some(Part::Etcd))
        || reports.values().any(|(report, age_ms)| {
            let corrupt = report.etcd.iter().any(|etcd| etcd.has_alarm(CORRUPT));
            *age_ms <= REPORT_FRESH_MS && (corrupt || reported_damage(report).is_some())
        })
}

/// Whether one of the leader's next decisions depends on a comparison, or another host has found a difference.
pub fn is_needed(
    state: &ClusterState,
    reports: &BTreeMap<u64, (HostReport, u64)>,
    health: &Health,
) -> bool {
    let joins = |host: &Host| {
        let report = reports.get(&host.id);
        host.etcd.stage == EtcdStage::Absent
            && report.is_some_and(|(_, age_ms)| *age_ms <= REPORT_FRESH_MS)
    };
    let differs =
        |(report, age_ms): &(HostReport, u64)| *age_ms <= REPORT_FRESH_MS && report.etcd_differs;
    voters(state).len() > 1
        && !state.restore_stops_api()
        && (state.staying().any(joins)
            || reports.values().any(differs)
            || (!health.is_paused && witness::successors(state, reports, health).is_some())
            || repair_needs_members(state, reports)
            || !startup_hashes(state, reports).is_empty())
}

pub(crate) fn current<'a>(cx: &ClusterCx<'a>) -> Option<&'a Comparison> {
    cx.etcd_hashes.filter(|found| found.is_current(cx.state))
}

pub(crate) fn is_outvoted(cx: &ClusterCx<'_>, host: &Host) -> bool {
    current(cx).is_some_and(|found| found.outvoted().contains(&host.id))
}

/// Whether a second observation supports the comparison: a later one, or etcd's startup check.
pub(crate) fn is_confirmed(cx: &ClusterCx<'_>) -> bool {
    current(cx).is_some_and(|found| found.outvoted_for_ms >= CONFIRM_MS)
        || !startup_hashes(cx.state, cx.reports).is_empty()
}

/// Whether a host has no hash of its own, and all other voters have the same one.
pub(crate) fn all_others_agree(cx: &ClusterCx<'_>, host: &Host) -> bool {
    current(cx).is_some_and(|found| {
        !found.hashes.contains_key(&host.id) && found.majority().len() + 1 == found.voters.len()
    })
}

/// Why a member cannot be rebuilt from the other members.
pub(crate) enum Doubt {
    /// Not enough of them have been compared yet.
    Unknown(String),
    /// Their data differs.
    Differ(String),
}

/// `None` if a majority of the voters, without this host, is known to have the same data.
pub(crate) fn doubt_without(cx: &ClusterCx<'_>, host: &Host) -> Option<Doubt> {
    let mut members = voters(cx.state);
    members.retain(|voter| etcd_members::listed(cx, voter) != Ok(None));
    if members.len() < 2 {
        return None;
    }
    let groups = current(cx).map(|found| (found, found.groups(Some(host.id))));
    match groups {
        Some((_, groups)) if groups.iter().any(|same| same.len() > members.len() / 2) => None,
        Some((found, groups)) if groups.len() > 1 => Some(Doubt::Differ(format!(
            "the other etcd members do not have the same data: {}",
            found.describe(cx.state)
        ))),
        _ => Some(Doubt::Unknown(
            "the hashes of the other etcd members have not been compared yet".to_owned(),
        )),
    }
}

/// Why no learner may be added. A learner copies from whichever member leads etcd at the time, so all must agree.
pub(crate) fn blocks_learner(cx: &ClusterCx<'_>) -> Option<String> {
    // A restore has only just copied these members from one another.
    if voters(cx.state).len() < 2 || cx.state.restore_stops_api() {
        return None;
    }
    let staying = alarms::voters(cx);
    match current(cx) {
        Some(found) if found.differs() => Some(format!(
            "all members have the same data ({})",
            found.describe(cx.state)
        )),
        Some(found) if staying.iter().all(|h| found.hashes.contains_key(&h.id)) => None,
        _ => Some("the members' hashes have been compared".to_owned()),
    }
}

/// Why removing a host could lose good data. With `force`, the operator chooses between members that no majority can rank.
pub fn blocks_removal(cx: &ClusterCx<'_>, host: &Host, force: bool) -> Option<(String, String)> {
    let found = current(cx).filter(|found| found.differs())?;
    let (name, hashes) = (&host.name, found.describe(cx.state));
    let majority = found.majority();
    if majority.contains(&host.id) {
        let outvoted = names(cx.state, &found.outvoted());
        let why =
            format!("{name} has good etcd data, and the data of {outvoted} is corrupt: {hashes}");
        return Some((why, format!("repair or remove {outvoted} first")));
    }
    (majority.is_empty() && found.hashes.contains_key(&host.id) && !force).then(|| {
        let advice = "find out which member is right: see docs/recovering/repair.md, Members that differ. If it is another one, use `--force`";
        let why = format!("{name} may have the only good etcd data: {hashes}");
        (why, advice.to_owned())
    })
}

/// Why a comparison does not show that a voter can be removed: it lacks a voter that answers.
pub fn incomplete(cx: &ClusterCx<'_>, found: &Comparison, host: &Host) -> Option<(String, String)> {
    let mut members = voters(cx.state);
    members.retain(|voter| cx.etcd_health(voter).is_some());
    let is_relevant = members.len() > 1 && members.iter().any(|voter| voter.id == host.id);
    let ids = members.iter().map(|voter| voter.id);
    let missing: BTreeSet<u64> = ids.filter(|id| !found.hashes.contains_key(id)).collect();
    (is_relevant && !missing.is_empty()).then(|| {
        let missing = names(cx.state, &missing);
        let why = format!(
            "the etcd data of {missing} could not be compared, so it is not known whether {} has the only good copy",
            host.name
        );
        let advice = format!("run the command again. If that fails too, read `khactl logs etcd` on {missing}, and repair that member or use `--force`");
        (why, advice)
    })
}

/// Moves etcd's leadership away from an outvoted member, which would send its database to any follower that falls behind.
pub(crate) fn move_leader(cx: &ClusterCx<'_>) -> Step {
    let members = alarms::answering(cx);
    let leader = members
        .iter()
        .find(|(host, health)| health.is_leader && is_outvoted(cx, host));
    let (Some((leader, _)), Some(found)) = (leader, current(cx)) else {
        return Step::Passed;
    };
    let hosts = members.iter().map(|(host, _)| *host).collect();
    let Some(next) = cx.successor(Traffic::Etcd, leader, Need::Any, hosts) else {
        return Step::Passed;
    };
    let evidence = format!("the members' data differs: {}", found.describe(cx.state));
    let intent = Intent::new(EtcdMove::DeposeOutvotedEtcd, &leader.name, evidence);
    Step::move_etcd_leader(leader, next, Some(intent))
}

pub(crate) fn problems(cx: &ClusterCx<'_>) -> Vec<Problem> {
    let Some(found) = current(cx).filter(|found| found.differs()) else {
        return Vec::new();
    };
    let hashes = found.describe(cx.state);
    if found.majority().is_empty() {
        let text =
            format!("the etcd members have different data, and no majority agrees: {hashes}");
        return vec![Problem::new(codes::ETCD_NO_MAJORITY, text).with_advice(NO_MAJORITY_ADVICE)];
    }
    let outvoted = voters(cx.state).into_iter();
    outvoted
        .filter(|host| is_outvoted(cx, host))
        .map(|host| {
            let text =
                format!("the etcd member's data differs from that of the majority: {hashes}");
            Problem::new(codes::ETCD_OUTVOTED, text).on(&host.name)
        })
        .collect()
}
