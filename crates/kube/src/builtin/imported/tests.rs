use khactl_model::manifests::ManifestSet;
use serde_json::json;

use super::*;
use crate::fake;
use crate::fixtures::spec;

const INFO: &str = "/api/v1/namespaces/kube-public/configmaps/cluster-info";

fn configuration(endpoint: &str, version: &str) -> String {
    format!(
        "# since v1.33.4\ndns: {{imageTag: v1.33.4}}\nkubernetesVersion: '{version}' # pinned\ncontrolPlaneEndpoint: {endpoint}\netcd: {{}}\n"
    )
}

fn info(ca: &str, server: &str) -> Value {
    let kubeconfig = format!(
        "clusters:\n- cluster:\n    certificate-authority-data: {}\n    server: https://{server}\n  name: \"\"\nusers: null\n",
        STANDARD.encode(ca)
    );
    json!({"data": {"kubeconfig": kubeconfig, "jws-kubeconfig-abcdef": "signature"}})
}

fn with_set(name: &str) -> Manifests {
    Manifests {
        sets: [(name.to_owned(), ManifestSet::default())].into(),
        ..Manifests::default()
    }
}

#[test]
fn only_the_version_and_an_outdated_endpoint_change() {
    let names = "apiServer: {extraSans: [api.example, 10.0.0.9]}";
    for (rest, old, new) in [
        ("", "10.0.0.9:6443", "10.0.0.100:6443"),
        ("", "api.example:6443", "api.example:6443"),
        ("", "api.example", "api.example"),
        ("", "api.example:8443", "10.0.0.100:6443"),
        ("", "gone.example:6443", "10.0.0.100:6443"),
        ("endpoint: new.example", "api.example", "new.example:6443"),
        (
            "endpoint: '[fd00::1]:443'",
            "api.example",
            "\"[fd00::1]:443\"",
        ),
    ] {
        let spec = spec("v1.34.3", names, rest);
        let found = updated(&configuration(old, "v1.33.4"), &spec, "");
        assert_eq!(found, Some(configuration(new, "v1.34.3")), "{old}");
    }
}

#[test]
fn an_empty_value_is_set_and_an_unreadable_document_is_refused() {
    let spec = spec("v1.34.3", "", "");
    let found = updated("{a: 1, kubernetesVersion: ''}", &spec, "").unwrap();
    assert_eq!(found, "a: 1\nkubernetesVersion: v1.34.3\n");
    for text in ["", "a: [", "a: 1\n---\nb: 2\n"] {
        assert_eq!(updated(text, &spec, ""), None, "{text}");
    }
}

#[tokio::test]
async fn cluster_info_is_written_once_unless_a_set_manages_it() {
    let (api, server) = fake::start();
    let (spec, stored) = (spec("v1.34.3", "", ""), with_set("mine"));
    let mut object = info("old", "10.0.0.9:6443");
    server.lock().unwrap().put(INFO, object.clone());
    for _ in 0..2 {
        assert!(
            update(&api, &spec, "new", &stored)
                .await
                .unwrap()
                .is_empty()
        );
        let found = server.lock().unwrap().objects[INFO].clone();
        assert_eq!(found["data"], info("new", "10.0.0.100:6443")["data"]);
        assert_eq!(found["metadata"]["resourceVersion"], "2");
    }

    let denial = (403, "a quoted value".to_owned());
    server.lock().unwrap().errors.insert("PUT".into(), denial);
    let problems = update(&api, &spec, "newer", &stored).await.unwrap();
    assert!(problems[0].text.ends_with("status 403"), "{problems:?}");

    object["metadata"]["annotations"][SET] = "mine".into();
    server.lock().unwrap().put(INFO, object);
    assert!(
        update(&api, &spec, "newer", &stored)
            .await
            .unwrap()
            .is_empty()
    );
}

#[tokio::test]
async fn an_addon_is_named_unless_khactl_upgrades_it() {
    let (api, server) = fake::start();
    let to = KubernetesVersion::parse("v1.34.3").unwrap();
    for (owner, tag, expected) in [
        ("", "v1.31.0", Some("kube-proxy; upgrade it yourself")),
        ("", "v1.30.9@sha256:ab", Some("support its version v1.30.9")),
        (kube_proxy::ADDON.set, "v1.30.9", None),
    ] {
        let pod = json!({"containers": [{"image": format!("r:5000/kube-proxy:{tag}")}]});
        server.lock().unwrap().put(
            "/apis/apps/v1/namespaces/kube-system/daemonsets/kube-proxy",
            json!({"metadata": {"annotations": {SET: owner}}, "spec": {"template": {"spec": pod}}}),
        );
        let found = unmoved_addons(&api, &with_set(kube_proxy::ADDON.set), to)
            .await
            .unwrap();
        assert_eq!(found.len(), usize::from(expected.is_some()));
        assert!(
            expected.is_none_or(|text| found[0].contains(text)),
            "{found:?}"
        );
    }
}
