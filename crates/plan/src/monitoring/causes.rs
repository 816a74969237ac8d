//! Orders problems so that a cause comes before its consequences.

use khactl_errors::codes;
use khactl_model::status::Problem;

/// A problem in one layer can cause problems in the later ones.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Layer {
    /// A changed address comes first, because its cure loses nothing, unlike that of the lost quorum that it can cause.
    Address,
    /// An exhausted or a taken resource, or a fault that all hosts share.
    Resource,
    /// A half-broken host or link can cause any other problem.
    Impairment,
    Overload,
    Agent,
    Quorum,
    /// Disks, networks, certificates, etcd's data, and every code without another layer.
    Host,
    Etcd,
    ApiServer,
    Controller,
    Availability,
    NodeAgent,
    Node,
    Workload,
    /// Webhooks and APIServices, which workloads serve.
    Extension,
    /// What khactl itself cannot get done.
    Task,
    Overdue,
    Redundancy,
}

fn layer(problem: &Problem) -> Layer {
    match problem.code.as_str() {
        codes::NEW_ADDRESS_NOT_RECORDED | codes::ADDRESS_CHANGE_REFUSED => Layer::Address,
        codes::RESOURCE_EXHAUSTED | codes::SHARED_FAULT | codes::RESERVED_PORT_TAKEN => {
            Layer::Resource
        }
        codes::API_OVERLOADED => Layer::Overload,
        codes::HOST_IMPAIRED | codes::LINK_IMPAIRED => Layer::Impairment,
        codes::AGENT_NOT_REPORTING
        | codes::HOST_REMOVED
        | codes::STORE_DAMAGED
        | codes::RAFT_DISK_FULL => Layer::Agent,
        codes::NO_LEADER | codes::REPLICATION_STUCK => Layer::Quorum,
        codes::ETCD_NOSPACE | codes::ETCD_NEAR_QUOTA | codes::ETCD_CORRUPT => Layer::Etcd,
        codes::HOST_DEGRADED
        | codes::HOST_REPAIRING
        | codes::HOST_NOT_REPAIRED
        | codes::VIP_UNREACHABLE
        | codes::VIP_NOT_HELD => Layer::Availability,
        codes::ADDON_NOT_STORED
        | codes::ROLLOUT_FAILING
        | codes::STATEFUL_VOLUME_STRANDED
        | codes::POD_AWAITS_VOLUME
        | codes::SERVING_CERTIFICATE_NOT_APPROVED => Layer::Workload,
        codes::API_SERVICE_UNAVAILABLE
        | codes::WEBHOOK_WITHOUT_ENDPOINT
        | codes::SERVICE_UNREACHABLE
        | codes::OIDC_ISSUER_UNREACHABLE
        | codes::WRITES_REJECTED => Layer::Extension,
        codes::OBJECT_NOT_APPLIED
        | codes::FIELD_CONFLICT
        | codes::OBJECT_UNREADABLE
        | codes::TASK_FAILING
        | codes::TARGET_FAILING
        | codes::PRUNING_FAILED
        | codes::BACKUP_FAILING
        | codes::FOREIGN_HISTORY
        | codes::NEWER_BACKUPS
        | codes::DRAIN_BLOCKED
        | codes::DRAIN_POD_TERMINATING
        | codes::ROLLOUT_HALTED
        | codes::ARGUMENTS_ROLLED_BACK
        | codes::OPERATION_HALTED
        | codes::UPGRADE_INTERRUPTED => Layer::Task,
        codes::BACKUP_OVERDUE
        | codes::LAST_DRILL_FAILED
        | codes::OPERATION_STALLED
        | codes::KEYS_NOT_ROTATED
        | codes::RESTART_PENDING
        | codes::LOOPBACK_EXPIRES => Layer::Overdue,
        codes::EVEN_HOSTS | codes::NODE_STATUS_REDUNDANCY => Layer::Redundancy,
        codes::NODE_UNDER_PRESSURE | codes::NODE_STATUS_NOT_READY | codes::KUBELET_NOT_VERIFIED => {
            Layer::Node
        }
        code if super::nodes::is_node_code(code) => Layer::NodeAgent,
        _ => match problem.subject.as_str() {
            "etcd" => Layer::Etcd,
            "kube-apiserver" => Layer::ApiServer,
            "kube-controller-manager" | "kube-scheduler" => Layer::Controller,
            _ => Layer::Host,
        },
    }
}

pub fn precedes(one: &Problem, other: &Problem) -> bool {
    layer(one) < layer(other)
}

/// Problems of the same layer keep their order.
pub fn sort(problems: &mut [Problem]) {
    problems.sort_by_key(layer);
}

#[cfg(test)]
mod tests {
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
        .map(|(code, subject)| Problem {
            code: code.into(),
            host: String::new(),
            subject: subject.into(),
            text: String::new(),
            advice: String::new(),
        });
        let mut problems = expected.clone();
        problems.reverse();
        sort(&mut problems);
        assert_eq!(problems, expected);
    }
}
