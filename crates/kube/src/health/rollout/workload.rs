//! What a Deployment, DaemonSet or StatefulSet reports about its own rollout.

use serde::Deserialize;
use serde_json::Value;

use super::{Fault, GRACE_S};
use crate::health::backend::items;
use crate::node::{Condition, Node, Taint};

/// Kubernetes' default for `progressDeadlineSeconds`, which only Deployments have.
const DEADLINE_S: i64 = 600;

/// The numbers of existing and of updated Pods.
pub(super) type Progress = (u32, u32);

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Workload {
    kind: String,
    spec: Value,
    status: Status,
}

/// The aliases are a DaemonSet's names.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Status {
    desired_number_scheduled: u64,
    #[serde(alias = "currentNumberScheduled")]
    replicas: u32,
    #[serde(alias = "updatedNumberScheduled")]
    updated_replicas: u32,
    #[serde(alias = "numberAvailable")]
    available_replicas: u32,
    conditions: Vec<Condition>,
}

impl Workload {
    fn desired(&self) -> u64 {
        self.spec["replicas"]
            .as_u64()
            .unwrap_or(self.status.desired_number_scheduled)
    }

    pub(super) fn is_complete(&self) -> bool {
        let status = &self.status;
        [
            status.replicas,
            status.updated_replicas,
            status.available_replicas,
        ]
        .map(u64::from)
            == [self.desired(); 3]
    }

    pub(super) fn template(&self) -> &Value {
        &self.spec["template"]
    }

    pub(super) fn has_available_pod(&self) -> bool {
        self.status.available_replicas > 0
    }

    /// A DaemonSet counts as complete then, because it wants no Pod.
    pub(super) fn matches_no_node(&self, nodes: &[Node]) -> bool {
        let selector = self.spec["template"]["spec"]["nodeSelector"].as_object();
        let matches = |node: &Node| {
            selector
                .into_iter()
                .flatten()
                .all(|(key, value)| node.label(key) == value.as_str())
        };
        self.kind == "DaemonSet" && !nodes.is_empty() && !nodes.iter().any(matches)
    }

    /// Selects at least its Pods.
    pub(super) fn selector(&self) -> String {
        let labels = self.spec["selector"]["matchLabels"]
            .as_object()
            .into_iter()
            .flatten();
        let terms: Vec<String> = labels
            .map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()))
            .collect();
        terms.join(",")
    }

    /// How long a Pod may take to become ready.
    pub(super) fn deadline_s(&self) -> i64 {
        self.spec["progressDeadlineSeconds"]
            .as_i64()
            .unwrap_or(DEADLINE_S)
    }

    /// `Some` while the controller of a DaemonSet or StatefulSet should be creating a Pod.
    pub(super) fn shortfall(&self) -> Option<Progress> {
        let status = &self.status;
        // A StatefulSet waits for each Pod before it creates the next.
        let creating = self.kind == "DaemonSet"
            || (self.kind == "StatefulSet" && status.available_replicas == status.replicas);
        (creating && u64::from(status.replicas) < self.desired())
            .then_some((status.replicas, status.updated_replicas))
    }

    pub(super) fn fault(&self, now_s: i64) -> Option<Fault> {
        let conditions = self.status.conditions.iter();
        conditions
            .filter_map(|condition| match condition.reason.as_str() {
                "FailedCreate" if now_s - condition.since_s() >= GRACE_S => Some(Fault::NotCreated),
                "ProgressDeadlineExceeded" => Some(Fault::DeadlineExceeded),
                _ => None,
            })
            .min()
    }

    /// Ignores selectors and resources: a mistake in those is the workload's own fault.
    pub(super) fn can_run_on(&self, node: &Node) -> bool {
        let tolerations = items(&self.spec["template"]["spec"]["tolerations"]);
        node.is_schedulable()
            && node.taints().iter().all(|taint| {
                taint.effect == "PreferNoSchedule"
                    || tolerations
                        .iter()
                        .any(|toleration| tolerates(toleration, taint))
            })
    }
}

fn tolerates(toleration: &Value, taint: &Taint) -> bool {
    let [key, effect, operator, value] = ["key", "effect", "operator", "value"]
        .map(|field| toleration[field].as_str().unwrap_or_default());
    (key.is_empty() || key == taint.key)
        && (effect.is_empty() || effect == taint.effect)
        && (operator == "Exists" || value == taint.value)
}
