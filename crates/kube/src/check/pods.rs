//! The Pods that the checks start, and their Service. Each Pod serves two files.

use std::net::IpAddr;
use std::time::Duration;

use futures::future::join_all;
use khactl_errors::codes;
use serde_json::{Value, json};

use super::{Fault, Outcome, Session, items, name_of, retry};
use crate::check;

/// The name of the container, and the value of the Pods' label `app`.
pub const APP: &str = "web";
pub const PORT: u16 = 8080;
/// The size of `/large`. `/name` holds the Pod's name, which is also in its log.
pub const LARGE_BYTES: u32 = 4 << 20;
/// The command with which a Pod prints the body of a URL.
pub const GET: &str = "wget -q -Y off -O -";
/// Includes the pull.
const START_WITHIN: Duration = Duration::from_mins(2);

/// A running Pod.
#[derive(Clone)]
pub struct Pod {
    pub name: String,
    pub node: String,
    pub addresses: Vec<IpAddr>,
}

/// A Pod for any one of the nodes.
pub fn object(session: &Session, name: &str, nodes: &[&str]) -> Value {
    // If khactl is killed, the Pod stops by itself, later than the slowest run would end.
    let lifetime = START_WITHIN * 3 + session.timeout * 10;
    manifest(name, nodes, &session.image, lifetime)
}

