use khactl_errors::codes;
use khactl_model::manifests::{ManifestSet, Manifests};

use super::registration::{Observed, decide, observe, run};
use super::*;
use crate::builtin::tests::objects_of;
use crate::builtin::{Decision, images, render};
use crate::fixtures::spec;
use crate::reconcile::SET;

const ON: &str = "addons: {metricsServer: {}}";
const NODES: &str = "nodes: {bundle: /n}";

/// The add-on's objects, stored as the set `name`.
fn stored_as(name: &str) -> Manifests {
    let spec = spec("v1.34.3", "", ON);
    let objects = objects_of(&ADDON, Inputs::new(&spec));
    let mut manifests = Manifests::default();
    let rendered = render(objects, &manifests).unwrap();
    let set = ManifestSet {
        objects: rendered.package.objects,
        ..ManifestSet::default()
    };
    manifests.sets.insert(name.to_owned(), set);
    manifests
}

/// The number of sets that have objects, and the advisory's code.
fn outcome(rest: &str, manifests: &Manifests, available: bool, foreign: bool) -> (usize, String) {
    let observed = Observed { available, foreign };
    let spec = spec("v1.34.3", "", rest);
    let decision = decide(&spec, manifests, observed);
    let mut inputs = Inputs::new(&spec);
    inputs.scope = decision.scope;
    let mut sets = ADDON.sets(inputs);
    sets.retain(|(_, objects)| !objects.is_empty());
    assert!(sets.last().is_none_or(|(name, _)| *name == METRICS_SERVER));
    let count = sets.len();
    let code = decision.advisory.map(|found| found.code);
    (count, code.unwrap_or_default())
}

#[test]
fn the_image_follows_the_kubernetes_minor_and_the_repository() {
    let upstream = "registry.k8s.io/metrics-server/metrics-server";
    for (version, addons, expected) in [
        ("v1.34.3", ON, format!("{upstream}:v0.8.1")),
        (
            "v1.34.3",
            "addons: {metricsServer: {minVersion: v0.9.0}}",
            format!("{upstream}:v0.9.0"),
        ),
        (
            "v1.34.3",
            "addons: {metricsServer: {minVersion: v0.7.0}}",
            format!("{upstream}:v0.8.1"),
        ),
        ("v1.30.1", ON, format!("{upstream}:v0.7.2")),
        (
            "v1.34.3",
            "addons: {imageRepository: m.test/k8s, metricsServer: }",
            "m.test/k8s/metrics-server:v0.8.1".to_owned(),
        ),
        (
            "v1.34.3",
            "addons: {metricsServer: {image: 'own:1'}}",
            "own:1".to_owned(),
        ),
    ] {
        assert_eq!(images(&spec(version, "", addons)), [expected]);
    }
    let off = spec("v1.34.3", "", "addons: {metricsServer: {enabled: false}}");
    assert!(images(&off).is_empty());
}

#[test]
fn its_pods_verify_the_kubelets_and_cannot_block_a_drain() {
    let objects = objects_of(&ADDON, Inputs::new(&spec("v1.34.3", "", ON)));
    let text = json!(objects).to_string();
    for word in ["insecure", "PodDisruptionBudget", "emptyDir", "APIService"] {
        assert!(!text.contains(word), "{word}");
    }
    assert_eq!(objects.last().unwrap()["spec"]["replicas"], 2);
}

#[test]
fn the_api_is_registered_only_while_a_pod_is_available() {
    let waiting = (1, codes::METRICS_API_NOT_REGISTERED.to_owned());
    for manifests in [Manifests::default(), stored_as(METRICS_SERVER)] {
        assert_eq!(outcome(ON, &manifests, false, false), waiting);
        assert_eq!(outcome(ON, &manifests, true, false), (2, String::new()));
    }
}

#[test]
fn another_provider_prevents_the_installation_but_removes_nothing() {
    let yields = (0, codes::METRICS_API_HAS_OTHER_OWNER.to_owned());
    let take_over = "addons: {takeOver: true, metricsServer: {}}";
    let (empty, mut users) = (Manifests::default(), stored_as("mine"));
    assert_eq!(outcome(ON, &empty, true, true), yields);
    assert_eq!(outcome(take_over, &empty, true, true).0, 2);
    assert_eq!(outcome(take_over, &users, true, true), yields);

    let deleted = users.sets.get_mut("mine").unwrap();
    deleted.retired = std::mem::take(&mut deleted.objects);
    assert_eq!(outcome(ON, &users, false, false), yields);

    // `kubectl replace` drops the annotation, so that the add-on's own APIService looks foreign.
    assert_eq!(outcome(ON, &stored_as(METRICS_SERVER), true, true).0, 2);
}

#[tokio::test]
async fn only_a_cluster_with_nodes_and_without_any_provider_is_advised() {
    let (empty, silent) = (Manifests::default(), (0, String::new()));
    let declined = format!("{NODES}\n  addons: {{metricsServer: {{enabled: false}}}}");
    assert_eq!(
        outcome(NODES, &empty, false, false),
        (0, codes::NO_METRICS_SERVER.to_owned())
    );
    assert_eq!(outcome(NODES, &empty, true, true), silent);
    assert_eq!(outcome(NODES, &stored_as("mine"), false, false), silent);
    let (api, server) = crate::fake::start();
    for rest in ["", declined.as_str()] {
        let decision = run(&api, &spec("v1.34.3", "", rest), &empty).await;
        assert_eq!(decision.unwrap(), Decision::default());
    }
    assert!(server.lock().unwrap().requests.is_empty());
}

#[tokio::test]
async fn an_api_that_fails_is_no_observation() {
    let (api, server) = crate::fake::start();
    assert_eq!(observe(&api).await.unwrap(), Observed::default());
    let deployment = "/apis/apps/v1/namespaces/kube-system/deployments/metrics-server";
    let service = format!("/apis/apiregistration.k8s.io/v1/apiservices/{API_SERVICE}");
    for (replicas, set, expected) in [(0, METRICS_API, false), (1, "mine", true)] {
        let status = json!({"status": {"availableReplicas": replicas}});
        server.lock().unwrap().put(deployment, status);
        let marked = json!({"metadata": {"annotations": {SET: set}}});
        server.lock().unwrap().put(&service, marked);
        let found = observe(&api).await.unwrap();
        assert_eq!((found.available, found.foreign), (expected, expected));
    }
    let outage = (500, "etcd timed out".to_owned());
    let request = format!("GET {deployment}");
    server.lock().unwrap().errors.insert(request, outage);
    assert!(observe(&api).await.is_err());
}
