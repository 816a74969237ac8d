//! The life of a rendered chart: previewed, installed, changed while paused, and handed over.

use khactl_errors::codes;
use khactl_tests::{Cluster, Outcome, SOON};
use serde_json::{Value, json};

const FILE: &str = "/etc/khactl/chart.yaml";
const CHART: &str = "
{apiVersion: v1, kind: ConfigMap, metadata: {name: chart-settings}, data: {level: info, debug: 'no'}}
---
{apiVersion: v1, kind: Secret, metadata: {name: chart-login}, data: {password: Zmlyc3Qh}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: chart-hook, annotations: {helm.sh/hook: pre-delete}}}
";

pub(crate) fn check(cluster: &Cluster) {
    a_chart_is_previewed_and_installed(cluster);
    nothing_leaves_a_set_without_a_confirmation(cluster);
    a_change_waits_for_resume(cluster);
    a_set_is_handed_over(cluster);
    another_namespace_keeps_a_cluster_scoped_object(cluster);
    cluster.step("a chart was previewed, installed, paused and handed over");
}

fn manifests(cluster: &Cluster, line: &str) -> Outcome {
    let arguments: Vec<_> = std::iter::once("manifests")
        .chain(line.split(' '))
        .collect();
    cluster.khactl("cp2", &arguments)
}

fn with_file(cluster: &Cluster, line: &str, text: &str) -> Outcome {
    cluster.write("cp2", FILE, text);
    manifests(cluster, &format!("{line} -f {FILE}"))
}

fn parse(printed: &str) -> Value {
    serde_json::from_str(printed).unwrap_or_else(|error| panic!("{error}: {printed}"))
}

/// Empty if the object does not exist.
fn field(cluster: &Cluster, object: &str, path: &str) -> String {
    let format = format!("-o=jsonpath={{{path}}}");
    cluster.kubectl_until(
        &["-n=shop", "get", object, "--ignore-not-found", &format],
        SOON,
    )
}

fn level(cluster: &Cluster) -> String {
    field(cluster, "configmap/chart-settings", ".data.level")
}

fn a_chart_is_previewed_and_installed(cluster: &Cluster) {
    with_file(cluster, "apply chart -n shop --dry-run", CHART).refused_with("KHA2410");
    manifests(cluster, "get chart").refused_with("KHA2405");
    let blocked = with_file(cluster, "apply chart -n shop", CHART).refused_with("KHA2408");
    assert!(
        blocked.wrong.to_lowercase().contains("namespace"),
        "{blocked:?}"
    );
    let warned = with_file(cluster, "apply chart -n shop --no-wait", CHART);
    assert!(
        warned.is_ok() && warned.stderr.contains(&blocked.wrong),
        "{warned}"
    );

    cluster.create(&json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}));
    let applied = parse(&with_file(cluster, "apply chart -n shop", CHART).ok());
    assert_eq!(applied["skipped_hooks"][0]["hook"], "pre-delete");
    assert_eq!(field(cluster, "configmap/chart-hook", ".kind"), "");
    assert_eq!(level(cluster), "info");

    let stored = cluster
        .run("cp3", "khactl", &["manifests", "get", "chart"])
        .ok();
    with_file(cluster, "diff chart", &stored).ok();
    assert_eq!(
        parse(&with_file(cluster, "apply chart", &stored).ok())["changed"],
        false
    );
    with_file(cluster, "apply copy --dry-run", &stored).refused_with("KHA2403");
}

fn nothing_leaves_a_set_without_a_confirmation(cluster: &Cluster) {
    let revision = || parse(&manifests(cluster, "list chart").ok())["sets"][0]["revision"].take();
    let before = revision();
    let (settings, _) = CHART.split_once("---").expect("several objects");
    for (outcome, named) in [
        (with_file(cluster, "apply chart", CHART), "`-n shop`"),
        (
            with_file(cluster, "apply chart -n shop", settings),
            "Secret shop/chart-login",
        ),
        (manifests(cluster, "delete chart"), "the set chart"),
    ] {
        let refusal = outcome.refused_with(codes::NOT_CONFIRMED);
        assert!(refusal.wrong.contains(named), "{refusal:?}");
    }
    assert_eq!(revision(), before);

    // The answer is typed only after someone else has changed the set.
    cluster.write("cp2", FILE, settings);
    let overtaken = format!(
        "cd /run/khactl; touch asked
        {{ timeout 60 sh -c 'until grep -q continue asked; do sleep 0.1; done'
           (khactl manifests pause chart; khactl manifests resume chart) >&2; echo chart; }} |
        script -qfc 'khactl manifests apply chart -n shop -f {FILE}' asked"
    );
    let shown = cluster.sh("cp2", &overtaken);
    assert!(shown.contains(codes::SET_CHANGED), "{shown}");
    assert_eq!(field(cluster, "secret/chart-login", ".kind"), "Secret");
}

fn a_change_waits_for_resume(cluster: &Cluster) {
    let changed = CHART
        .replace("info", "warn")
        .replace("Zmlyc3Qh", "c2Vjb25k");
    let diff = with_file(cluster, "diff chart -n shop", &changed);
    diff.refused_with("KHA2411");
    for line in ["-  level: info", "+  level: warn", "*** (after)"] {
        assert!(diff.stdout.contains(line), "{diff}");
    }
    for secret in ["Zmlyc3Qh", "c2Vjb25k"] {
        assert!(!diff.stdout.contains(secret), "{diff}");
    }

    manifests(cluster, "pause chart").ok();
    with_file(cluster, "apply chart -n shop", &changed).refused_with("KHA2409");
    manifests(cluster, "pause khactl-kube-proxy").ok();
    manifests(cluster, "resume khactl-kube-proxy").ok();
    assert_eq!(level(cluster), "info");
    manifests(cluster, "resume chart").ok();
    with_file(cluster, "apply chart -n shop", &changed).ok();
    assert_eq!(level(cluster), "warn");
}

fn a_set_is_handed_over(cluster: &Cluster) {
    for (line, action) in [
        ("delete chart --dry-run", "prune"),
        ("delete chart --dry-run --keep-objects", "release"),
    ] {
        assert_eq!(
            parse(&manifests(cluster, line).ok())["objects"][0]["action"],
            action
        );
    }
    manifests(cluster, "delete khactl-kube-proxy --keep-objects").refused_with("KHA2400");
    manifests(cluster, "delete chart --keep-objects").ok();
    manifests(cluster, "pause chart").refused_with("KHA2405");
    assert_eq!(level(cluster), "warn");
}

/// The second input has no definition, so the command cannot know the kind's scope.
fn another_namespace_keeps_a_cluster_scoped_object(cluster: &Cluster) {
    let object = "{apiVersion: chart.test/v1, kind: Pool, metadata: {name: main}}";
    let definition = "{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: pools.chart.test},
        spec: {group: chart.test, scope: Cluster, names: {kind: Pool, plural: pools},
        versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}";
    let uid = || field(cluster, "pools.chart.test/main", ".metadata.uid");
    with_file(
        cluster,
        "apply pool -n shop",
        &format!("{definition}\n---\n{object}"),
    )
    .ok();
    let before = uid();
    assert_ne!(before, "");
    with_file(cluster, "apply pool -n absent --yes", object).ok();
    assert_eq!(uid(), before);
    manifests(cluster, "delete pool --yes").ok();
    assert_eq!(uid(), "");
}
