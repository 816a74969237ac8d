//! Finds NetworkPolicies that the built-in network does not enforce.

use std::collections::{BTreeMap, BTreeSet};

use khactl_errors::codes;
use khactl_model::spec::PodNetwork;
use khactl_model::status::Problem;

use super::{FORMER_RELEASE, NAME, ORIGIN, RELEASE};
use crate::builtin::Survey;
use crate::builtin::workload::mirrored;
use crate::health::{Pod, how_to_add};
use crate::node::{Node, pods_path};
use crate::{Api, ApiError};

const POLICIES: &str = "/apis/networking.k8s.io/v1/networkpolicies";
const SYSTEM_PODS: &str = "/api/v1/namespaces/kube-system/pods";
const DECLINE: &str = "to do without NetworkPolicies, set `networkPolicy: {enabled: false}`";

/// Why the cluster's policies are not enforced, unless its spec declines the add-on.
pub(super) async fn unenforced_policies(survey: Survey<'_>) -> Result<Vec<Problem>, ApiError> {
    let (api, spec) = (survey.api, survey.spec);
    let addon = spec.addons.network_policy.as_ref();
    let network = spec.nodes.as_ref().map(|nodes| nodes.network);
    if network != Some(PodNetwork::Builtin) || addon.is_some_and(|addon| !addon.enabled) {
        return Ok(Vec::new());
    }
    let list = api.get(&format!("{POLICIES}?limit=1")).await?;
    let first = &list["items"][0]["metadata"];
    let Some((namespace, name)) = first["namespace"].as_str().zip(first["name"].as_str()) else {
        return Ok(Vec::new());
    };
    let Some(addon) = addon else {
        let text = format!(
            "the NetworkPolicy {namespace}/{name} has no effect: the built-in network enforces \
             none without its add-on"
        );
        let advice = format!(
            "{}; every policy in `kubectl get networkpolicies -A` then takes effect; {DECLINE}",
            how_to_add("networkPolicy")
        );
        return Ok(vec![finding("add-on", text, advice)]);
    };
    let path = format!("{SYSTEM_PODS}?labelSelector=k8s-app%3D{NAME}");
    let pods: Vec<Pod> = api.list(&path).await?;
    let mut findings = Vec::from_iter(open_node(api, &pods, survey.nodes, survey.now_s).await?);
    let is_former = |image: &str| image.ends_with(FORMER_RELEASE);
    if addon.image.is_none() && pods.iter().flat_map(Pod::images).any(is_former) {
        let text = format!(
            "NetworkPolicies are enforced by {FORMER_RELEASE}, which lets an egress rule with a \
             named port reach any destination"
        );
        let advice = format!(
            "set `image: {}` under spec.addons.networkPolicy with `khactl config edit`; if the \
             nodes cannot pull it, give them a node bundle with that image instead",
            mirrored(spec, ORIGIN, RELEASE)
        );
        findings.push(finding("release", text, advice));
    }
    Ok(findings)
}

/// Reports the first Node that has Pods, and none of `addon` that works. Each Node that is examined
/// costs a request. The status of a Node that is not Ready may be stale.
async fn open_node(
    api: &Api,
    addon: &[Pod],
    nodes: &[Node],
    now_s: i64,
) -> Result<Option<Problem>, ApiError> {
    let ready = nodes.iter().filter(|node| node.is_ready());
    let ready: BTreeMap<_, _> = ready.map(|node| (node.name(), node)).collect();
    let serving = addon.iter().filter(|pod| pod.serves(&ready, now_s));
    let covered: BTreeSet<_> = serving.map(Pod::node).collect();
    let open: Vec<_> = ready
        .keys()
        .filter(|name| !covered.contains(**name))
        .collect();
    for name in &open {
        let pods: Vec<Pod> = api.list(&pods_path(name)).await?;
        if pods.iter().any(Pod::runs_in_pod_network) {
            let text = format!(
                "NetworkPolicies are not enforced for the Pods on {name}: the add-on does not run \
                 on {} of {} Ready nodes",
                open.len(),
                ready.len()
            );
            let advice = format!(
                "`kubectl -n kube-system describe pods -l k8s-app={NAME}` shows why; \
                 {DECLINE}"
            );
            return Ok(Some(finding("nodes", text, advice)));
        }
    }
    Ok(None)
}

