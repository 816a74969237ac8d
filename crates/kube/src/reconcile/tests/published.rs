//! What published manifests contain: hooks, Jobs and missing prerequisites.

use serde_json::{Value, json};

use super::{Fixture, map, object};
use crate::manifest::{Object, Package};
use crate::reconcile::Reconciler;
use crate::reconcile::preview::preview;

const JOB: &str = "/apis/batch/v1/namespaces/default/jobs/j";

fn job(template: &str) -> Value {
    let mut job = object("batch/v1", "Job", "j");
    job["spec"] = json!({"template": template, "ttlSecondsAfterFinished": 0});
    job
}

fn finish(fixture: &Fixture) {
    fixture.edit(
        JOB,
        "",
        "status",
        json!({"conditions": [{"type": "Complete", "status": "True"}]}),
    );
}

fn uid(fixture: &Fixture) -> Value {
    fixture.server().objects[JOB]["metadata"]["uid"].clone()
}

#[tokio::test]
async fn a_stored_delete_hook_is_never_applied() {
    let mut fixture = Fixture::new("app");
    let mut hook = job("uninstall");
    hook["metadata"]["annotations"] = json!({"helm.sh/hook": "pre-delete"});
    assert_eq!(fixture.store(&[hook], false).pass().await, "j=kept");
    assert!(fixture.server().objects.is_empty());
}

#[tokio::test]
async fn a_job_gets_its_ttl_once_it_is_recorded_and_runs_once_per_content() {
    let mut fixture = Fixture::new("app");
    fixture.fail("PATCH /api/v1/namespaces/kube-system", 503, "unavailable");
    assert_eq!(fixture.store(&[job("a")], false).pass().await, "j=pending");
    assert_eq!(
        fixture.server().objects[JOB]["spec"],
        json!({"template": "a"})
    );
    fixture.server().errors.clear();
    fixture.reconciler = Reconciler::default();
    fixture.pass().await;
    assert_eq!(
        fixture.server().objects.remove(JOB).unwrap()["spec"],
        job("a")["spec"]
    );
    for (template, runs) in [("a", false), ("b", true)] {
        fixture.reconciler = Reconciler::default();
        assert_eq!(
            fixture.store(&[job(template)], false).pass().await,
            "j=applied"
        );
        assert_eq!(fixture.server().objects.contains_key(JOB), runs);
    }
    let running = uid(&fixture);
    assert_eq!(fixture.store(&[job("c")], false).pass().await, "j=pending");
    assert_eq!(uid(&fixture), running);
    finish(&fixture);
    assert_eq!(fixture.pass().await, "j=applied");
    assert_ne!(uid(&fixture), running);
    assert_eq!(fixture.store(&[], false).pass().await, "j=pruned");
    assert!(fixture.server().objects.is_empty());
}

#[tokio::test]
async fn an_existing_job_is_replaced_only_if_it_has_changed_and_khactl_created_it() {
    for (created, template, state, replaced) in [
        (true, "a", "j=applied", false),
        (true, "b", "j=applied", true),
        (false, "b", "j=failed", false),
    ] {
        let mut fixture = Fixture::new("app");
        let mut old = job("a");
        crate::reconcile::decide::mark(&mut old, "app", created);
        fixture.server().put(JOB, old);
        finish(&fixture);
        let before = uid(&fixture);
        assert_eq!(fixture.store(&[job(template)], false).pass().await, state);
        assert_eq!(uid(&fixture) != before, replaced);
    }
}

#[tokio::test]
async fn a_blocked_set_installs_no_api_service_but_updates_an_existing_one() {
    let mut elsewhere = map("a");
    elsewhere["metadata"]["namespace"] = "absent".into();
    for (blocked, advice) in [
        (elsewhere, "kubectl create namespace absent"),
        (object("v1", "CONFIGMAP", "a"), "kind: ConfigMap"),
        (
            object("example.test/v1", "Unknown", "a"),
            "CustomResourceDefinition",
        ),
    ] {
        let mut fixture = Fixture::new("app");
        let objects = [
            blocked,
            object("apiregistration.k8s.io/v1", "APIService", "s"),
        ];
        assert_eq!(
            fixture.store(&objects, false).pass().await,
            "a=pending s=pending"
        );
        let report = fixture
            .reconciler
            .report(&fixture.state.manifests.sets["app"]);
        assert!(
            report[0].blocked && report[0].advice.contains(advice),
            "{report:?}"
        );
        assert!(fixture.server().objects.is_empty());
        fixture
            .server()
            .put("/apis/apiregistration.k8s.io/v1/apiservices/s", json!({}));
        assert_eq!(fixture.pass().await, "a=pending s=applied");
    }
}

#[tokio::test]
async fn a_kind_that_the_set_provides_does_not_block_it() {
    let mut crd = object("apiextensions.k8s.io/v1", "CustomResourceDefinition", "d");
    crd["spec"] = json!({"group": "a.test", "names": {"kind": "Own"}, "versions": [{"name": "v1", "served": true}]});
    let objects = [
        crd,
        object("a.test/v1", "Own", "a"),
        object("b.test/v1", "Own", "b"),
        object("apiregistration.k8s.io/v1", "APIService", "v1.b.test"),
    ];
    let mut fixture = Fixture::new("app");
    assert_eq!(
        fixture.store(&objects, false).pass().await,
        "d=applied a=pending b=pending v1.b.test=applied"
    );
}

#[tokio::test]
async fn a_preview_names_each_action_and_changes_nothing() {
    let mut fixture = Fixture::new("app");
    let stored = [
        object("v1", "Namespace", "ns"),
        map("a"),
        map("b"),
        map("c"),
        job("a"),
    ];
    fixture.store(&stored, false).pass().await;
    finish(&fixture);
    let before = fixture.server().objects.clone();
    let mut changed = map("b");
    changed["data"] = json!({"level": "debug"});
    let objects = [map("a"), changed, map("d"), job("b")].map(|body| Object::new(body).unwrap());
    let package = Package::new(objects.into()).unwrap();
    let found = preview(
        &fixture.api,
        &fixture.state.manifests,
        "app",
        &package,
        false,
        true,
    )
    .await
    .unwrap();
    let actions: Vec<_> = found
        .objects
        .iter()
        .map(|object| object.action.as_str())
        .collect();
    assert_eq!(
        actions,
        [
            "unchanged",
            "update",
            "create",
            "replace",
            "release",
            "prune"
        ]
    );
    assert_eq!(found.objects[0].effective_namespace, "default");
    assert_eq!(found.objects[0].diff, "");
    assert!(found.objects[1].diff.contains("debug"));
    assert_eq!(fixture.server().objects, before);
}
