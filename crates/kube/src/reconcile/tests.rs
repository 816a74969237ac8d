use std::sync::{Arc, Mutex, MutexGuard};

use khactl_model::command::{Command, Entry};
use khactl_model::manifests::{Activate, ManifestCommand};
use khactl_model::state::ClusterState;
use serde_json::json;

use super::*;
use crate::fake::{self, Server};
use crate::manifest::{Object, Package};

const MAP: &str = "/api/v1/namespaces/default/configmaps/a";
const WEB: &str = "/apis/apps/v1/namespaces/default/deployments/web";

/// One set in a real cluster state, against the fake API.
struct Scene {
    api: Api,
    server: Arc<Mutex<Server>>,
    state: ClusterState,
    name: &'static str,
    bytes: Vec<u8>,
    reconciler: Reconciler,
    take_over: bool,
    now_ms: u64,
}

fn object(api_version: &str, kind: &str, name: &str) -> Value {
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": {"replicas": 2}})
}

fn map(name: &str) -> Value {
    object("v1", "ConfigMap", name)
}

impl Scene {
    fn new(name: &'static str) -> Self {
        let (api, server) = fake::start();
        Self {
            api,
            server,
            name,
            state: ClusterState::default(),
            bytes: Vec::new(),
            reconciler: Reconciler::default(),
            take_over: false,
            now_ms: 0,
        }
    }

    fn server(&self) -> MutexGuard<'_, Server> {
        self.server.lock().unwrap()
    }

    fn change(&mut self, command: ManifestCommand) {
        let command = Command::Manifests(command);
        self.state
            .apply(&Entry {
                actor: String::new(),
                at_ms: 0,
                command,
            })
            .unwrap();
    }

    fn store(&mut self, objects: &[Value], prune_protected: bool) -> &mut Self {
        let package = Package::new(
            objects
                .iter()
                .map(|body| Object::new(body.clone()).unwrap())
                .collect(),
        )
        .unwrap();
        self.bytes = package.bytes;
        self.change(ManifestCommand::Activate(Activate {
            name: self.name.to_owned(),
            objects: package.objects,
            prune_protected,
            ..Activate::default()
        }));
        self
    }

    /// Gives `name=state` of every object.
    async fn pass(&mut self) -> String {
        self.server().requests.clear();
        let set = self.state.manifests.sets[self.name].clone();
        let pass = Pass {
            api: &self.api,
            manifests: &self.state.manifests,
            name: self.name,
            set: &set,
            open: &|| Ok(self.bytes.clone()),
            take_over: self.take_over,
            check_drift: true,
            now_ms: self.now_ms,
        };
        let objects = self.reconciler.pass(&pass).await;
        let (name, revision) = (self.name.to_owned(), set.revision);
        self.change(ManifestCommand::Forget {
            name,
            revision,
            objects,
        });
        let report = self.reconciler.report(&set);
        let states: Vec<_> = report
            .iter()
            .map(|found| format!("{}={}", found.object.name, found.state.as_str()))
            .collect();
        states.join(" ")
    }

    fn fail(&self, request: &str, code: u16, message: &str) {
        self.server()
            .errors
            .insert(request.to_owned(), (code, message.to_owned()));
    }

    fn edit(&self, path: &str, pointer: &str, key: &str, value: Value) {
        let mut object = self.server().objects[path].clone();
        object.pointer_mut(pointer).unwrap()[key] = value;
        self.server().put(path, object);
    }
}

#[tokio::test]
async fn an_unchanged_object_is_only_read_and_a_changed_or_deleted_one_is_repaired() {
    let mut scene = Scene::new("app");
    assert_eq!(scene.store(&[map("a")], false).pass().await, "a=applied");
    scene.pass().await;
    assert_eq!(
        scene.server().requests,
        ["GET /api/v1".to_owned(), format!("GET {MAP}")]
    );
    scene.edit(MAP, "/spec", "replicas", json!(9));
    scene.edit(MAP, "/metadata", "annotations", json!({}));
    scene.pass().await;
    let repaired = scene.server().objects.remove(MAP).unwrap();
    assert_eq!(repaired["spec"]["replicas"], 2);
    assert_eq!(
        repaired["metadata"]["annotations"],
        json!({SET: "app", CREATED: "true"})
    );
    scene.pass().await;
    assert!(scene.server().objects.contains_key(MAP));
}

