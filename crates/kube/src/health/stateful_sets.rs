//! StatefulSets that cannot proceed because a Pod fits no node, as after the loss of a host with local volumes.

use khactl_errors::codes;
use khactl_model::status::Problem;
use serde_json::Value;

use crate::api::escape;
use crate::node::Node;
use crate::volumes::{items, text};
use crate::{Api, ApiError};

const UNSCHEDULED: &str = "/api/v1/pods?fieldSelector=spec.nodeName%3D";
/// Each Pod costs a few requests and a line in the status.
const PODS_MAX: usize = 20;

/// A finding for each StatefulSet's Pod that the scheduler has refused. Those with [`codes::STATEFUL_SET_WAITS`] are advisories.
pub async fn stuck_stateful_sets(api: &Api, nodes: &[Node]) -> Result<Vec<Problem>, ApiError> {
    let sets: Vec<Value> = api.list("/apis/apps/v1/statefulsets").await?;
    let is_short = |set: &&Value| {
        set["status"]["readyReplicas"].as_u64().unwrap_or(0)
            < set["spec"]["replicas"].as_u64().unwrap_or(0)
    };
    let sets: Vec<&Value> = sets.iter().filter(is_short).collect();
    // Listing Pods is costly in a large cluster. A cluster without nodes has its own advisory.
    if sets.is_empty() || nodes.is_empty() {
        return Ok(Vec::new());
    }
    let pods: Vec<Value> = api.list(UNSCHEDULED).await?;
    let mut findings = Vec::new();
    for pod in &pods {
        let (owners, conditions) = (
            items(&pod["metadata"]["ownerReferences"]),
            items(&pod["status"]["conditions"]),
        );
        let owns = |set: &&&Value| {
            owners
                .iter()
                .any(|owner| owner["uid"] == set["metadata"]["uid"])
        };
        if findings.len() < PODS_MAX
            && conditions
                .iter()
                .any(|one| one["reason"] == "Unschedulable")
            && let Some(set) = sets.iter().find(owns)
        {
            findings.push(finding(set, pod, &stranded_claims(api, pod, nodes).await?));
        }
    }
    Ok(findings)
}

/// The Pod's claims whose volumes no Node can use, each with the name of its volume.
async fn stranded_claims(
    api: &Api,
    pod: &Value,
    nodes: &[Node],
) -> Result<Vec<(String, String)>, ApiError> {
    let (namespace, mut stranded) = (escape(text(&pod["metadata"]["namespace"])), Vec::new());
    let volumes = items(&pod["spec"]["volumes"]);
    for volume in volumes {
        let Some(claim) = volume["persistentVolumeClaim"]["claimName"].as_str() else {
            continue;
        };
        let claims = format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims");
        let bound: Value = api.find_named(&claims, claim).await?.unwrap_or_default();
        let Some(name) = bound["spec"]["volumeName"].as_str() else {
            continue;
        };
        let volume = api.find_named("/api/v1/persistentvolumes", name).await?;
        let volume: Value = volume.unwrap_or_default();
        if !nodes.iter().any(|node| may_use(node, &volume)) {
            stranded.push((claim.to_owned(), name.to_owned()));
        }
    }
    Ok(stranded)
}

/// Local volumes use the operator `In`. Any other requirement counts as met.
fn may_use(node: &Node, volume: &Value) -> bool {
    let allows = |rule: &Value, value: Option<&str>| {
        rule["operator"] != "In"
            || items(&rule["values"])
                .iter()
                .any(|one| one.as_str() == value)
    };
    let terms = items(&volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"]);
    terms.is_empty()
        || terms.iter().any(|term| {
            let (labels, fields) = (
                items(&term["matchExpressions"]),
                items(&term["matchFields"]),
            );
            labels
                .iter()
                .all(|rule| allows(rule, node.label(text(&rule["key"]))))
                && fields.iter().all(|rule| allows(rule, Some(node.name())))
        })
}

fn finding(set: &Value, pod: &Value, stranded: &[(String, String)]) -> Problem {
    let (namespace, pod) = (
        text(&pod["metadata"]["namespace"]),
        text(&pod["metadata"]["name"]),
    );
    let name = text(&set["metadata"]["name"]);
    let (code, cause, mut advice) = match stranded.first() {
        Some((_, volume)) => {
            let claims: Vec<_> = stranded
                .iter()
                .map(|(claim, _)| format!("pvc/{claim}"))
                .collect();
            let advice = format!(
                "join that host again under its name; `kubectl describe pv {volume}` shows it. Only if its disk is lost, give the Pod \
                 an empty volume with `kubectl -n {namespace} delete {} pod/{pod}`",
                claims.join(" ")
            );
            let cause = format!(
                "the volume {volume} of its Pod {pod} is on a node that is not in the cluster"
            );
            (codes::STATEFUL_VOLUME_STRANDED, cause, advice)
        }
        None => (
            codes::STATEFUL_SET_WAITS,
            format!("no node accepts its Pod {pod}"),
            format!("`kubectl -n {namespace} describe pod {pod}` shows why"),
        ),
    };
    if set["status"]["replicas"].as_u64() < set["spec"]["replicas"].as_u64()
        && set["spec"]["podManagementPolicy"] != "Parallel"
    {
        advice = format!(
            "{advice}. Its missing Pods wait for this one. To start them now, run `kubectl -n {namespace} delete statefulset {name} \
             --cascade=orphan`, and create it again with `podManagementPolicy: Parallel`"
        );
    }
    let text = format!("the StatefulSet {namespace}/{name} cannot proceed: {cause}");
    Problem::new(code, text)
        .about(format!("Pod {namespace}/{pod}"))
        .with_advice(advice)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_volume_is_stranded_only_if_its_affinity_certainly_excludes_the_node() {
        let node = json!({"metadata": {"name": "n1", "labels": {"host": "n1"}}});
        let node: Node = serde_json::from_value(node).unwrap();
        assert!(may_use(&node, &Value::Null));
        for (kind, key, operator, value, usable) in [
            ("matchExpressions", "host", "In", "n1", true),
            ("matchExpressions", "host", "In", "n2", false),
            ("matchExpressions", "zone", "In", "n1", false),
            ("matchExpressions", "host", "NotIn", "n2", true),
            ("matchFields", "metadata.name", "In", "n1", true),
            ("matchFields", "metadata.name", "In", "n2", false),
        ] {
            let term = json!({kind: [{"key": key, "operator": operator, "values": [value]}]});
            let volume =
                json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}});
            assert_eq!(may_use(&node, &volume), usable, "{volume}");
        }
    }
}