/// Creates a Pod, and waits until it is ready. `node` is for messages.
pub async fn run(session: &Session, node: &str, object: Value) -> Result<Pod, Fault> {
    let name = name_of(&object).to_owned();
    let created = session.create("pods", &object).await;
    created.map_err(|error| not_started(node, &error.to_string()))?;
    let path = session.path(&format!("pods/{name}"));
    let attempt = || async {
        match session.api.get(&path).await {
            Ok(pod) => verdict(node, &pod["status"]).ok_or_else(|| "it is not ready".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    };
    match retry(START_WITHIN.max(session.timeout), attempt).await {
        Ok(addresses) => Ok(Pod {
            addresses: addresses?,
            name,
            node: node.to_owned(),
        }),
        Err(cause) => {
            let event = last_event(session, &name).await;
            Err(not_started(node, &event.unwrap_or(cause)))
        }
    }
}

/// Only events tell why a Pod has no node or no sandbox, or why a claim has no volume.
pub async fn last_event(session: &Session, name: &str) -> Option<String> {
    let path = session.path(&format!(
        "events?fieldSelector=involvedObject.name%3D{name}"
    ));
    let events: Vec<Value> = check::list(&session.api, &path).await.ok()?;
    let message = events.last()?["message"].as_str()?;
    Some(format!("its last event is \"{message}\""))
}

/// The addresses of a Pod with this status, or why it will not run; `None` while it may start.
fn verdict(node: &str, status: &Value) -> Option<Result<Vec<IpAddr>, Fault>> {
    let container = items(&status["containerStatuses"]).find(|it| it["name"] == APP);
    if status["phase"] == "Failed" || status["phase"] == "Succeeded" {
        let exited = "its container exited; the image must have BusyBox's sh and httpd";
        let cause = status["message"].as_str().unwrap_or(exited);
        return Some(Err(not_started(node, cause)));
    }
    let container = container?;
    let waiting = &container["state"]["waiting"];
    if let Some(reason @ ("ErrImagePull" | "ImagePullBackOff" | "InvalidImageName")) =
        waiting["reason"].as_str()
    {
        let message = waiting["message"].as_str().unwrap_or(reason);
        return Some(Err(Fault::new(
            codes::CHECK_IMAGE_UNAVAILABLE,
            format!("{node} cannot pull the image: {message}"),
            "let the nodes reach the registry, or name a BusyBox image that they have or can \
             pull with --image",
        )));
    }
    let addresses: Vec<IpAddr> = items(&status["podIPs"])
        .filter_map(|entry| entry["ip"].as_str()?.parse().ok())
        .collect();
    (container["ready"] == true && !addresses.is_empty()).then_some(Ok(addresses))
}

pub fn not_started(node: &str, cause: &str) -> Fault {
    Fault::new(
        codes::CHECK_POD_NOT_STARTED,
        format!("no Pod started on {node}: {cause}"),
        "see `khactl status` and `kubectl describe node`",
    )
}

/// Meets the restricted Pod Security Standard, passes through the scheduler, and requests no
/// resources, so that it fits a full node.
fn manifest(name: &str, nodes: &[&str], image: &str, lifetime: Duration) -> Value {
    let script = format!(
        "cd /tmp && head -c {LARGE_BYTES} /dev/zero >large && echo {name} | tee name && \
         exec httpd -f -p {PORT}"
    );
    let container = json!({
        "name": APP,
        "image": image,
        "imagePullPolicy": "IfNotPresent",
        "command": ["sh", "-c", script],
        "readinessProbe": {"tcpSocket": {"port": PORT}, "periodSeconds": 1, "timeoutSeconds": 5},
        "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
    });
    let field = |node| json!({"key": "metadata.name", "operator": "In", "values": [node]});
    let term = |node| json!({"matchFields": [field(node)]});
    let required = json!({"nodeSelectorTerms": nodes.iter().map(term).collect::<Vec<_>>()});
    let affinity = json!({"requiredDuringSchedulingIgnoredDuringExecution": required});
    json!({
        "metadata": {"name": name, "labels": {"app": APP}},
        "spec": {
            "containers": [container],
            "affinity": {"nodeAffinity": affinity},
            "tolerations": [{"operator": "Exists"}],
            "securityContext": {
                "runAsNonRoot": true, "runAsUser": 65534, "runAsGroup": 65534,
                "seccompProfile": {"type": "RuntimeDefault"},
            },
            "automountServiceAccountToken": false,
            "restartPolicy": "Never",
            "activeDeadlineSeconds": lifetime.as_secs(),
            "terminationGracePeriodSeconds": 1,
        },
    })
}

/// Repeats a trial for each Pod until it passes. `success` is completed by the Pods' nodes.
pub async fn try_each<'a, F: Future<Output = Result<(), Fault>>>(
    session: &'a Session,
    pods: &'a [Pod],
    success: &str,
    trial: impl Fn(&'a Session, &'a Pod) -> F + Copy,
) -> Outcome {
    let repeat = |pod| retry(session.timeout, move || trial(session, pod));
    let trials = join_all(pods.iter().map(repeat)).await;
    Outcome::of(trials, format!("{success} on {}", nodes_of(pods)))
}

/// The Pods' nodes, for a message.
pub fn nodes_of(pods: &[Pod]) -> String {
    let names: Vec<_> = pods.iter().map(|pod| pod.node.as_str()).collect();
    names.join(", ")
}

/// The address of the Service that the `service` check has created.
pub async fn cluster_ip(session: &Session) -> Result<IpAddr, Fault> {
    let path = session.path(&format!("services/{APP}"));
    let found = session.api.get(&path).await;
    let found = found.map_err(|error| service_fault(error.to_string()))?;
    let address = found["spec"]["clusterIP"].as_str();
    let address = address.and_then(|text| text.parse().ok());
    address.ok_or_else(|| service_fault("the Service has no cluster IP".to_owned()))
}

pub fn service_fault(cause: String) -> Fault {
    let advice = "check that kube-proxy or its replacement runs on each node, and read its log";
    Fault::new(codes::CHECK_SERVICE_FAILED, cause, advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_awaited_only_while_it_may_start() {
        let of = |status: Value| verdict("n1", &status).map(|it| it.err().map(|it| it.code));
        let waiting = |reason: &str| {
            let state = json!({"waiting": {"reason": reason}});
            json!({"containerStatuses": [{"name": APP, "state": state}]})
        };
        assert_eq!(of(json!({"phase": "Pending"})), None);
        assert_eq!(of(waiting("ContainerCreating")), None);
        assert_eq!(of(waiting("ErrImagePull")), Some(Some("KHA4812")));
        assert_eq!(of(json!({"phase": "Failed"})), Some(Some("KHA4811")));
        let ready = json!({
            "containerStatuses": [{"name": APP, "ready": true}], "podIPs": [{"ip": "fd44::2"}],
        });
        assert_eq!(of(ready), Some(None));
    }
}
