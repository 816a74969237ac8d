//! The roles and bindings for `kubeadm join`, in a cluster of khactl's and in an imported one.

use super::*;
use crate::builtin::{KUBEADM, kubeadm_objects, render};

/// A cluster with the whole set, and the paths of its rules.
async fn applied() -> (Fixture, Vec<String>) {
    let spec = crate::fixtures::spec("v1.34.3", "", "");
    let rendered = render(kubeadm_objects(&spec, "CA"), &Manifests::default()).unwrap();
    let objects = crate::manifest::unpack(rendered.package.bytes).unwrap();
    let mut fixture = Fixture::new(KUBEADM);
    for name in ["kube-system", "kube-public"] {
        let path = format!("/api/v1/namespaces/{name}");
        fixture.server().put(&path, json!({}));
    }
    fixture.store(&objects, false).pass().await;
    let rules: Vec<_> = rules(&fixture).into_keys().collect();
    assert_eq!(rules.len(), 11);
    (fixture, rules)
}

fn rules(fixture: &Fixture) -> BTreeMap<String, Value> {
    let mut objects = fixture.server().objects.clone();
    objects.retain(|path, _| path.starts_with("/apis/rbac"));
    objects
}

/// Removes khactl's marks and its memory, as if kubeadm had created every object.
fn make_imported(fixture: &mut Fixture) {
    for object in fixture.server().objects.values_mut() {
        object["metadata"]["annotations"] = json!({});
    }
    fixture.reconciler = Reconciler::default();
}

#[tokio::test]
async fn an_imported_clusters_rules_are_neither_created_nor_overwritten() {
    for take_over in [false, true] {
        let (mut fixture, paths) = applied().await;
        make_imported(&mut fixture);
        fixture.take_over = take_over;
        for (count, path) in paths.iter().enumerate() {
            fixture.server().objects.remove(path);
            let before = rules(&fixture);
            fixture.pass().await;
            assert_eq!(rules(&fixture), before, "{path}");
            let set = &fixture.state.manifests.sets[KUBEADM];
            let report = fixture.reconciler.report(set);
            assert_eq!(absent_rules(&report).count(), count + 1);
            // A new leader, or a restore.
            fixture.reconciler = Reconciler::default();
        }
    }
}

#[tokio::test]
async fn a_deleted_cluster_info_does_not_bring_its_rules_back() {
    let (mut fixture, _) = applied().await;
    make_imported(&mut fixture);
    let is_public = |path: &str| path.contains("/kube-public/");
    fixture.server().objects.retain(|path, _| !is_public(path));
    for _ in 0..2 {
        fixture.pass().await;
        assert!(!rules(&fixture).keys().any(|path| is_public(path)));
    }
}

#[tokio::test]
async fn khactls_own_rules_are_repaired_also_beside_an_operators_kubeadm_config() {
    let (mut fixture, paths) = applied().await;
    let configuration = "/api/v1/namespaces/kube-system/configmaps/kubeadm-config";
    fixture.edit(configuration, "/metadata", "annotations", json!({}));
    fixture.reconciler = Reconciler::default();
    fixture.server().objects.retain(|it, _| !paths.contains(it));
    fixture.pass().await;
    assert_eq!(rules(&fixture).len(), paths.len());
}
