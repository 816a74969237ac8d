//! Orders problems so that a cause comes before its consequences.

use khactl_errors::problem::Rank;
use khactl_model::status::Problem;

fn rank(problem: &Problem) -> Rank {
    let declared = problem.declared();
    declared.rank.unwrap_or(match problem.subject.as_str() {
        _ if declared.is_of_nodes() => Rank::NodeAgent,
        "etcd" => Rank::Etcd,
        "kube-apiserver" => Rank::ApiServer,
        "kube-controller-manager" | "kube-scheduler" => Rank::Controller,
        _ => Rank::Host,
    })
}

pub fn precedes(one: &Problem, other: &Problem) -> bool {
    rank(one) < rank(other)
}

/// Problems of the same rank keep their order.
pub fn sort(problems: &mut [Problem]) {
    problems.sort_by_key(rank);
}

#[cfg(test)]
mod tests {
    use khactl_errors::codes;

    use super::*;

    #[test]
    fn causes_precede_their_consequences() {
        let expected = [
            (codes::NEW_ADDRESS_NOT_RECORDED, ""),
            (codes::SHARED_FAULT, "disk"),
            (codes::API_OVERLOADED, ""),
            (codes::AGENT_NOT_REPORTING, ""),
            (codes::ETCD_DAMAGED, ""),
            (codes::CRASH_LOOP, "etcd"),
            (codes::COMPONENT_NOT_READY, "kube-apiserver"),
            (codes::HOST_DEGRADED, ""),
            (codes::NODE_STATUS_UNREACHED, ""),
            (codes::NODE_STATUS_NOT_READY, ""),
            (codes::TARGET_FAILING, "hosts@cp2"),
            (codes::BACKUP_OVERDUE, ""),
        ]
        .map(|(code, subject)| Problem::new(code, "").about(subject));
        let mut problems = expected.clone();
        problems.reverse();
        sort(&mut problems);
        assert_eq!(problems, expected);
    }
}
