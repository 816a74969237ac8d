//! A node that fails on the configuration of a `node-rollout` returns to its previous one, and reports that.
//!
//! ```text
//! rejected -> pause -> the turns end, which uncordons the nodes -> a corrected spec or `resume` supersedes the rollout
//! ```

use khactl_errors::codes;
use khactl_model::command::OperationKind;
use khactl_model::nodes::NodeReport;
use khactl_model::state::Operation;

use super::node_rollout::{SETTLE_MS, config_of, takes_part};
use super::{halt, node_turns};
use crate::cluster::cx::ClusterCx;
use crate::cluster::step::Step;
use crate::redact::without_quote;

/// The step that records that the rollout was paused for a rejection.
pub(super) const REJECTED: &str = "rejected";

fn rejects(report: &NodeReport, config: &str) -> bool {
    report.rejected_id == config && report.config_id != config
}

/// Pauses the rollout if a node that was told to switch has rejected its configuration. Passes if none has.
pub(super) fn pause(cx: &ClusterCx<'_>, id: u64, rollout: &Operation) -> Step {
    let switched = cx
        .state
        .turns_in(id)
        .filter(|(name, turn)| turn.started && takes_part(cx, name));
    node_turns::any(switched.filter_map(|(name, turn)| {
        let report = cx
            .nodes
            .report(name, cx.now_ms)
            .filter(|report| rejects(report, config_of(rollout, cx.state, name)))?;
        // Until the node learns of this turn, it reports the rejection of an earlier one.
        let left_ms = SETTLE_MS.saturating_sub(cx.wall_ms.abs_diff(turn.since_ms));
        Some(if left_ms > 0 {
            Step::Wait(
                format!("{name} has not switched yet"),
                Some(cx.now_ms + left_ms),
            )
        } else {
            halt(id, REJECTED, note(name, report))
        })
    }))
}

/// Every role can read the journal, so the note leaves out what the problem quotes.
fn note(name: &str, report: &NodeReport) -> String {
    let mut problems = report.problems.iter();
    let problem = problems.find(|problem| problem.code == codes::NODE_HOST_CONFIG_REJECTED);
    let cause = problem.map_or("it has returned to its previous configuration", |problem| {
        without_quote(&problem.text)
    });
    format!("the update of {name} failed: {cause}")
}

/// Ends the turns of a rollout that a rejection has paused, except those of nodes that are still switching.
pub(super) fn end_turns(cx: &ClusterCx<'_>) -> Step {
    let running = cx.state.running(OperationKind::NodeRollout);
    let Some((id, rollout)) = running.filter(|(_, rollout)| rollout.step_began(REJECTED)) else {
        return Step::Passed;
    };
    let has_settled = |name: &str| {
        let config = config_of(rollout, cx.state, name);
        cx.nodes.report(name, cx.now_ms).is_some_and(|report| {
            rejects(report, config)
                || (report.config_id == config && node_turns::unready(cx, name, None).is_none())
        })
    };
    cx.state
        .turns_in(id)
        .find(|(name, turn)| !turn.finished && (!turn.started || has_settled(name)))
        .map_or(Step::Passed, |(name, _)| node_turns::finish(id, name))
}