#[tokio::test]
async fn neither_an_unavailable_group_nor_an_immutable_field_stops_other_objects() {
    let mut scene = Scene::new("app");
    scene.fail("GET /apis/metrics.k8s.io", 503, "service unavailable");
    scene.fail(&format!("PATCH {WEB}"), 422, "field is immutable");
    let objects = [
        object("metrics.k8s.io/v1", "Widget", "m"),
        object("apps/v1", "Deployment", "web"),
        object("example.test/v1", "Widget", "w"),
    ];
    assert_eq!(
        scene.store(&objects, false).pass().await,
        "m=pending web=failed w=applied"
    );
    assert!(!scene.server().requests.contains(&"GET /apis".to_owned()));
    scene.now_ms = 60_000;
    assert_eq!(scene.pass().await, "m=failed web=failed w=applied");
    scene.server().errors.clear();
    assert_eq!(scene.pass().await, "m=applied web=applied w=applied");
}

#[tokio::test]
async fn only_listed_objects_that_khactl_created_are_pruned() {
    let mut scene = Scene::new("app");
    scene.server().put(MAP, map("a"));
    scene
        .store(&[map("a"), map("b"), map("c")], false)
        .pass()
        .await;
    // Controllers copy metadata, as from a Service to its Endpoints.
    let copy = scene.server().objects["/api/v1/namespaces/default/configmaps/b"].clone();
    scene
        .server()
        .put("/api/v1/namespaces/default/configmaps/copy", copy);
    scene
        .server()
        .objects
        .remove("/api/v1/namespaces/default/configmaps/c");
    scene
        .server()
        .put("/api/v1/namespaces/default/configmaps/c", map("c"));
    scene.reconciler = Reconciler::default();
    assert_eq!(
        scene.store(&[], false).pass().await,
        "a=released b=pruned c=released"
    );
    assert_eq!(scene.server().objects.len(), 3);
    assert_eq!(
        scene.server().objects[MAP]["metadata"]["annotations"],
        json!({})
    );
    assert!(scene.state.manifests.sets.is_empty());
}

#[tokio::test]
async fn a_namespace_is_pruned_only_when_asked() {
    for (asked, state, left) in [(false, "ns=released", 1), (true, "ns=pruned", 0)] {
        let mut scene = Scene::new("app");
        scene
            .store(&[object("v1", "Namespace", "ns")], false)
            .pass()
            .await;
        assert_eq!(scene.store(&[], asked).pass().await, state);
        assert_eq!(scene.server().objects.len(), left);
    }
}

#[tokio::test]
async fn an_object_whose_kind_left_the_set_stays_listed_until_it_is_gone() {
    let mut scene = Scene::new("app");
    let mut web = object("apps/v1", "Deployment", "web");
    web["metadata"]["finalizers"] = json!(["example.test/wait"]);
    scene.store(&[web], false).pass().await;
    scene.fail("GET /apis/apps", 503, "service unavailable");
    assert_eq!(
        scene.store(&[map("a")], false).pass().await,
        "a=applied web=pruning"
    );
    scene.server().errors.clear();
    assert_eq!(
        scene.store(&[map("b")], false).pass().await,
        "b=applied a=pruned web=pruning"
    );
    for (now_ms, state) in [(599_000, "web=pruning"), (600_000, "web=failed")] {
        scene.now_ms = now_ms;
        assert!(scene.pass().await.contains(state), "{state}");
    }
    scene.server().objects.remove(WEB);
    assert_eq!(scene.pass().await, "b=applied web=pruned a=pruned");
    assert_eq!(scene.state.manifests.sets["app"].retired, []);
}

#[tokio::test]
async fn an_object_is_pruned_through_another_version_of_its_group() {
    let mut scene = Scene::new("app");
    scene
        .store(&[object("example.test/v1", "Gadget", "g")], false)
        .pass()
        .await;
    {
        let mut server = scene.server();
        let gadget = server
            .objects
            .remove("/apis/example.test/v1/gadgets/g")
            .unwrap();
        server.put("/apis/example.test/v2/gadgets/g", gadget);
        server.put(
            "/apis/example.test",
            json!({"versions": [{"groupVersion": "example.test/v2"}]}),
        );
        server.unserved.insert("/apis/example.test/v1".to_owned());
    }
    assert_eq!(scene.store(&[], false).pass().await, "g=pruned");
    assert!(
        !scene
            .server()
            .objects
            .contains_key("/apis/example.test/v2/gadgets/g")
    );
}

