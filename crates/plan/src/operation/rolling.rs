//! What the operations that restart components share: one host at a time is drained, restarted and verified.

use khactl_model::command::OperationKind;
use khactl_model::facts::{ComponentReport, ComponentState};
use khactl_model::state::{Host, Role};

use crate::membership::{ClusterCx, Step};

/// One end soon after the start may be a mishap: a port that is still in use.
const ENDS_TOO_MANY: u32 = 2;

/// So long all components have run when their host keeps what it took: one that cannot do with its arguments may serve
/// for a moment before it ends.
const PROVEN_MS: u64 = 5_000;

/// So long balancers are waited for: one that cannot be told must not hold a change up, and costs its clients no more
/// than a connect that is repeated.
const DRAIN_MS: u64 = 3_000;

/// Another change that has to finish before a host restarts anything. `own_turn` is the host that the caller has in turn.
pub(super) fn other_change(cx: &ClusterCx<'_>, own_turn: Option<u64>) -> Option<String> {
    // A host that leaves stops its components at its own time.
    if cx.hosts().len() > cx.staying().len() {
        return Some("a host is being removed".to_owned());
    }
    if let Some(other) = cx.state.host_in_turn().filter(|id| Some(*id) != own_turn) {
        let name = &cx.state.host_by_id(other)?.name;
        let mut running = cx.state.running_operations();
        return Some(
            match running.find(|(_, known)| known.cursor == Some(other)) {
                Some((id, known)) if known.kind == OperationKind::Defrag => {
                    format!("operation {id} is defragmenting the etcd member of {name}")
                }
                Some((id, known)) if known.kind != OperationKind::Restart => {
                    format!(
                        "operation {id} ({}) is restarting components of {name}",
                        known.kind.as_str()
                    )
                }
                Some((id, _)) => format!(
                    "operation {id} is restarting a component of {name}; `khactl operation abort {id}` stops it"
                ),
                None => format!("a rollout is restarting the components of {name}"),
            },
        );
    }
    // An abort ends the turn, but a host that was told to restart still does, and its last report is from before that.
    let told = cx.staying().into_iter().find(|host| {
        cx.report(host.id)
            .is_some_and(|report| report.restarts != host.restarts)
    })?;
    Some(format!("{} is about to restart a component", told.name))
}

/// Waits until components of a host are ready and have run for long enough. `how` says what was done to them.
pub(super) fn unverified<'a>(
    cx: &ClusterCx<'_>,
    host: &Host,
    components: impl Iterator<Item = &'a ComponentReport> + Clone,
    how: &str,
) -> Option<Step> {
    if let Some(found) = components.clone().find(|found| !is_well(found)) {
        let why = format!(
            "{} of {} is not ready {how}: {}",
            found.name, host.name, found.detail
        );
        return Some(Step::Wait(why, None));
    }
    let young = components.into_iter().find(|found| is_young(found))?;
    let why = format!(
        "{} of {} is running {how}; waiting until it is stable",
        young.name, host.name
    );
    Some(Step::Wait(why, Some(cx.now_ms + PROVEN_MS - young.ran_ms)))
}

/// Waits for a balancer that may still send new connections to that host.
pub(super) fn undrained(cx: &ClusterCx<'_>, drained: &Host) -> Option<Step> {
    let until_ms = cx.turn_since_ms.unwrap_or(cx.now_ms) + DRAIN_MS;
    // Nobody sends a witness anything.
    if drained.role == Role::Witness || !cx.state.is_drained(drained.id) || cx.now_ms >= until_ms {
        return None;
    }
    let hosts = cx.hosts();
    let sends = hosts.iter().find(|host| !drains(cx, host, drained))?;
    let why = format!(
        "{} restarts when the balancer of {} has stopped sending it new connections",
        drained.name, sends.name
    );
    Some(Step::Wait(why, Some(until_ms)))
}

fn drains(cx: &ClusterCx<'_>, host: &Host, drained: &Host) -> bool {
    cx.report(host.id)
        .and_then(|report| report.vip.as_ref())
        .is_some_and(|vip| vip.draining.contains(&drained.name))
}

pub(super) fn is_well(component: &ComponentReport) -> bool {
    matches!(
        component.state,
        ComponentState::Ready | ComponentState::Absent
    )
}

fn is_young(component: &ComponentReport) -> bool {
    component.pid.is_some() && component.ran_ms < PROVEN_MS
}

pub(super) fn has_ended_too_often(component: &ComponentReport) -> bool {
    let crash = component.crash.as_ref();
    crash.is_some_and(|crash| crash.ends >= ENDS_TOO_MANY)
}

/// Not while it starts: the count of exits may still be that of the process before.
pub(super) fn is_crash_looping(component: &ComponentReport) -> bool {
    component.state == ComponentState::BackOff && has_ended_too_often(component)
}
