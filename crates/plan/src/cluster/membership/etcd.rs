//! Joining etcd: first as a learner that copies the database, then as a voter. etcd accepts one learner at a time, and none while a
//! voter is down.
//!
//! A member is added in etcd first and recorded after. A leader that dies between the two, or
//! that gets no answer, finds the member by its peer URL and records it.

use khactl_errors::codes;
use khactl_model::command::{Command, SetEtcdStage};
use khactl_model::facts::EtcdMemberFact;
use khactl_model::state::{EtcdStage, Host};
use khactl_model::status::Problem;

use crate::cluster::cx::ClusterCx;
use crate::cluster::etcd_members::{host_of, member_of};
use crate::cluster::step::Step;
use crate::effect::Effect;

/// The next change of etcd's membership or of its record.
pub(crate) fn step(cx: &ClusterCx<'_>) -> Step {
    let all = cx.hosts();
    let hosts = cx.staying();
    // The list may be that of the data which a restore is replacing.
    let switches = |host: &&&Host| {
        let report = cx.report(host.id);
        host.etcd.stage == EtcdStage::Voter
            && report.is_some_and(|report| report.etcd_generation != host.etcd.generation)
    };
    if let Some(host) = hosts.iter().find(switches) {
        return Step::Wait(format!("{} is switching its etcd data", host.name), None);
    }
    let Some(members) = cx.etcd_members else {
        return if hosts.iter().all(|host| host.etcd.stage == EtcdStage::Voter) {
            Step::Passed
        } else {
            Step::Wait("etcd's member list is unavailable".to_owned(), None)
        };
    };
    if members.len() > 1
        && let Some(host) = hosts.iter().find(|host| host.etcd.alone)
    {
        // Before etcd 3.5.25 and 3.6.6, `--force-new-cluster` can keep learners. One voter can remove them.
        let mut others = members
            .iter()
            .filter(|member| Some(*member) != member_of(host, members));
        if others.clone().all(|member| member.learner)
            && let Some(leftover) = others.next()
        {
            let effect = Effect::EtcdRemove {
                host_name: "a former host".to_owned(),
                member_id: leftover.id,
            };
            return Step::Do(effect, "removing a leftover etcd learner".to_owned());
        }
        let why = format!("etcd is restarting with {} as its only member", host.name);
        return Step::Wait(why, None);
    }
    if let Some((command, what)) = hosts.iter().find_map(|host| record(host, &all, members)) {
        return Step::Do(Effect::Propose(command), what);
    }
    if let Some(learner) = hosts.iter().find(|h| h.etcd.stage == EtcdStage::Learner) {
        return promote(cx, learner, members);
    }
    let Some(next) = hosts
        .iter()
        .filter(|host| host.etcd.stage == EtcdStage::Absent && cx.raft.voters.contains(&host.id))
        // After a restore, a host that is down must not hold up the others.
        .min_by_key(|host| cx.report(host.id).is_none())
    else {
        return match hosts
            .iter()
            .find(|host| host.etcd.stage == EtcdStage::Absent)
        {
            Some(host) => Step::Wait(format!("{} is not a Raft voter yet", host.name), None),
            None => Step::Passed,
        };
    };
    add(cx, next, &hosts, members)
}

/// The command that corrects a host's recorded member. It follows etcd's member list, never the changes that were attempted.
fn record(host: &Host, hosts: &[&Host], members: &[EtcdMemberFact]) -> Option<(Command, String)> {
    let member = member_of(host, members)?;
    let recorded = &host.etcd;
    let stage = if member.learner {
        EtcdStage::Learner
    } else {
        EtcdStage::Voter
    };
    let promoted = recorded.stage == EtcdStage::Learner && stage == EtcdStage::Voter;
    let listed = initial_cluster(hosts, members);
    // At its first start, a member needs the exact current list, and others may have left since it was added.
    let outdated = member.learner && !recorded.started && recorded.initial_cluster != listed;
    if recorded.stage == stage && recorded.member_id == member.id && !recorded.alone && !outdated {
        return None;
    }
    let name = &host.name;
    let command = Command::SetEtcdStage(SetEtcdStage {
        host_name: name.clone(),
        stage,
        member_id: member.id,
        initial_cluster: if recorded.stage == EtcdStage::Absent || outdated {
            listed
        } else {
            String::new()
        },
        // A promoted member has the whole database, so its data directory counts as in service.
        started: recorded.started || promoted,
    });
    Some((
        command,
        format!("{name}'s etcd member is recorded as {}", stage.as_str()),
    ))
}

