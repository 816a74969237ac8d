//! The volumes that a drained Node still holds, and the Pods that wait for a volume.

use khactl_errors::codes;
use khactl_model::status::Problem;
use serde_json::Value;

use crate::api::escape;
use crate::metadata::Metadata;
use crate::node::{node_path, pods_path};
use crate::timestamp::unix_seconds;
use crate::{Api, ApiError};

const ATTACHMENTS: &str = "/apis/storage.k8s.io/v1/volumeattachments";
const PENDING: &str = "/api/v1/pods?fieldSelector=status.phase%3DPending";
/// A younger Pod may only be waiting for an ordinary move of its volume.
const PENDING_S: i64 = 60;
/// Each Pod costs a few requests and a line in the status.
const PODS_MAX: usize = 20;

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn has_condition(object: &Value, kind: &str, status: &str) -> bool {
    items(&object["status"]["conditions"])
        .iter()
        .any(|found| found["type"] == kind && found["status"] == status)
}

fn volume_of(attachment: &Value) -> &str {
    text(&attachment["spec"]["source"]["persistentVolumeName"])
}

fn claims(pod: &Value) -> Vec<String> {
    let claim = |volume: &Value| {
        if volume["ephemeral"].is_object() {
            let pod = text(&pod["metadata"]["name"]);
            return Some(format!("{pod}-{}", text(&volume["name"])));
        }
        let name = volume["persistentVolumeClaim"]["claimName"].as_str();
        name.map(str::to_owned)
    };
    items(&pod["spec"]["volumes"])
        .iter()
        .filter_map(claim)
        .collect()
}

/// The name of the volume of each of the Pod's claims. It is empty if the claim is missing or not bound.
async fn volumes(api: &Api, pod: &Value) -> Result<Vec<String>, ApiError> {
    let (namespace, mut names) = (escape(text(&pod["metadata"]["namespace"])), Vec::new());
    for claim in claims(pod) {
        let claims = format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims");
        let found: Value = api.find_named(&claims, &claim).await?.unwrap_or_default();
        names.push(text(&found["spec"]["volumeName"]).to_owned());
    }
    Ok(names)
}

/// Describes a volume that a Node holds although none of its Pods needs it. A Node that is not Ready releases none, and yields `None`.
pub async fn detaching(api: &Api, name: &str) -> Result<Option<String>, ApiError> {
    let node: Value = api.find(&node_path(name)).await?.unwrap_or_default();
    if !has_condition(&node, "Ready", "True") {
        return Ok(None);
    }
    let mut attachments: Vec<Value> = api.list(ATTACHMENTS).await?;
    attachments.retain(|one| one["spec"]["nodeName"] == name && !volume_of(one).is_empty());
    let in_use = items(&node["status"]["volumesInUse"]).len();
    if attachments.is_empty() && in_use == 0 {
        return Ok(None);
    }
    let pods: Vec<Value> = api.list(&pods_path(name)).await?;
    let mut needed: Vec<String> = Vec::new();
    for pod in &pods {
        if !matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed") {
            needed.extend(volumes(api, pod).await?);
        }
    }
    attachments.retain(|one| needed.iter().all(|volume| volume != volume_of(one)));
    Ok(match attachments.first().map(volume_of) {
        Some(volume) => Some(format!("the volume {volume} is still attached to {name}")),
        // The built-in iSCSI and Fibre Channel plug-ins create no VolumeAttachment.
        None => (in_use > needed.len())
            .then(|| format!("the kubelet of {name} has not released all volumes")),
    })
}

/// A finding for each Pod that waits for a volume. Those with [`codes::POD_CLAIM_UNBOUND`] are advisories.
pub async fn waiting_pods(api: &Api, now_s: i64) -> Result<Vec<Problem>, ApiError> {
    // Listing Pods is costly in a large cluster.
    let first = api.get("/api/v1/persistentvolumeclaims?limit=1").await?;
    if items(&first["items"]).is_empty() {
        return Ok(Vec::new());
    }
    let mut pods: Vec<Value> = api.list(PENDING).await?;
    pods.retain(|pod| may_wait(pod, now_s));
    pods.sort_by_key(|pod| pod["spec"]["nodeName"].is_null());
    pods.truncate(PODS_MAX);
    if pods.is_empty() {
        return Ok(Vec::new());
    }
    let attachments: Vec<Value> = api.list(ATTACHMENTS).await?;
    let mut findings = Vec::new();
    for pod in &pods {
        let (volumes, node) = (volumes(api, pod).await?, text(&pod["spec"]["nodeName"]));
        let unattached = volumes
            .iter()
            .find_map(|volume| unattached(&attachments, volume, node));
        let (code, cause) = if volumes.iter().any(String::is_empty) {
            (
                codes::POD_CLAIM_UNBOUND,
                "one of its claims is not bound".to_owned(),
            )
        } else if node.is_empty() {
            continue;
        } else if let Some(cause) = unattached {
            (codes::POD_AWAITS_VOLUME, cause)
        } else if has_failed_mount(api, pod).await? {
            (
                codes::POD_AWAITS_VOLUME,
                format!("{node} cannot attach or mount it"),
            )
        } else {
            continue;
        };
        let (namespace, name) = (
            text(&pod["metadata"]["namespace"]),
            text(&pod["metadata"]["name"]),
        );
        let text = format!("the Pod {namespace}/{name} waits for a volume: {cause}");
        findings.push(
            Problem::new(code, text)
                .about(format!("Pod {namespace}/{name}"))
                .fact("NAMESPACE", namespace)
                .fact("POD", name),
        );
    }
    Ok(findings)
}

