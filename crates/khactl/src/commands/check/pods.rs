//! A Pod on each node, or on a sample of them.

use futures::future::join_all;
use khactl_bundle::Source;
use khactl_kube::check::pods::{APP, not_started, object, run};
use khactl_kube::check::{self, Fault, Outcome, Pod, Session, items, name_of, retry};
use khactl_model::spec::{ClusterSpec, ControlPlaneNodes, IMAGE_REPOSITORY};
use khactl_model::status::ClusterStatus;
use khactl_model::status::states;
use serde_json::{Value, json};

const IMAGE: &str = "e2e-test-images/busybox:1.36.1-1";
const SAMPLE: usize = 10;
const NODES: &str = "/api/v1/nodes?labelSelector=kubernetes.io/os%3Dlinux";

/// The node bundle's BusyBox if that bundle is on this machine and has one, and otherwise the one in the add-ons' repository.
pub(in crate::commands) fn default_image(spec: Option<&ClusterSpec>) -> String {
    spec.and_then(bundled_image).unwrap_or_else(|| {
        let repository = spec.map_or(IMAGE_REPOSITORY, |spec| spec.addons.repository());
        format!("{repository}/{IMAGE}")
    })
}

fn bundled_image(spec: &ClusterSpec) -> Option<String> {
    let manifest = Source::Directory(spec.nodes.as_ref()?.bundle.clone().into()).manifest()?;
    let mut references = manifest.images().map(|image| &image.version);
    references.find(|name| name.contains("/busybox:")).cloned()
}

/// Returns the Pods that run, even if others do not.
pub(super) async fn start(session: &Session) -> (Vec<Pod>, Outcome) {
    let nodes = match settled_nodes(session).await {
        Ok(nodes) if nodes.is_empty() => {
            let reason = "the cluster has no schedulable Linux node";
            return (Vec::new(), Outcome::skipped(reason));
        }
        Ok(nodes) => nodes,
        Err(fault) => return (Vec::new(), fault.into()),
    };
    let (ready, unready): (Vec<&Value>, Vec<&Value>) = nodes.iter().partition(|it| is_ready(it));
    let starts = sample(&ready).enumerate().map(|(index, node)| {
        run(
            session,
            name_of(node),
            object(session, &format!("{APP}-{index}"), &[name_of(node)]),
        )
    });
    let started = join_all(starts).await;
    let pods: Vec<Pod> = started.iter().flatten().cloned().collect();
    let unready = sample(&unready).map(|node| Err(not_started(name_of(node), "it is not Ready")));
    let trials = started.into_iter().map(|pod| pod.map(drop)).chain(unready);
    let (running, all) = (pods.len(), nodes.len());
    let detail = format!("a Pod runs on {running} of {all} schedulable nodes");
    (pods, Outcome::of(trials, detail))
}

/// Gives nodes that have just joined the time to register and to become Ready.
async fn settled_nodes(session: &Session) -> Result<Vec<Value>, Fault> {
    let expected = expected_nodes(&session.cluster.status, session.cluster.spec.as_ref());
    let attempt = || async {
        let listed = check::list::<Value>(&session.api, NODES).await;
        match listed.map(|nodes| schedulable(nodes, &expected)) {
            Ok(nodes) if nodes.iter().all(is_ready) => Ok(nodes),
            unsettled => Err(unsettled),
        }
    };
    let listed = retry(session.timeout, attempt).await.or_else(|last| last);
    listed.map_err(|error| not_started("any node", &error.to_string()))
}

/// The hosts with a kubelet that may not have registered yet.
fn expected_nodes<'a>(status: &'a ClusterStatus, spec: Option<&ClusterSpec>) -> Vec<&'a str> {
    let settings = spec.and_then(|spec| spec.nodes.as_ref());
    let have_kubelets = settings.is_some_and(|it| it.control_plane != ControlPlaneNodes::None);
    let members = status.hosts.iter().filter(|host| {
        have_kubelets && host.role != states::WITNESS && host.state != states::LEAVING
    });
    let troubled = status.nodes.iter().flat_map(|summary| &summary.troubled);
    let joining =
        troubled.filter(|node| node.role == states::NODE && node.state == states::JOINING);
    members
        .map(|host| host.name.as_str())
        .chain(joining.map(|node| node.name.as_str()))
        .collect()
}

/// An expected host without a Node counts as one that is not Ready.
fn schedulable(mut nodes: Vec<Value>, expected: &[&str]) -> Vec<Value> {
    for name in expected {
        if !nodes.iter().any(|node| name_of(node) == *name) {
            nodes.push(json!({"metadata": {"name": name}}));
        }
    }
    nodes.retain(|node| node["spec"]["unschedulable"] != true);
    nodes
}

fn is_ready(node: &Value) -> bool {
    items(&node["status"]["conditions"]).any(|it| it["type"] == "Ready" && it["status"] == "True")
}

/// Evenly spaced, because nodes with similar names tend to share a rack or a pool.
fn sample<T>(all: &[T]) -> impl Iterator<Item = &T> {
    let count = all.len().min(SAMPLE);
    (0..count).map(move |index| &all[index * all.len() / count])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unregistered_host_is_awaited_and_a_cordoned_one_is_not() {
        let cordoned = json!({"metadata": {"name": "cp1"}, "spec": {"unschedulable": true}});
        let nodes = schedulable(vec![cordoned], &["cp1", "cp2"]);
        let found = nodes.iter().map(|node| (name_of(node), is_ready(node)));
        assert!(found.eq([("cp2", false)]));
    }

    #[test]
    fn a_sample_is_bounded_and_spread() {
        let all: Vec<usize> = (0..500).collect();
        assert!(sample(&all).copied().eq((0..500).step_by(50)));
        assert!(sample(&all[..3]).copied().eq(0..3));
        assert_eq!(sample(&all[..0]).count(), 0);
    }
}