fn promote(cx: &ClusterCx<'_>, host: &Host, members: &[EtcdMemberFact]) -> Step {
    let name = &host.name;
    let Some(member) = member_of(host, members) else {
        return Step::Wait(
            format!("{name}'s member is not in etcd's member list"),
            None,
        );
    };
    if !cx.etcd_runs(host) {
        return Step::Wait(format!("{name}'s etcd member is starting"), None);
    }
    Step::Do(
        Effect::EtcdPromote {
            host_name: name.clone(),
            member_id: member.id,
        },
        format!("{name}'s etcd member is promoted to voter as soon as it has caught up"),
    )
}

fn add(cx: &ClusterCx<'_>, host: &Host, hosts: &[&Host], members: &[EtcdMemberFact]) -> Step {
    let name = &host.name;
    if cx.report(host.id).is_none() {
        return Step::Wait(format!("{name} is not reporting"), None);
    }
    if members.iter().any(|member| member.learner) {
        return Step::Wait("etcd already has a learner".to_owned(), None);
    }
    // etcd rejects a new member unless every voter is connected.
    let unready = hosts
        .iter()
        .find(|other| other.etcd.stage == EtcdStage::Voter && !cx.etcd_ready(other));
    if let Some(other) = unready {
        let why = format!(
            "{name} joins etcd when the member of {} is ready",
            other.name
        );
        return Step::Wait(why, None);
    }
    if let Some(condition) = crate::cluster::agreement::blocks_learner(cx) {
        return Step::Wait(format!("{name} joins etcd when {condition}"), None);
    }
    Step::Do(
        Effect::EtcdAddLearner {
            host_name: name.clone(),
            peer_url: host.etcd_peer_url(),
        },
        format!("{name} becomes an etcd learner"),
    )
}

/// Recorded members that etcd does not know, and its members that belong to no host.
pub(crate) fn problems(cx: &ClusterCx<'_>) -> Vec<Problem> {
    let Some(members) = cx.etcd_members else {
        return Vec::new();
    };
    let hosts = cx.hosts();
    let unknown = hosts
        .iter()
        .filter(|host| host.etcd.stage != EtcdStage::Absent && host.removal.is_none())
        .filter(|host| member_of(host, members).is_none())
        .map(|host| {
            let text = format!(
                "{} is recorded as a member of etcd, and etcd has no member at {}",
                host.name,
                host.etcd_peer_url()
            );
            Problem::new(codes::ETCD_MEMBER_UNKNOWN, text).on(&host.name)
        });
    let foreign = members
        .iter()
        .filter(|member| host_of(member, &hosts).is_none())
        .map(|member| {
            let text = format!(
                "etcd has a member {:x} at {} that belongs to no host",
                member.id,
                member.peer_urls.join(", ")
            );
            Problem::new(codes::ETCD_MEMBER_FOREIGN, text).about(format!("{:x}", member.id))
        });
    unknown.chain(foreign).collect()
}

/// `name=url,…` of all members: a new member's `--initial-cluster`.
fn initial_cluster(hosts: &[&Host], members: &[EtcdMemberFact]) -> String {
    let mut entries: Vec<String> = members
        .iter()
        .flat_map(|member| {
            // A member that was never started has no name yet.
            let name = match host_of(member, hosts) {
                Some(host) => host.name.as_str(),
                None => member.name.as_str(),
            };
            member
                .peer_urls
                .iter()
                .map(move |url| format!("{name}={url}"))
        })
        .collect();
    entries.sort();
    entries.join(",")
}