#[tokio::test]
async fn a_cluster_scoped_object_that_only_lost_its_namespace_is_not_pruned() {
    let mut scene = Scene::new("app");
    let gadget = object("example.test/v1", "Gadget", "g");
    let mut namespaced = gadget.clone();
    namespaced["metadata"]["namespace"] = "chart".into();
    scene
        .store(std::slice::from_ref(&namespaced), false)
        .pass()
        .await;
    assert_eq!(
        scene
            .store(std::slice::from_ref(&gadget), false)
            .pass()
            .await,
        "g=applied g=released"
    );
    assert_eq!(
        scene.server().objects["/apis/example.test/v1/gadgets/g"]["metadata"]["annotations"][SET],
        "app"
    );
    assert_eq!(
        scene.store(&[gadget, namespaced], false).pass().await,
        "g=applied g=failed"
    );
}

#[tokio::test]
async fn an_addon_keeps_a_foreign_object_until_told_to_take_it_over_and_never_deletes_it() {
    let mut scene = Scene::new("khactl-coredns");
    let foreign = scene.server().put(MAP, json!({"spec": "mine"}));
    assert_eq!(
        scene.store(&[map("a"), map("b")], false).pass().await,
        "a=kept b=applied"
    );
    assert_eq!(scene.server().objects[MAP], foreign);
    scene.take_over = true;
    assert_eq!(scene.pass().await, "a=applied b=applied");
    assert_eq!(scene.server().objects[MAP]["spec"]["replicas"], 2);
    assert_eq!(scene.store(&[], false).pass().await, "a=released b=pruned");
}

#[tokio::test]
async fn replicas_are_left_to_an_autoscaler_and_taken_back_from_anyone_else() {
    let autoscalers = "/apis/autoscaling/v1/namespaces/default/horizontalpodautoscalers";
    for (manager, subresource, target, left) in [
        ("kube-controller-manager", "scale", "web", true),
        ("kube-controller-manager", "scale", "other", false),
        ("cluster-proportional-autoscaler", "scale", "other", true),
        ("kubectl", "scale", "other", false),
        ("kubectl-edit", "", "other", false),
    ] {
        let mut scene = Scene::new("app");
        let items = [json!({"spec": {"scaleTargetRef": {"kind": "Deployment", "name": target}}})];
        scene.server().put(autoscalers, json!({"items": items}));
        scene
            .store(&[object("apps/v1", "Deployment", "web")], false)
            .pass()
            .await;
        let owner = json!({"manager": manager, "subresource": subresource, "fieldsV1": {"f:spec": {"f:replicas": {}}}});
        scene.edit(WEB, "/metadata", "managedFields", json!([owner]));
        assert_eq!(scene.pass().await, "web=applied");
        assert_eq!(
            scene.server().objects[WEB]["spec"]["replicas"].is_null(),
            left,
            "{manager} {target}"
        );
    }
}

#[test]
fn a_detail_is_bounded_keeps_its_end_and_quotes_no_secret() {
    let secret = Object::new(object("v1", "Secret", "s")).unwrap().reference;
    let quoted = Setback::Permanent(".data.pin: expected string, got &value{123456}".to_owned());
    assert_eq!(quoted.detail(&secret), ".data.pin: expected string");
    let long =
        Setback::Permanent(format!("{}\n: field is immutable", "é".repeat(5_000))).detail(&secret);
    assert!(
        long.chars().count() == 501 && long.ends_with(" : field is immutable"),
        "{long}"
    );
}

#[tokio::test]
async fn a_mistyped_kind_does_not_delete_the_object_that_was_meant() {
    let mut scene = Scene::new("app");
    assert_eq!(scene.store(&[map("a")], false).pass().await, "a=applied");
    let mistyped = object("v1", "Configmap", "a");
    assert_eq!(
        scene.store(&[mistyped], false).pass().await,
        "a=pending a=pruning"
    );
    assert_eq!(
        scene
            .store(&[map("a")], false)
            .pass()
            .await
            .split(' ')
            .next(),
        Some("a=applied")
    );
}
