//! `node-rollout`: the nodes switch to the spec's bundle and kubelet configuration, `maxUnavailable` at a time. The leader begins it.
//! Nodes that are silent or in maintenance are left to a later one.

use khactl_errors::codes;
use khactl_model::command::{Command, OperationKind, StepState};
use khactl_model::nodes::NodeReport;
use khactl_model::state::{ABORTED, ClusterState, NodeTurn, Operation};
use khactl_model::status::Problem;

use super::conflicts::{self, Wanted};
use super::node_rejection::{self, REJECTED};
use super::node_turns::{self, awaits_first_report};
use super::rolling::READY_WITHIN_MS;
use super::{Run, StepDef, TURN, Table, halt, record};
use crate::cluster::cx::ClusterCx;
use crate::cluster::step::Step;
use crate::effect::Effect;
use crate::nodes::has_kubelet;

const KIND: OperationKind = OperationKind::NodeRollout;
/// The parameter with the id of the configuration.
const CONFIG: &str = "config";
/// The shortest update. A Node's Ready condition may date from before the restart, and a kubelet revises it every ten seconds.
pub(super) const SETTLE_MS: u64 = 15_000;

pub(super) static TABLE: Table = Table {
    recheck: true,
    way_out: "a corrected spec replaces it, `khactl maintenance begin` skips a node, and `khactl operation abort ID` stops it",
    steps: &[StepDef::unjournaled(TURN, turns).reversible()],
};

pub(super) fn takes_part(cx: &ClusterCx<'_>, name: &str) -> bool {
    has_kubelet(cx.spec, cx.state, name) && !cx.state.nodes.maintenance.contains_key(name)
}

/// The reporting nodes that take part. One that has no configuration yet starts with the spec's.
fn reporting<'a>(cx: &ClusterCx<'a>) -> Vec<(&'a str, &'a NodeReport)> {
    let records = cx.state.nodes.records.iter();
    records
        .filter(|(name, node)| !node.stopping && takes_part(cx, name))
        .filter_map(|(name, _)| Some((name.as_str(), cx.nodes.report(name, cx.now_ms)?)))
        .filter(|(_, report)| !report.config_id.is_empty())
        .collect()
}

fn is_needed(cx: &ClusterCx<'_>, config: &str) -> bool {
    reporting(cx)
        .iter()
        .any(|(name, report)| report.config_id != config && !was_updated(cx.state, name, config))
}

/// Whether the node's last turn updated it to `config`. Its reports then begin no rollout, because they may be false. A rollout in
/// which a node rejected `config` does not count: only an operator ends it.
pub(super) fn was_updated(state: &ClusterState, name: &str, config: &str) -> bool {
    let turn = state.nodes.turns.get(name);
    turn.filter(|turn| turn.is_finished_update())
        .and_then(|turn| state.operations.get(&turn.operation))
        .is_some_and(|rollout| config_of(rollout) == config && !rollout.step_began(REJECTED))
}

pub(super) fn config_of(rollout: &Operation) -> &str {
    rollout.params.get(CONFIG).map_or("", String::as_str)
}

/// The configuration of the last rollout, if that was aborted.
pub(super) fn aborted(state: &ClusterState) -> Option<&str> {
    let (_, last) = state.operation_of(KIND, "")?;
    last.step_began(ABORTED).then(|| config_of(last))
}

fn begin(config: &str) -> Command {
    Command::BeginOperation {
        kind: KIND,
        host_name: String::new(),
        params: [(CONFIG.to_owned(), config.to_owned())].into(),
    }
}

/// The command that begins an aborted rollout again, which the leader never does by itself.
pub fn retry_node_rollout(state: &ClusterState) -> Option<Command> {
    aborted(state).map(begin)
}

/// Begins a rollout, or ends one of an earlier configuration. That includes a paused one, so that a corrected spec takes effect.
pub(super) fn follow_spec(cx: &ClusterCx<'_>) -> Step {
    let Some(config) = cx.nodes.config.as_ref().map(|config| config.id.as_str()) else {
        return Step::Passed;
    };
    let command = match cx.state.running(KIND) {
        Some((id, running)) if config_of(running) != config => record(
            id,
            "superseded",
            StepState::Failed,
            "by a newer spec".to_owned(),
        ),
        // A node has only one turn in an operation.
        Some((id, running)) if running.step_began(REJECTED) && !running.paused => record(
            id,
            "superseded",
            StepState::Failed,
            "by a new attempt".to_owned(),
        ),
        None if is_needed(cx, config)
            && aborted(cx.state) != Some(config)
            && conflicts::blocker(cx.state, Wanted::Operation(KIND), None).is_none() =>
        {
            begin(config)
        }
        _ => return Step::Passed,
    };
    Step::Do(
        Effect::Propose(command),
        "the nodes' bundle or configuration has changed".to_owned(),
    )
}

fn turns(cx: &ClusterCx<'_>, run: &Run<'_>) -> Step {
    let Some(((id, _), config)) = run.record.zip(cx.nodes.config.as_ref()) else {
        return Step::Wait(
            "the leader does not have the node bundle yet".to_owned(),
            None,
        );
    };
    let current = cx.state.turns_in(id).filter(|(_, turn)| !turn.finished);
    let steps = current.map(|(name, turn)| proceed(cx, &config.id, name, turn));
    node_rejection::pause(cx, id, &config.id)
        .then(|| node_turns::any(steps.chain([begin_next(cx, id, &config.id)])))
}

