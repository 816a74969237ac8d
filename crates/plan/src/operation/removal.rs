//! `remove` and `leave`, in the reverse order of joining: leadership, VIP, lease, control plane, etcd, Raft, the host's record.
//!
//! ```text
//! removal asked for -> leadership handed over -> VIP handed over -> out of the lease -> its API server ended
//!                      RaftTransfer              (placement)        SetLease            (its own plan)
//!       -> irrevocable -> out of etcd -> out of Raft -> no host
//!          RecordStep     EtcdRemove     RaftRemove     FinishRemoval
//! ```
//!
//! Up to the record of the point of no return the removal may be aborted: that is refused by the same log in which
//! the point is recorded, before anything is done that cannot be taken back.
//!
//! Whether the host lives makes no difference. No step is taken that would leave one of the three
//! groups without a majority of members that run.

use khactl_model::command::{Command, OperationKind, SetEtcdStage, StepState};
use khactl_model::component::ComponentName;
use khactl_model::spec::Mode;
use khactl_model::state::{EtcdStage, Host, IRREVOCABLE, Role};

use super::conflicts::{self, Wanted};
use super::{Journal, Run, StepDef, Table};
use crate::effect::Effect;
use crate::membership::quorum::Group;
use crate::membership::{ClusterCx, REPORT_FRESH_MS, Step, etcd, lease};

pub(super) static TABLE: Table = Table {
    recheck: true,
    way_out: "`khactl operation abort ID` keeps the host, until the step `irrevocable`",
    steps: &[
        StepDef::prologue("check").reversible(),
        StepDef::new("leadership", |cx, run| of_host(cx, run, leadership))
            .reversible()
            .journal(Journal::Never),
        StepDef::new("vip", |cx, run| of_host(cx, run, vip))
            .reversible()
            .journal(Journal::OnLeave),
        StepDef::new("lease", |cx, run| of_host(cx, run, leave_lease))
            .reversible()
            .journal(Journal::WhenPassed),
        StepDef::new("control-plane", |cx, run| of_host(cx, run, control_plane))
            .only(|scope| scope.managed)
            .reversible()
            .journal(Journal::OnLeave),
        StepDef::new(IRREVOCABLE, |cx, run| of_host(cx, run, irrevocable))
            .reversible()
            .journal(Journal::Never),
        StepDef::new("etcd", |cx, run| of_host(cx, run, from_etcd))
            .only(|scope| scope.managed)
            .journal(Journal::WhenPassed),
        StepDef::new("consensus", |cx, run| of_host(cx, run, consensus))
            .journal(Journal::WhenPassed),
        // Journaled ahead of the entry that takes it, which completes the operation.
        StepDef::new("record", |_, _| Step::Passed).journal(Journal::WhenPassed),
        StepDef::new("forget", |cx, run| of_host(cx, run, finish)).journal(Journal::Never),
    ],
};

/// A removal runs as long as its host's record says so, also if the journal has forgotten it.
pub(super) fn runs<'a>(cx: &ClusterCx<'a>) -> Vec<Run<'a>> {
    let mut hosts = cx.hosts();
    // One that is past its point of no return finishes first.
    hosts.sort_by_key(|host| {
        host.removal
            .as_ref()
            .is_some_and(|removal| cx.state.is_revocable(removal))
    });
    let leaving = hosts.into_iter().filter_map(|host| {
        let id = host.removal.as_ref()?.operation;
        let record = cx
            .state
            .running_operations()
            .find(|(known, _)| *known == id);
        Some(Run {
            kind: record.map_or(OperationKind::Remove, |(_, known)| known.kind),
            host: Some(host),
            record,
        })
    });
    leaving.collect()
}

