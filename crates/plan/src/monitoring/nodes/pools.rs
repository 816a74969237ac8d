//! The problems of node pools.

use khactl_errors::codes;
use khactl_model::spec::NodesSpec;
use khactl_model::status::Problem;

use super::NodesView;
use crate::nodes::pools::undefined;

pub(super) fn problems(view: &NodesView<'_>, spec: &NodesSpec) -> Vec<Problem> {
    let problem = |code: &str, pool: &str, text: String, advice: &str| Problem {
        code: code.to_owned(),
        host: String::new(),
        subject: pool.to_owned(),
        text,
        advice: advice.to_owned(),
    };
    let mut found = Vec::new();
    for (pool, text) in undefined(view.spec, view.state) {
        let advice = "add the pool to spec.nodes.pools, or move its nodes with `khactl node move`";
        found.push(problem(codes::NODE_STATUS_POOL_MISSING, pool, text, advice));
    }
    for (pool, directory) in spec.pool_bundles() {
        if view.is_settled() && !view.facts.configs.pools.contains_key(pool) {
            found.push(problem(
                codes::NODE_STATUS_NO_BUNDLE,
                pool,
                format!("the leader lacks the node bundle {directory}, so no node of pool {pool} can join or be updated"),
                "it fetches the bundle from any member that has it; if none does, run `khactl bundle import` on a member",
            ));
        }
    }
    found
}
