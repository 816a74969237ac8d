//! Evaluates the etcd members' status on the leader: the quota, the alarms, and which member is corrupt.

use khactl_errors::codes;
use khactl_model::automation::{Switch, kind};
use khactl_model::command::OperationKind;
use khactl_model::etcd::{CORRUPT, EtcdHealth, NOSPACE};
use khactl_model::state::{EtcdStage, Host, Part, SET_ASIDE};
use khactl_model::status::Problem;

use crate::cluster::cx::ClusterCx;
use crate::cluster::step::{Intent, Step};
use crate::effect::Effect;

const WARN_PERCENT: u64 = 80;
/// NOSPACE would return at once to a fuller database.
const DISARM_PERCENT: u64 = 90;

/// A voting member that answers.
pub(crate) type Member<'a> = (&'a Host, &'a EtcdHealth);

pub(crate) fn voters<'a>(cx: &ClusterCx<'a>) -> Vec<&'a Host> {
    let mut hosts = cx.staying();
    hosts.retain(|host| host.etcd.stage == EtcdStage::Voter);
    hosts
}

pub(crate) fn answering<'a>(cx: &ClusterCx<'a>) -> Vec<Member<'a>> {
    let member = |host: &'a Host| Some((host, cx.etcd_health(host)?));
    voters(cx).into_iter().filter_map(member).collect()
}

pub(crate) fn has_alarm(cx: &ClusterCx<'_>, kind: &str) -> bool {
    let members = answering(cx);
    members.iter().any(|(_, health)| health.has_alarm(kind))
}

pub(crate) fn is_near_quota(health: &EtcdHealth) -> bool {
    health.db_bytes >= health.quota_bytes / 100 * WARN_PERCENT
}

/// Whether the database is small enough for NOSPACE to be disarmed.
pub(crate) fn has_room(health: &EtcdHealth) -> bool {
    health.db_bytes < health.quota_bytes / 100 * DISARM_PERCENT
}

/// The members whose hash a majority of the voters share, and those with another. The alarm itself is no guide: etcd compares
/// with its leader, and so names a healthy member if the leader is the corrupt one.
fn by_hash<'a>(cx: &ClusterCx<'a>) -> Option<(Vec<Member<'a>>, Vec<Member<'a>>)> {
    let mut members = answering(cx);
    members.retain(|(_, health)| health.hash.is_some());
    let split = |hash| -> (Vec<_>, Vec<_>) {
        let members = members.iter().copied();
        members.partition(|(_, health)| health.hash == hash)
    };
    let mut splits = members.iter().map(|(_, health)| split(health.hash));
    splits.find(|(same, _)| same.len() > voters(cx).len() / 2)
}

fn is_named((host, health): &Member<'_>) -> bool {
    let id = format!("{:x}", host.etcd.member_id);
    let mut alarms = health.alarms.iter();
    alarms.any(|alarm| alarm.kind == CORRUPT && alarm.member_id == id)
}

fn has_evicted_member(cx: &ClusterCx<'_>) -> bool {
    let repair = cx.state.running(OperationKind::Repair);
    repair.is_some_and(|(_, repair)| {
        repair.part() == Some(Part::Etcd) && repair.step_began(SET_ASIDE)
    })
}

/// The members to replace under CORRUPT. If all agree, it is the one that the alarm names, which is safe.
pub(crate) fn corrupt<'a>(cx: &ClusterCx<'a>) -> Vec<&'a Host> {
    let Some((mut same, other)) = by_hash(cx) else {
        return Vec::new();
    };
    let all_agree = same.len() == voters(cx).len();
    // After an eviction the others agree, and report the alarm until it is disarmed.
    same.retain(|member| all_agree && !has_evicted_member(cx) && is_named(member));
    other
        .into_iter()
        .chain(same)
        .map(|(host, _)| host)
        .collect()
}

/// Disarms an alarm whose cause is gone.
pub(crate) fn disarm(cx: &ClusterCx<'_>) -> Step {
    let members = answering(cx);
    let voters = voters(cx);
    let has_quorum = members.len() > voters.len() / 2 && members.iter().all(|(_, h)| h.has_leader);
    let running = voters.iter().filter(|host| cx.etcd_runs(host)).count();
    let evicted = has_evicted_member(cx);
    let agree = by_hash(cx).is_some_and(|(same, _)| same.len() == members.len() && same.len() > 1);
    let unnamed = cx.is_on(Switch::Repair) && !members.iter().any(is_named);
    // During a turn a member may still run with the earlier quota.
    let fits =
        members.iter().all(|(_, health)| has_room(health)) && cx.state.host_in_turn().is_none();
    let kind = if has_quorum && members.len() == voters.len() && agree && (evicted || unnamed) {
        CORRUPT
    } else if has_quorum && members.len() >= running && fits && has_alarm(cx, NOSPACE) {
        NOSPACE
    } else {
        return Step::Passed;
    };
    let what = format!("etcd's {kind} alarm is disarmed");
    let evidence = if kind == CORRUPT {
        "all members have the same hash".to_owned()
    } else {
        format!("every running member is below {DISARM_PERCENT}% of its quota")
    };
    let build = move |permit| Effect::EtcdDisarm { kind, permit };
    Intent::new(kind::DisarmAlarm, "", evidence).step(build, what)
}

pub(crate) fn problems(cx: &ClusterCx<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    let members = answering(cx);
    if let Some((host, health)) = members.iter().max_by_key(|(_, health)| health.db_bytes) {
        let sizes = format!(
            "the database of {} has {} MiB of its quota of {} MiB, and {} MiB are in use, including old revisions",
            host.name,
            health.db_bytes >> 20,
            health.quota_bytes >> 20,
            health.used_bytes >> 20
        );
        if has_alarm(cx, NOSPACE) {
            let text = format!("etcd accepts no writes because of its NOSPACE alarm: {sizes}");
            problems.push(Problem::new(codes::ETCD_NOSPACE, text));
        } else if is_near_quota(health) {
            let text = format!("etcd is close to refusing writes: {sizes}");
            problems.push(Problem::new(codes::ETCD_NEAR_QUOTA, text));
        }
    }
    if has_alarm(cx, CORRUPT) {
        let names: Vec<_> = corrupt(cx).iter().map(|host| host.name.as_str()).collect();
        let problem = |cause: &str| {
            let text = format!("etcd rejects requests because of its CORRUPT alarm: {cause}");
            Problem::new(codes::ETCD_CORRUPT, text)
        };
        problems.push(match names.first() {
            Some(name) => {
                let cause = format!("the member of {} has to be replaced", names.join(" and "));
                problem(&cause).fact("HOST", name)
            }
            None => problem("no majority of the members is known to have the same data")
                .with_advice(crate::cluster::comparison::NO_MAJORITY_ADVICE),
        });
    }
    problems
}
