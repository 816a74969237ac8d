//! The problems of node pools.

use khactl_errors::codes;
use khactl_model::spec::NodesSpec;
use khactl_model::status::Problem;

use super::NodesView;
use crate::nodes::pools::undefined;

pub(super) fn problems(view: &NodesView<'_>, spec: &NodesSpec) -> Vec<Problem> {
    let mut found = Vec::new();
    for (pool, text) in undefined(view.spec, view.state) {
        found.push(Problem::new(codes::NODE_STATUS_POOL_MISSING, text).about(pool));
    }
    for (pool, directory) in spec.pool_bundles() {
        if view.is_settled() && !view.facts.configs.pools.contains_key(pool) {
            let text = format!(
                "the leader lacks the node bundle {directory}, so no node of pool {pool} can join \
                 or be updated"
            );
            found.push(Problem::new(codes::NODE_STATUS_NO_BUNDLE, text).about(pool));
        }
    }
    found
}
