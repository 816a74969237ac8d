//! Why a running cluster refuses a change of the spec: what the field declares, and the rules that
//! depend on its values.

use khactl_errors::codes;
use khactl_model::component::ComponentName;
use khactl_model::spec::{Change, ChangeRefusal, ControlPlaneNodes, ValidSpec};

/// Flags for the lock and the durations of leader election. During a rollout, the updated hosts could elect a second leader. The
/// durations can be changed through `leaderElection`, which is validated.
const ELECTION: [&str; 5] = [
    "leader-elect-lease-duration",
    "leader-elect-renew-deadline",
    "leader-elect-resource-lock",
    "leader-elect-resource-name",
    "leader-elect-resource-namespace",
];

const TWO_LEADERS: ChangeRefusal = ChangeRefusal {
    code: codes::ELECTION_ARGUMENTS_IMMUTABLE,
    reason: "hosts are updated one at a time, so there would be two leaders until the last one is updated",
};

/// A candidate expires the Lease by its own leaseDuration, and a leader steps down by its own renewDeadline.
pub(super) const INCOMPATIBLE_DURATIONS: ChangeRefusal = ChangeRefusal {
    code: codes::ELECTION_CHANGE_UNSAFE,
    reason: "while some hosts have the old durations and some the new ones, two leaders could be active: every \
        leaseDuration must be longer than every renewDeadline. Change one of the two first, and the other once \
        all hosts are updated",
};

/// Followed by a host name.
pub(super) const WEIGHTS: &str = "spec.balancer.weights.";

pub(super) const NO_HOST: ChangeRefusal = ChangeRefusal {
    code: codes::WEIGHT_FOR_UNKNOWN_HOST,
    reason: "the cluster has no host of this name; set its weight after it has joined",
};

/// For a field that declares no effect of a change, and whose sections declare none.
const UNKNOWN: ChangeRefusal = ChangeRefusal {
    code: codes::FIELD_IMMUTABLE,
    reason: "this version cannot change it in a running cluster",
};

/// `spec.nodes` can be added, but no change may take the network or the kubelet away from running Pods.
pub(super) fn nodes_refusal(
    path: &str,
    present: &ValidSpec,
    next: &ValidSpec,
) -> Option<ChangeRefusal> {
    present.nodes.as_ref()?;
    let reason = match (path, &next.nodes) {
        ("spec.nodes.bundle", None) => {
            "spec.nodes cannot be removed, because running nodes depend on it"
        }
        ("spec.nodes.network", Some(_)) => "running Pods cannot move to another network",
        ("spec.nodes.controlPlane", Some(nodes))
            if nodes.control_plane == ControlPlaneNodes::None =>
        {
            "the control-plane hosts already run Pods; use `tainted` to keep new ones away"
        }
        _ => return None,
    };
    Some(ChangeRefusal {
        code: codes::FIELD_IMMUTABLE,
        reason,
    })
}

pub(super) fn refusal(path: &str) -> Option<ChangeRefusal> {
    let is_flag = |flag: &&str| path.ends_with(&format!(".extraArgs.{flag}"));
    if path.starts_with("spec.controlPlane.") && ELECTION.iter().any(is_flag) {
        return Some(TWO_LEADERS);
    }
    match Change::of(path) {
        Some(Change::Fixed(refusal)) => Some(refusal),
        Some(_) => None,
        None => Some(UNKNOWN),
    }
}

/// The paths of the election durations that are incompatible with the current ones.
pub(super) fn incompatible_durations(present: &ValidSpec, next: &ValidSpec) -> Vec<String> {
    let mut paths = Vec::new();
    for (name, component) in [
        ("controllerManager", ComponentName::KubeControllerManager),
        ("scheduler", ComponentName::KubeScheduler),
    ] {
        let before = present.control_plane.leader_election(component);
        let after = next.control_plane.leader_election(component);
        for (time, incompatible) in [
            (
                "leaseDuration",
                after.lease_duration_ms <= before.renew_deadline_ms,
            ),
            (
                "renewDeadline",
                before.lease_duration_ms <= after.renew_deadline_ms,
            ),
        ] {
            if incompatible {
                paths.push(format!("spec.controlPlane.{name}.leaderElection.{time}"));
            }
        }
    }
    paths
}
