//! The advisories that nodes report. Their number does not grow with the cluster.

use std::collections::BTreeMap;

use khactl_errors::counted;
use khactl_model::status::Problem;

use super::{NodesView, problems};

/// For each code, the advisory of the first node that has it.
pub(super) fn all(view: &NodesView<'_>) -> Vec<Problem> {
    let mut found = BTreeMap::<String, (Problem, usize)>::new();
    for name in view.state.nodes.records.keys() {
        let report = view.facts.report(name, view.boot_ms);
        for own in report.iter().flat_map(|report| &report.advisories) {
            let advisory = problems::reported(name, own);
            found
                .entry(advisory.code.clone())
                .and_modify(|(_, others)| *others += 1)
                .or_insert((advisory, 0));
        }
    }
    let summary = |(mut advisory, others): (Problem, usize)| {
        if others > 0 {
            let others = counted(others, "other node", "other nodes");
            advisory.text = format!("{} (also on {others})", advisory.text);
        }
        advisory
    };
    found.into_values().map(summary).collect()
}