/// A kubelet creates a Pod's sandbox, which has its address, only after it has mounted the volumes.
fn may_wait(pod: &Value, now_s: i64) -> bool {
    let metadata: Metadata = serde_json::from_value(pod["metadata"].clone()).unwrap_or_default();
    metadata.deletion_timestamp.is_none()
        && now_s - unix_seconds(metadata.creation_timestamp.as_ref()) >= PENDING_S
        && !claims(pod).is_empty()
        && (pod["status"]["podIP"].is_null()
            || has_condition(pod, "PodReadyToStartContainers", "False"))
}

fn unattached(attachments: &[Value], volume: &str, node: &str) -> Option<String> {
    let nearest = attachments
        .iter()
        .filter(|one| volume_of(one) == volume)
        .min_by_key(|one| one["spec"]["nodeName"] != node)?;
    let holder = text(&nearest["spec"]["nodeName"]);
    if holder == node {
        (nearest["status"]["attached"].as_bool() != Some(true))
            .then(|| format!("{volume} is not attached to {node} yet"))
    } else {
        Some(format!("{volume} is still attached to {holder}"))
    }
}

async fn has_failed_mount(api: &Api, pod: &Value) -> Result<bool, ApiError> {
    let path = format!(
        "/api/v1/namespaces/{}/events?fieldSelector=involvedObject.uid%3D{}",
        escape(text(&pod["metadata"]["namespace"])),
        escape(text(&pod["metadata"]["uid"]))
    );
    let events: Vec<Value> = api.list(&path).await?;
    let has = |reason: &str| events.iter().any(|event| event["reason"] == reason);
    let failed = has("FailedMount")
        || has("FailedMapVolume")
        || (has("FailedAttachVolume") && !has("SuccessfulAttachVolume"));
    // The Pod's status is not updated while its first image is pulled.
    Ok(failed && !has("Pulling"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fake;

    /// The volume `disk` is attached to n1. The fake ignores selectors, so every list of Pods has the one on `pod_at`.
    fn cluster(ready: &str, pod_at: Option<&str>) -> Api {
        let (api, server) = fake::start();
        let pod = |node: &str| {
            json!({
                "metadata": {"namespace": "db", "name": "pg-0"},
                "spec": {"nodeName": node, "volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]},
            })
        };
        let pods: Vec<Value> = pod_at.into_iter().map(pod).collect();
        let attachment = json!({"spec": {"nodeName": "n1", "source": {"persistentVolumeName": "disk"}}, "status": {"attached": true}});
        for (path, object) in [
            (
                "/api/v1/nodes/n1",
                json!({"status": {"conditions": [{"type": "Ready", "status": ready}]}}),
            ),
            ("/api/v1/pods", json!({"items": pods})),
            (ATTACHMENTS, json!({"items": [attachment]})),
            ("/api/v1/persistentvolumeclaims", json!({"items": [{}]})),
            ("/api/v1/namespaces/db/events", json!({"items": []})),
            (
                "/api/v1/namespaces/db/persistentvolumeclaims/data",
                json!({"spec": {"volumeName": "disk"}}),
            ),
        ] {
            server.lock().unwrap().put(path, object);
        }
        api
    }

    #[tokio::test]
    async fn a_drain_waits_only_for_volumes_that_can_detach() {
        for (ready, pod_at, waits) in [
            ("True", None, true),
            ("True", Some("n1"), false),
            ("Unknown", None, false),
        ] {
            let found = detaching(&cluster(ready, pod_at), "n1").await.unwrap();
            assert_eq!(found.is_some(), waits, "{ready} {pod_at:?}");
        }
    }

    #[tokio::test]
    async fn a_pod_is_named_with_the_node_that_holds_its_volume() {
        let (stays, moves) = (cluster("True", Some("n1")), cluster("True", Some("n2")));
        assert!(waiting_pods(&stays, 60).await.unwrap().is_empty());
        assert!(waiting_pods(&moves, 59).await.unwrap().is_empty());
        assert_eq!(
            waiting_pods(&moves, 60).await.unwrap()[0].text,
            "the Pod db/pg-0 waits for a volume: disk is still attached to n1"
        );
    }
}