fn of_host(
    cx: &ClusterCx<'_>,
    run: &Run<'_>,
    step: fn(&ClusterCx<'_>, &Host) -> Option<Step>,
) -> Step {
    run.host
        .and_then(|host| step(cx, host))
        .unwrap_or(Step::Passed)
}

fn leadership(cx: &ClusterCx<'_>, host: &Host) -> Option<Step> {
    (cx.leader_id == host.id).then(|| hand_leadership_over(cx, host))
}

fn vip(cx: &ClusterCx<'_>, host: &Host) -> Option<Step> {
    (cx.state.lease.members.contains(&host.id) && hands_vip_over(cx, host))
        .then(|| Step::Wait(format!("{} is releasing the VIP", host.name), None))
}

fn leave_lease(cx: &ClusterCx<'_>, host: &Host) -> Option<Step> {
    if !cx.state.lease.members.contains(&host.id) {
        return None;
    }
    // A dead host does not wait: the restart may be stuck because of it.
    let conflict = conflicts::blocker(cx.state, Wanted::Operation(OperationKind::Remove), None);
    if let Some(cause) = conflict.filter(|_| cx.report(host.id).is_some()) {
        return Some(Step::Wait(
            format!("{} leaves later: {cause}", host.name),
            None,
        ));
    }
    Some(unless_lost(cx, host, Group::Lease, lease::leave))
}

fn control_plane(cx: &ClusterCx<'_>, host: &Host) -> Option<Step> {
    if host.etcd.stage == EtcdStage::Absent {
        return None;
    }
    let due_ms = cx.leader_since_ms.saturating_add(REPORT_FRESH_MS);
    if cx.report(host.id).is_none() && cx.now_ms < due_ms {
        let why = format!("{} has not reported to this leader yet", host.name);
        return Some(Step::Wait(why, Some(due_ms)));
    }
    serves_api(cx, host).then(|| {
        Step::Wait(
            format!("{} is stopping its kube-apiserver", host.name),
            None,
        )
    })
}

/// What would hold up the next step holds up this one: nothing irreversible has been done yet, so it may wait forever.
fn irrevocable(cx: &ClusterCx<'_>, host: &Host) -> Option<Step> {
    match from_etcd(cx, host) {
        wait @ Some(Step::Wait(..)) => wait,
        _ => pass_the_point_of_no_return(cx, host),
    }
}

fn from_etcd(cx: &ClusterCx<'_>, host: &Host) -> Option<Step> {
    // One that was added a moment ago and is not recorded would be nobody's, and only etcd can tell. Who has no vote in Raft is never
    // added.
    let may_be_added = host.etcd.stage == EtcdStage::Absent
        && cx.spec.control_plane.mode == Mode::Managed
        && cx.raft.voters.contains(&host.id);
    let may_be_member = match etcd::listed(cx, host) {
        Ok(member) => member.is_some(),
        Err(why) if may_be_added => return Some(Step::Wait(why, None)),
        Err(_) => false,
    };
    (host.etcd.stage != EtcdStage::Absent || may_be_member).then(|| leave_etcd(cx, host))
}

fn consensus(cx: &ClusterCx<'_>, host: &Host) -> Option<Step> {
    if cx.raft.changing {
        return Some(Step::Wait(
            "Raft is changing its membership".to_owned(),
            None,
        ));
    }
    let member = cx.raft.voters.contains(&host.id) || cx.raft.learners.contains(&host.id);
    member.then(|| {
        unless_lost(cx, host, Group::Raft, |_, host| {
            let effect = Effect::RaftRemove { host_id: host.id };
            Step::Do(effect, format!("{} leaves Raft", host.name))
        })
    })
}

fn finish(_: &ClusterCx<'_>, host: &Host) -> Option<Step> {
    let what = host
        .removal
        .as_ref()
        .map(|_| format!("{} is no longer a host", host.name))?;
    Some(Step::Do(
        Effect::Propose(Command::FinishRemoval { host_id: host.id }),
        what,
    ))
}

/// The holder gives it up first, where another host can take it.
fn hands_vip_over(cx: &ClusterCx<'_>, host: &Host) -> bool {
    let vip = |id: u64| cx.report(id).and_then(|report| report.vip.as_ref());
    let able = |other: &&Host| {
        other.id != host.id
            && other.role == Role::ControlPlane
            && cx.state.lease.members.contains(&other.id)
            && vip(other.id).is_some_and(|vip| vip.fit && vip.ready)
    };
    vip(host.id).is_some_and(|vip| vip.holding) && cx.staying().iter().any(able)
}

/// Whoever has a connection to it would write to a member that is being taken out. A host that takes no change never hears that it
/// is to end it.
fn serves_api(cx: &ClusterCx<'_>, host: &Host) -> bool {
    cx.report(host.id).is_some_and(|report| !report.full)
        && cx
            .component(host.id, ComponentName::KubeApiserver)
            .is_some_and(|apiserver| apiserver.pid.is_some())
}

/// `None` once it is passed.
fn pass_the_point_of_no_return(cx: &ClusterCx<'_>, host: &Host) -> Option<Step> {
    let removal = host.removal.as_ref()?;
    if !cx.state.is_revocable(removal) {
        return None;
    }
    let record = Command::RecordStep {
        operation: removal.operation,
        step: IRREVOCABLE.to_owned(),
        state: StepState::Finished,
        text: String::new(),
    };
    let why = format!("the removal of {} can no longer be aborted", host.name);
    Some(unless_lost(cx, host, Group::Raft, |_, _| {
        Step::Do(Effect::Propose(record), why)
    }))
}

/// etcd's own list tells whether it is so; the record follows it.
fn leave_etcd(cx: &ClusterCx<'_>, host: &Host) -> Step {
    let name = &host.name;
    match etcd::listed(cx, host) {
        Err(why) => Step::Wait(why, None),
        Ok(Some(member_id)) => unless_lost(cx, host, Group::Etcd, |_, host| {
            let effect = Effect::EtcdRemove {
                host_name: host.name.clone(),
                member_id,
            };
            Step::Do(effect, format!("{name} leaves etcd"))
        }),
        Ok(None) => Step::Do(
            Effect::Propose(Command::SetEtcdStage(SetEtcdStage {
                host_name: name.clone(),
                stage: EtcdStage::Absent,
                member_id: 0,
                initial_cluster: String::new(),
                started: false,
            })),
            format!("{name} is recorded as removed from etcd"),
        ),
    }
}

/// A leader that took itself out would leave nobody to finish what it began.
fn hand_leadership_over(cx: &ClusterCx<'_>, host: &Host) -> Step {
    let successor = cx
        .hosts()
        .into_iter()
        .filter(|other| other.removal.is_none() && cx.raft.voters.contains(&other.id))
        .filter(|other| cx.report(other.id).is_some())
        .max_by_key(|other| cx.raft.matched.get(&other.id).copied().unwrap_or(0));
    match successor {
        Some(successor) => Step::Do(
            Effect::RaftTransfer {
                host_id: successor.id,
            },
            format!("{} transfers leadership to {}", host.name, successor.name),
        ),
        None => Step::Wait(
            format!(
                "{} is the leader, and no other voter is reporting",
                host.name
            ),
            None,
        ),
    }
}

fn unless_lost(
    cx: &ClusterCx<'_>,
    host: &Host,
    group: Group,
    step: impl FnOnce(&ClusterCx<'_>, &Host) -> Step,
) -> Step {
    let after = group.without(cx, &[host.id]);
    if group.holds(cx, host.id) && !after.has_majority() {
        let why = format!(
            "{} cannot leave {}: {}",
            host.name,
            group.name(),
            after.in_words()
        );
        return Step::Wait(why, None);
    }
    step(cx, host)
}
