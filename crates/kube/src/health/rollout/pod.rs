//! Whether a Pod is stuck or crash-looping. Messages are never read, because they quote manifests and logs.

use std::collections::BTreeMap;

use khactl_model::manifests::ObjectRef;
use serde::Deserialize;

use super::{Fault, GRACE_S};
use crate::health::known_reason;
use crate::metadata::Metadata;
use crate::node::{Condition, Node};
use crate::timestamp::{Time, unix_seconds};

/// Fewer crashes are common while a container's dependencies start.
const CRASHES_MIN: i64 = 3;
/// After a run of this length the kubelet resets its backoff.
const STABLE_RUN_S: i64 = 600;
/// Long enough for an autoscaler to add a Node.
const SCHEDULING_S: i64 = 300;
const EXIT_REASONS: [&str; 4] = ["Completed", "OOMKilled", "StartError", "ContainerCannotRun"];
const STARTING: [&str; 2] = ["ContainerCreating", "PodInitializing"];
const START_ERRORS: [&str; 9] = [
    "CreateContainerConfigError",
    "CreateContainerError",
    "ErrImageNeverPull",
    "ErrImagePull",
    "ImageInspectError",
    "ImagePullBackOff",
    "InvalidImageName",
    "RegistryUnavailable",
    "SignatureValidationFailed",
];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Pod {
    metadata: Metadata,
    spec: Spec,
    status: Status,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    node_name: String,
    host_network: bool,
    containers: Vec<ContainerSpec>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ContainerSpec {
    image: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Status {
    phase: String,
    conditions: Vec<Condition>,
    init_container_statuses: Vec<Container>,
    container_statuses: Vec<Container>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Container {
    name: String,
    /// The API accepts a negative count.
    restart_count: i64,
    state: State,
    last_state: State,
}

#[derive(Default, Deserialize)]
struct State {
    waiting: Option<Detail>,
    running: Option<Detail>,
    terminated: Option<Detail>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Detail {
    reason: String,
    exit_code: i32,
    started_at: Option<Time>,
    finished_at: Option<Time>,
}

impl Pod {
    /// Labels are not enough: a chart's Jobs often have those of its Deployment.
    pub(super) fn belongs_to(&self, workload: &ObjectRef) -> bool {
        self.metadata.owner_references.iter().any(|owner| {
            let (kind, name) = match owner.name.rsplit_once('-') {
                Some((deployment, _)) if owner.kind == "ReplicaSet" => ("Deployment", deployment),
                _ => (owner.kind.as_str(), owner.name.as_str()),
            };
            kind == workload.kind && name == workload.name
        })
    }

    pub(super) fn fault(
        &self,
        nodes: &BTreeMap<&str, &Node>,
        deadline_s: i64,
        now_s: i64,
    ) -> Option<Fault> {
        if self.is_over() {
            return None;
        }
        let pod = self.metadata.name.clone();
        if let Some(scheduled) = self.unmet("PodScheduled") {
            let stuck =
                scheduled.reason == "Unschedulable" && now_s - scheduled.since_s() >= SCHEDULING_S;
            return stuck.then_some(Fault::Unschedulable { pod });
        }
        // The status from a lost Node is stale. A Node that reports NotReady counts: this Pod may be its network plug-in.
        let node = nodes
            .get(self.spec.node_name.as_str())?
            .ready_condition()
            .filter(|ready| ready.status != "Unknown")?;
        for container in self.containers() {
            if let Some(exit) = container.crash_loop(now_s) {
                return Some(Fault::Crashing {
                    pod,
                    container: container.name.clone(),
                    reason: known_reason(&EXIT_REASONS, &exit.reason).unwrap_or("Error"),
                    exit_code: exit.exit_code,
                });
            }
        }
        let unready_s = now_s - self.unmet("Ready")?.since_s().max(node.since_s());
        if let Some(reason) = self.waiting_reason(&START_ERRORS) {
            return (unready_s >= GRACE_S).then_some(Fault::NotReady { pod, reason });
        }
        let reason = self
            .waiting_reason(&STARTING)
            .unwrap_or("ContainersNotReady");
        (node.status == "True" && unready_s >= deadline_s)
            .then_some(Fault::NotReady { pod, reason })
    }

    pub(crate) fn node(&self) -> &str {
        &self.spec.node_name
    }

    /// Whether it runs, or has not yet had the time to start.
    pub(crate) fn serves(&self, nodes: &BTreeMap<&str, &Node>, now_s: i64) -> bool {
        !self.is_over() && self.fault(nodes, 2 * GRACE_S, now_s).is_none()
    }

    /// Whether NetworkPolicies can apply to it now.
    pub(crate) fn runs_in_pod_network(&self) -> bool {
        !self.spec.host_network && self.status.phase == "Running"
    }

    /// As its spec names them. Its status may have any name that the node knows for an image.
    pub(crate) fn images(&self) -> impl Iterator<Item = &str> {
        self.spec.containers.iter().map(|it| it.image.as_str())
    }

    fn is_over(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
            || matches!(self.status.phase.as_str(), "Failed" | "Succeeded")
    }

    fn unmet(&self, name: &str) -> Option<&Condition> {
        self.status
            .conditions
            .iter()
            .find(|condition| condition.r#type == name && condition.status != "True")
    }

    /// All except the init containers that have succeeded.
    fn containers(&self) -> impl Iterator<Item = &Container> {
        let init = self.status.init_container_statuses.iter();
        init.filter(|container| {
            container
                .state
                .terminated
                .as_ref()
                .is_none_or(|exit| exit.exit_code != 0)
        })
        .chain(&self.status.container_statuses)
    }

    fn waiting_reason(&self, known: &[&'static str]) -> Option<&'static str> {
        self.containers()
            .find_map(|container| known_reason(known, &container.state.waiting.as_ref()?.reason))
    }
}

impl Container {
    /// The last exit of a crash loop. The loop is over once the container has clearly outlived its previous run.
    fn crash_loop(&self, now_s: i64) -> Option<&Detail> {
        let exit = self
            .state
            .terminated
            .as_ref()
            .or(self.last_state.terminated.as_ref())?;
        let run_s = match unix_seconds(exit.started_at.as_ref()) {
            // The process never started.
            0 => 0,
            started_s => unix_seconds(exit.finished_at.as_ref()) - started_s,
        };
        let running = self.state.running.as_ref();
        let crashes = self.restart_count + i64::from(running.is_none());
        let recovered = running.is_some_and(|run| {
            now_s - unix_seconds(run.started_at.as_ref()) >= 2 * run_s + GRACE_S
        });
        let rebooted = matches!(exit.reason.as_str(), "Unknown" | "ContainerStatusUnknown");
        (crashes >= CRASHES_MIN && run_s < STABLE_RUN_S && !recovered && !rebooted).then_some(exit)
    }
}