fn proceed(cx: &ClusterCx<'_>, config: &str, name: &str, turn: &NodeTurn) -> Step {
    if awaits_first_report(cx, name) {
        return Step::Wait(node_turns::silent(name), None);
    }
    let report = cx.nodes.report(name, cx.now_ms);
    // A node that falls silent after its start keeps its turn, because the update may be the cause.
    if !takes_part(cx, name) || (report.is_none() && !turn.started) {
        return node_turns::finish(turn.operation, name);
    }
    if !turn.started {
        return node_turns::drained(cx, name, turn)
            .then(|| node_turns::start(turn.operation, name, None));
    }
    let switching = report
        .filter(|report| report.config_id != config)
        .map(|_| format!("{name} has not switched yet"));
    let left_ms = SETTLE_MS.saturating_sub(cx.wall_ms.abs_diff(turn.since_ms));
    match switching
        .or_else(|| node_turns::unready(cx, name, None))
        .or_else(|| stale_object(cx, name))
    {
        None if left_ms > 0 => Step::Wait(
            format!("{name} is updated, and must stay Ready"),
            Some(cx.now_ms + left_ms),
        ),
        None => node_turns::finish(turn.operation, name),
        Some(cause)
            if cx.wall_ms - turn.since_ms > READY_WITHIN_MS.cast_signed()
                && cx.nodes.objects.is_some() =>
        {
            halt(
                turn.operation,
                "",
                format!("five minutes after its update began, {cause}"),
            )
        }
        Some(cause) => Step::Wait(cause, None),
    }
}

/// A Node that shows another version has its Ready condition from the previous kubelet.
fn stale_object(cx: &ClusterCx<'_>, name: &str) -> Option<String> {
    let (report, object) = (cx.nodes.report(name, cx.now_ms)?, cx.nodes.object(name)?);
    (release(&report.kubelet_version) != release(&object.kubelet_version))
        .then(|| format!("the new kubelet of {name} has not updated its Node"))
}

/// A version without the suffix of its build.
fn release(version: &str) -> Option<&str> {
    version.trim_start_matches('v').split(['-', '+']).next()
}

/// Whether a node is out of service with `config`, outside a turn.
fn has_failed(cx: &ClusterCx<'_>, id: u64, config: &str, name: &str) -> bool {
    match node_turns::turn_of(cx, id, name) {
        Some(turn) => turn.is_finished_update() && node_turns::unready(cx, name, None).is_some(),
        None => cx
            .nodes
            .report(name, cx.now_ms)
            .is_some_and(|report| report.config_id == config && !report.healthy),
    }
}

fn begin_next(cx: &ClusterCx<'_>, id: u64, config: &str) -> Step {
    let nodes = reporting(cx);
    // A node that has rejected this configuration goes first, so that no other is drained in vain. An unhealthy one is next, because
    // this configuration may be its fix.
    let next = nodes
        .iter()
        .filter(|(name, report)| {
            report.config_id != config && node_turns::turn_of(cx, id, name).is_none()
        })
        .min_by_key(|(_, report)| {
            (
                report.fetched_id != config,
                report.rejected_id != config,
                report.healthy,
            )
        });
    let Some((name, report)) = next else {
        let unheard = cx
            .state
            .nodes
            .records
            .keys()
            .find(|name| awaits_first_report(cx, name));
        return Step::wait_for(unheard.map(|name| node_turns::silent(name)));
    };
    if report.fetched_id != config {
        return Step::Wait(format!("{name} is fetching the node bundle"), None);
    }
    // A node that fails after its turn counts too, so that a bad configuration does not spread.
    let names = cx.state.nodes.records.keys().map(String::as_str);
    let failed = names.filter(|other| takes_part(cx, other) && has_failed(cx, id, config, other));
    let current = cx
        .state
        .turns_in(id)
        .filter(|(_, turn)| !turn.finished)
        .map(|(other, _)| other);
    let limit = node_turns::max_unavailable(cx);
    let last = current.chain(failed).nth(usize::from(limit) - 1);
    Step::wait_for(last.map(|other| format!("{name} is updated when {other} is healthy")))
        .then(|| node_turns::begin(id, name, limit))
}

pub(super) fn problem(cx: &ClusterCx<'_>) -> Option<Problem> {
    let config = cx.nodes.config.as_ref()?.id.as_str();
    aborted_problem(cx, config).or_else(|| reverted_problem(cx, config))
}

fn reverted_problem(cx: &ClusterCx<'_>, config: &str) -> Option<Problem> {
    let (name, _) = reporting(cx)
        .into_iter()
        .find(|(name, report)| report.config_id != config && was_updated(cx.state, name, config))?;
    Some(Problem {
        code: codes::NODE_ROLLOUT_REVERTED.to_owned(),
        host: name.to_owned(),
        subject: String::new(),
        text: format!(
            "{name} was updated, but now reports another bundle or kubelet configuration"
        ),
        advice: format!(
            "find out what changed the node; to update it again, run `khactl maintenance begin {name}` and `khactl maintenance end {name}`"
        ),
    })
}

fn aborted_problem(cx: &ClusterCx<'_>, config: &str) -> Option<Problem> {
    (aborted(cx.state) == Some(config) && is_needed(cx, config)).then(|| Problem {
        code: codes::NODE_ROLLOUT_ABORTED.to_owned(),
        host: String::new(),
        subject: String::new(),
        text: "the node rollout was aborted, and some nodes do not run what the spec asks for"
            .to_owned(),
        advice: format!(
            "change the spec back, or continue with `khactl upgrade apply --bundle {}`",
            cx.spec.control_plane.bundle.as_deref().unwrap_or_default()
        ),
    })
}