fn finding(subject: &str, text: String, advice: String) -> Problem {
    Problem::new(codes::NODE_STATUS_POLICY_IGNORED, text)
        .about(subject)
        .with_advice(advice)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::fixtures::spec;

    const ENABLED: &str = "networkPolicy: {}";

    /// A cluster with one policy, and a Node with one Pod. Everything has been so for `age_s`.
    struct Cluster {
        network: &'static str,
        policies: Value,
        node_ready: &'static str,
        pod: Value,
        addon: Value,
        age_s: i64,
    }

    impl Default for Cluster {
        fn default() -> Self {
            Self {
                network: "builtin",
                policies: json!([{"metadata": {"namespace": "shop", "name": "deny"}}]),
                node_ready: "True",
                pod: json!({"status": {"phase": "Running"}}),
                addon: json!([]),
                age_s: 600,
            }
        }
    }

    impl Cluster {
        fn with_addon(ready: &str, container: &Value) -> Self {
            let status = json!({"conditions": condition(ready), "containerStatuses": [container]});
            Self {
                addon: json!([{"spec": {"nodeName": "n1"}, "status": status}]),
                ..Self::default()
            }
        }

        /// The subjects of the findings.
        async fn check(&self, addons: &str) -> String {
            let (api, server) = crate::fake::start();
            for (path, items) in [
                (POLICIES, &self.policies),
                (SYSTEM_PODS, &self.addon),
                ("/api/v1/pods", &json!([self.pod])),
            ] {
                server.lock().unwrap().put(path, json!({"items": items}));
            }
            let status = json!({"conditions": condition(self.node_ready)});
            let node = json!({"metadata": {"name": "n1"}, "status": status});
            let nodes = [serde_json::from_value(node).unwrap()];
            let section = format!("nodes: {{bundle: /n, network: {}}}", self.network);
            let spec = spec("v1.34.3", "", &format!("{section}\n  addons: {{{addons}}}"));
            let found = unenforced_policies(Survey {
                api: &api,
                spec: &spec,
                nodes: &nodes,
                now_s: self.age_s,
            })
            .await;
            let subjects: Vec<_> = found.unwrap().into_iter().map(|it| it.subject).collect();
            subjects.join(" ")
        }
    }

    fn condition(ready: &str) -> Value {
        json!([{"type": "Ready", "status": ready, "lastTransitionTime": "1970-01-01T00:00:00Z"}])
    }

    #[tokio::test]
    async fn a_policy_without_the_add_on_is_reported_unless_the_spec_declines_it() {
        let mut cluster = Cluster::default();
        assert_eq!(cluster.check("").await, "add-on");
        assert_eq!(cluster.check("networkPolicy: {enabled: false}").await, "");
        cluster.network = "none";
        assert_eq!(cluster.check("").await, "");
        (cluster.network, cluster.policies) = ("builtin", json!([]));
        assert_eq!(cluster.check("").await, "");
        assert_eq!(cluster.check(ENABLED).await, "");
    }

    #[tokio::test]
    async fn a_ready_node_with_pods_needs_a_working_add_on() {
        assert_eq!(Cluster::default().check(ENABLED).await, "nodes");
        let running = json!({"state": {"running": {}}});
        assert_eq!(
            Cluster::with_addon("True", &running).check(ENABLED).await,
            ""
        );
        let crashing = json!({"restartCount": 5, "lastState": {"terminated": {"exitCode": 1}}});
        assert_eq!(
            Cluster::with_addon("False", &crashing).check(ENABLED).await,
            "nodes"
        );

        let pulling = json!({"state": {"waiting": {"reason": "ErrImagePull"}}});
        let mut cluster = Cluster::with_addon("False", &pulling);
        assert_eq!(cluster.check(ENABLED).await, "nodes");
        cluster.age_s = 5;
        assert_eq!(cluster.check(ENABLED).await, "");

        let lost = Cluster {
            node_ready: "Unknown",
            ..Cluster::default()
        };
        assert_eq!(lost.check(ENABLED).await, "");
        for pod in [
            json!({"spec": {"hostNetwork": true}, "status": {"phase": "Running"}}),
            json!({"status": {"phase": "Succeeded"}}),
        ] {
            let cluster = Cluster {
                pod,
                ..Cluster::default()
            };
            assert_eq!(cluster.check(ENABLED).await, "");
        }
    }

    #[tokio::test]
    async fn the_former_release_is_reported_unless_the_spec_names_an_image() {
        let container = json!({"image": format!("m.test/{FORMER_RELEASE}")});
        let mut cluster = Cluster::with_addon("True", &container);
        assert_eq!(cluster.check(ENABLED).await, "");
        cluster.addon[0]["spec"]["containers"] = json!([container]);
        assert_eq!(cluster.check(ENABLED).await, "release");
        assert_eq!(cluster.check("networkPolicy: {image: own}").await, "");
    }
}
