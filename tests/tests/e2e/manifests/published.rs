//! A set like a published chart: no Namespace, a Job that deletes itself, and a webhook with a placeholder CA.

use khactl_tests::{Cluster, SOON, until};
use serde_json::json;

use super::{apply, apply_with, await_field, get, parse};

const GUARD: &str = "validatingwebhookconfiguration/chart";
/// With no completions to reach, the Job finishes without a Node.
const CHART: &str = "
apiVersion: batch/v1
kind: Job
metadata: {name: migrate, namespace: published}
spec:
  completions: 0
  ttlSecondsAfterFinished: 0
  template: {spec: {restartPolicy: Never, containers: [{name: main, image: localhost/none}]}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: chart}
webhooks:
- name: guard.example.test
  admissionReviewVersions: [v1]
  sideEffects: None
  failurePolicy: Ignore
  matchPolicy: Exact
  clientConfig: {caBundle: Cg==, service: {namespace: published, name: guard}}
";

pub(super) fn check(cluster: &Cluster) {
    let refusal = apply(cluster, "cp1", "published", CHART).refused_with("KHA2408");
    assert!(
        refusal.wrong.contains("namespace published does not exist"),
        "{refusal:?}"
    );
    until("the webhook is held back", SOON, || {
        let listed = cluster.khactl("cp1", &["manifests", "list", "published"]);
        listed.stdout.contains("it waits until").then_some(())
    });
    assert_eq!(get(cluster, "published", GUARD), None);
    cluster.kubectl(&["create", "namespace", "published"]).ok();
    await_applied(cluster, "cp1");

    let webhook = json!({"name": "guard.example.test", "matchPolicy": "Equivalent", "clientConfig": {"caBundle": "Y2EK"}});
    let patch = json!({"webhooks": [webhook]}).to_string();
    let mut round = 0;
    let problem = until("the conflict is reported", SOON, || {
        round += 1;
        cluster.kubectl_until(
            &["patch", GUARD, "--field-manager=injector", "-p", &patch],
            SOON,
        );
        // A change to any set starts a drift check of all.
        let other = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": format!("round-{round}")}});
        apply_with(cluster, "cp1", &["rounds", "--yes"], &other.to_string()).ok();
        await_field(
            cluster,
            "published",
            GUARD,
            "/webhooks/0/matchPolicy",
            "Exact",
        );
        cluster.problem("KHA3206")
    });
    assert_eq!(
        get(cluster, "published", GUARD).unwrap()["webhooks"][0]["clientConfig"]["caBundle"],
        "Y2EK"
    );
    assert!(
        problem
            .text
            .contains("injector keeps changing webhooks.matchPolicy"),
        "{problem:?}"
    );
    apply(
        cluster,
        "cp1",
        "published",
        &CHART.replace("  matchPolicy: Exact\n", ""),
    )
    .ok();
    cluster.await_no_problem("KHA3206");
    cluster
        .khactl("cp1", &["manifests", "delete", "rounds", "--yes"])
        .ok();
    until("the Job has finished", SOON, || {
        (runs(cluster) > 0).then_some(())
    });
    cluster.step("a webhook waited for its namespace, and kept its injected CA");
}

pub(super) fn a_new_leader_does_not_rerun_the_job(cluster: &Cluster, host: &str) {
    await_applied(cluster, host);
    assert_eq!(runs(cluster), 1);
    cluster
        .khactl(host, &["manifests", "delete", "published", "--yes"])
        .ok();
    let maps = cluster.kubectl_until(&["-n", "kube-system", "get", "configmaps"], SOON);
    assert!(!maps.contains("khactl-jobs-published"), "{maps}");
}

fn await_applied(cluster: &Cluster, host: &str) {
    until("the chart is applied", SOON, || {
        let listed = cluster.khactl(host, &["manifests", "list", "published"]);
        (listed.is_ok() && parse(&listed.stdout)["sets"][0]["state"] == "applied").then_some(())
    });
}

/// Repeated events about one Job share an Event object.
fn runs(cluster: &Cluster) -> usize {
    let list = [
        "-n",
        "published",
        "get",
        "events",
        "--field-selector=reason=Completed",
        "-o",
        "name",
    ];
    cluster.kubectl_until(&list, SOON).lines().count()
}
