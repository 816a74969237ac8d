//! Keeps the stateful Pods of a removed host that may still run them, and deletes its other Pods.

use khactl_model::automation::{Permit, kind};
use serde_json::{Value, json};

use super::{EFFECT, Node, Object, Pod, text};
use crate::node::pods_path;
use crate::{Api, ApiError};

/// Keeps new Pods off the Node. Its kubelet could undo a cordon, but cannot change a taint.
const TAINT: &str = "khactl.io/removed";
const NO_SCHEDULE: &str = "NoSchedule";

/// The Pods of a host, as its removal treats them.
#[derive(Debug, Default)]
pub struct Pods {
    stateful: Vec<Pod>,
    /// Without those that would be created again at once.
    others: Vec<Pod>,
}

impl Pods {
    /// A quorum read.
    pub async fn on(api: &Api, node: &str) -> Result<Self, ApiError> {
        Ok(Self::of(api.list(&pods_path(node)).await?))
    }

    fn of(objects: Vec<Object>) -> Self {
        let all = objects.into_iter().map(Pod);
        let all = all.filter(|pod| !pod.is_deleted() && !returns(pod));
        let (stateful, others) = all.partition(is_stateful);
        Self { stateful, others }
    }

    /// As `NAMESPACE/NAME`.
    pub fn stateful(&self) -> Vec<String> {
        self.stateful.iter().map(Pod::name).collect()
    }

    /// Taints the Node, keeps Kubernetes from evicting the stateful Pods, and deletes the others, so
    /// that the kubelet loses their Secrets. One write that fails does not hold up the rest.
    pub async fn keep_stateful(
        &self,
        api: &Api,
        node: &Node,
        _: &Permit<kind::CleanRemovedHost>,
    ) -> Result<(), ApiError> {
        let mut outcome = taint(api, node).await;
        for pod in &self.stateful {
            if let Some(changes) = lasting_tolerations(pod) {
                outcome = outcome.and(api.merge(&pod.0.metadata.pod_path(), &changes).await);
            }
        }
        for pod in &self.others {
            outcome = outcome.and(pod.delete(api).await);
        }
        outcome
    }
}

/// Whether a successor on another node would have this Pod's identity or volume.
fn is_stateful(pod: &Pod) -> bool {
    let mut volumes = pod.0.spec.volumes.iter();
    !pod.has_ended()
        && !pod.is_owned_by("DaemonSet")
        && (pod.is_owned_by("StatefulSet")
            || volumes.any(|one| one["persistentVolumeClaim"].is_object()))
}

fn returns(pod: &Pod) -> bool {
    pod.0.metadata.is_mirror_pod()
        || (pod.is_owned_by("DaemonSet") && tolerates_all(&pod.0.spec.tolerations, NO_SCHEDULE))
}

fn tolerates_all(tolerations: &[Value], effect: &str) -> bool {
    let is_for_all = |it: &Value| text(it, "key").is_empty() && text(it, "operator") == "Exists";
    let mut for_all = tolerations.iter().filter(|it| is_for_all(it));
    for_all.any(|it| ["", effect].contains(&text(it, "effect")))
}

/// The patch that keeps a taint from evicting the Pod, if it needs one. A Deployment replaces an
/// evicted Pod without waiting for it to stop.
fn lasting_tolerations(pod: &Pod) -> Option<Value> {
    let (present, version) = (&pod.0.spec.tolerations, &pod.0.metadata.resource_version);
    let mut wanted = present.clone();
    for toleration in wanted.iter_mut().filter_map(Value::as_object_mut) {
        toleration.remove("tolerationSeconds");
    }
    if !tolerates_all(&wanted, EFFECT) {
        wanted.push(json!({"operator": "Exists", "effect": EFFECT}));
    }
    (wanted != *present)
        .then(|| json!({"metadata": {"resourceVersion": version}, "spec": {"tolerations": wanted}}))
}

async fn taint(api: &Api, Node(node): &Node) -> Result<(), ApiError> {
    let mut taints = node.spec.taints.clone();
    if taints.iter().any(|taint| text(taint, "key") == TAINT) {
        return Ok(());
    }
    taints.push(json!({"key": TAINT, "effect": NO_SCHEDULE}));
    let metadata = json!({"resourceVersion": node.metadata.resource_version});
    let changes = json!({"metadata": metadata, "spec": {"taints": taints}});
    api.merge_node(&node.metadata.name, changes).await
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[test]
    fn only_a_pod_with_an_identity_or_a_claim_is_kept() {
        let of = |kind: &str, spec: Value, phase: &str| {
            let metadata = json!({"ownerReferences": [{"kind": kind}]});
            json!({"metadata": metadata, "spec": spec, "status": {"phase": phase}})
        };
        let claim = || json!({"volumes": [{"persistentVolumeClaim": {"claimName": "a"}}]});
        let scratch = json!({"volumes": [{"ephemeral": {}}]});
        let anywhere = || json!({"tolerations": [{"operator": "Exists"}]});
        for (pod, kept_and_deleted) in [
            (of("StatefulSet", json!({}), "Running"), (1, 0)),
            (of("StatefulSet", anywhere(), "Pending"), (1, 0)),
            (of("StatefulSet", json!({}), "Failed"), (0, 1)),
            (of("ReplicaSet", claim(), "Running"), (1, 0)),
            (of("ReplicaSet", scratch, "Running"), (0, 1)),
            (of("DaemonSet", claim(), "Running"), (0, 1)),
            (of("DaemonSet", anywhere(), "Running"), (0, 0)),
        ] {
            let pods = Pods::of(vec![Object::deserialize(&pod).unwrap()]);
            let found = (pods.stateful.len(), pods.others.len());
            assert_eq!(found, kept_and_deleted, "{pod}");
        }
    }

    #[test]
    fn a_kept_pod_tolerates_every_eviction_after_one_patch() {
        let patch = |pod: &Value| lasting_tolerations(&Pod(Object::deserialize(pod).unwrap()));
        let limited = json!({"key": "unreachable", "effect": EFFECT, "tolerationSeconds": 300});
        let changes = patch(&json!({"spec": {"tolerations": [limited]}})).unwrap();
        assert_eq!(
            changes["spec"]["tolerations"],
            json!([
                {"key": "unreachable", "effect": EFFECT},
                {"operator": "Exists", "effect": EFFECT},
            ])
        );
        assert_eq!(patch(&changes), None);
    }
}
