//! Raises the cluster of an old release to the feature level that khactl 0.7.0 can still run.
//!
//! A report is only a claim. An agent that does not support the level cannot decode the entry, so
//! it stops instead of applying entries that it would misread.

use khactl_model::automation::Proposal;
use khactl_model::command::Command;
use khactl_model::state::BASE_LEVEL;

use super::cx::ClusterCx;
use super::step::{Intent, Step};

/// Proposes [`BASE_LEVEL`] once every member reports that it supports it. The status has an
/// advisory that names the members that do not.
pub(crate) fn raise(cx: &ClusterCx<'_>) -> Step {
    let host_ids: Vec<u64> = cx.state.hosts.values().map(|host| host.id).collect();
    let supports = |id: &u64| {
        cx.report(*id)
            .is_some_and(|it| it.feature_level >= BASE_LEVEL)
    };
    if !cx.state.is_below_base_level() || !host_ids.iter().all(supports) {
        return Step::Passed;
    }
    let (from, level) = (cx.state.feature_level, BASE_LEVEL);
    let evidence = format!("every member supports feature level {level}");
    Intent::new(Proposal::RaiseFeatureLevel, "", evidence).propose(
        Command::RaiseFeatureLevel { level, host_ids },
        format!("the feature level is raised from {from} to {level}"),
    )
}
