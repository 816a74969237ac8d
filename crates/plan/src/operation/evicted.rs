//! Between two turns, and after the last, an operation waits until the evicted workloads are as ready as before.
//!
//! The wait begins when the turn has ended and its Node is uncordoned, so that a Pod that can run only there returns.

use khactl_model::command::OperationKind;
use khactl_model::state::{ClusterState, NodeTurn, Operation, OperationState};

use super::node_rollout::SUPERSEDED;
use super::{halt, node_turns};
use crate::cluster::cx::ClusterCx;
use crate::cluster::step::Step;

/// The longest wait.
pub const WITHIN_MS: u64 = 300_000;
/// The step that records a pause. An operator who resumes accepts the workloads of all earlier turns as they are.
const PAUSED: &str = "workloads";
/// A rollout that begins this soon after another was superseded continues its work.
const SUCCESSION_MS: i64 = 60_000;

/// The ended turns whose workloads an operation waits for: its own, and the recent ones of an operation that was cut short.
pub fn awaited(state: &ClusterState, id: u64, wall_ms: i64) -> Vec<(&str, &NodeTurn)> {
    let Some(record) = state.operations.get(&id).filter(|_| state.runs_etcd()) else {
        return Vec::new();
    };
    let pause = record.steps.iter().rfind(|step| step.name == PAUSED);
    let counts = |turn: &NodeTurn| {
        if turn.operation == id {
            turn.started && pause.is_none_or(|step| step.started_at_ms < turn.since_ms)
        } else {
            let earlier = state.operations.get(&turn.operation);
            earlier.is_some_and(|earlier| earlier.state == OperationState::Failed)
                && wall_ms.abs_diff(turn.since_ms) < WITHIN_MS
        }
    };
    let turns = state.nodes.turns.iter();
    turns
        .filter(|(name, turn)| counts(turn) && !state.is_cordoned(name))
        .map(|(name, turn)| (name.as_str(), turn))
        .collect()
}

/// Since when a host's evictions belong to its present work. A superseded rollout may have evicted Pods that are not back yet.
pub fn work_began_ms(state: &ClusterState, name: &str) -> Option<i64> {
    let turn = state.node_turn(name);
    let current = turn.and_then(|turn| state.operations.get(&turn.operation));
    let began_ms = current.map(|current| {
        let precedes = |earlier: &&Operation| {
            earlier.kind == current.kind
                && earlier.steps.iter().any(|step| {
                    step.name == SUPERSEDED
                        && step.changed_at_ms >= current.started_at_ms - SUCCESSION_MS
                })
        };
        state
            .operations
            .values()
            .find(precedes)
            .unwrap_or(current)
            .started_at_ms
    });
    let mark = state.nodes.maintenance.get(name).copied();
    began_ms.into_iter().chain(mark).min()
}

/// Whether the workloads of the host's last turn were short of Pods when the leader last looked.
pub(super) fn are_short(cx: &ClusterCx<'_>, name: &str) -> bool {
    matches!(cx.nodes.shortfalls.get(name), Some((_, Some(_))))
}

/// Passes when the turn of `next` may begin or, without one, when the operation may end.
pub(super) fn recovered(cx: &ClusterCx<'_>, id: u64, next: Option<&str>) -> Step {
    // A Node that is not Ready serves nothing, and its turn may be what repairs the workloads.
    if next
        .and_then(|name| cx.nodes.object(name))
        .is_some_and(|object| !object.ready)
    {
        return Step::Passed;
    }
    // The missing Pod may belong on a host that is still in turn, so the time counts from the end of the last turn.
    let is_late = cx
        .state
        .turns_in(id)
        .all(|(_, turn)| turn.finished && cx.wall_ms.abs_diff(turn.since_ms) >= WITHIN_MS);
    let reboots = cx
        .state
        .operations
        .get(&id)
        .is_some_and(|record| record.kind == OperationKind::Reboot);
    if is_late && reboots && next.is_none() {
        return Step::Passed;
    }
    let turns = awaited(cx.state, id, cx.wall_ms).into_iter();
    let others =
        turns.filter(|(name, turn)| next.map_or(turn.operation == id, |next| next != *name));
    node_turns::any(others.map(|(name, turn)| {
        let seen = cx.nodes.shortfalls.get(name);
        match seen.filter(|(operation, _)| *operation == turn.operation) {
            Some((_, Some(cause))) if is_late && turn.operation == id => halt(
                id,
                PAUSED,
                format!("five minutes after the last turn, {cause}"),
            ),
            Some((_, cause)) => Step::wait_for(cause.clone()),
            None => Step::Wait(
                format!("the leader is reading the workloads of {name} from the Kubernetes API"),
                None,
            ),
        }
    }))
}
