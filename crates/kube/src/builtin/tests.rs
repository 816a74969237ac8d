mod digests;
mod stored;

use khactl_model::manifests::ManifestSet;
use serde_json::json;

use super::objects::{SYSTEM, config_map};
use super::*;
use crate::fixtures::{node, spec};

const BOTH: &str = "addons: {coredns: {}, kubeProxy: {}}";

/// The objects of the add-on's main set.
pub(super) fn objects_of(addon: &Addon, inputs: Inputs<'_>) -> Vec<Value> {
    addon.sets(inputs).pop().unwrap().1
}

fn find(spec: &ClusterSpec, nodes: usize, kind: &str, name: &str) -> Value {
    let mut inputs = Inputs::new(spec);
    inputs.nodes = nodes;
    let addons = ADDONS.iter().flat_map(|addon| objects_of(addon, inputs));
    let mut all = addons.chain(kubeadm_objects(spec, "CA"));
    all.find(|object| object["kind"] == kind && object["metadata"]["name"] == name)
        .unwrap_or_default()
}

fn embedded(spec: &ClusterSpec, name: &str, key: &str) -> Value {
    serde_saphyr::from_str(
        find(spec, 0, "ConfigMap", name)["data"][key]
            .as_str()
            .unwrap(),
    )
    .unwrap()
}

fn image(workload: &Value) -> &Value {
    &workload["spec"]["template"]["spec"]["containers"][0]["image"]
}

#[test]
fn an_addon_is_rendered_only_if_its_section_is_present_and_enabled() {
    let with = |section: &str| {
        let rest = format!("nodes: {{bundle: /n}}\n  addons: {{{section}}}");
        spec("v1.34.3", "", &rest)
    };
    for addon in ADDONS {
        assert!(addon.set.starts_with(RESERVED_PREFIX));
        let field = addon.field;
        for (section, on) in [
            (String::new(), false),
            (format!("{field}: {{enabled: false}}"), false),
            (format!("{field}: "), true),
            (format!("{field}: {{}}"), true),
        ] {
            for (set, objects) in addon.sets(Inputs::new(&with(&section))) {
                let rendered = render(objects, &Manifests::default()).unwrap();
                assert_eq!(!rendered.package.objects.is_empty(), on, "{set}: {section}");
            }
        }
        let own = with(&format!("{field}: {{image: 'own:1'}}"));
        let objects = objects_of(addon, Inputs::new(&own));
        assert_eq!(workload::image_of(&objects), Some("own:1"), "{field}");
        assert!(images(&own).contains(&"own:1".to_owned()), "{field}");
    }
}

#[test]
fn a_change_has_one_note_about_deleted_objects_and_those_of_its_add_ons() {
    let off = spec("v1.34.3", "", "nodes: {bundle: /n}");
    let on = "nodes: {bundle: /n}\n  addons: {coredns: {}, networkPolicy: {}}";
    let on = spec("v1.34.3", "", on);
    assert!(change_notes(&on, &on).is_empty());
    assert_eq!(
        change_notes(&off, &on),
        ["every existing NetworkPolicy takes effect"]
    );
    assert_eq!(
        change_notes(&on, &off),
        [DELETED, "NetworkPolicies are no longer enforced"]
    );
}

#[test]
fn the_images_include_those_of_a_default_that_is_not_declined() {
    for (addons, count) in [("", 1), ("networkPolicy: {enabled: false}", 0)] {
        let rest = format!("nodes: {{bundle: /n}}\n  addons: {{{addons}}}");
        assert_eq!(images(&spec("v1.34.3", "", &rest)).len(), count);
    }
}

#[test]
fn images_and_api_versions_follow_the_kubernetes_minor() {
    let new = spec("v1.34.3", "", BOTH);
    assert_eq!(
        image(&find(&new, 0, "Deployment", "coredns")),
        "registry.k8s.io/coredns/coredns:v1.12.1"
    );
    assert_eq!(
        image(&find(&new, 0, "DaemonSet", "kube-proxy")),
        "registry.k8s.io/kube-proxy:v1.34.3"
    );
    assert_eq!(
        embedded(&new, "kubeadm-config", "ClusterConfiguration")["apiVersion"],
        "kubeadm.k8s.io/v1beta4"
    );
    let old = spec(
        "v1.20.2",
        "",
        "addons: {imageRepository: mirror.test/k8s/, coredns: {}, kubeProxy: {image: 'own:1'}}",
    );
    assert_eq!(
        image(&find(&old, 0, "Deployment", "coredns")),
        "mirror.test/k8s/coredns:v1.8.0"
    );
    assert_eq!(image(&find(&old, 0, "DaemonSet", "kube-proxy")), "own:1");
    assert_eq!(
        find(&old, 0, "PodDisruptionBudget", "coredns")["apiVersion"],
        "policy/v1beta1"
    );
    assert_eq!(
        embedded(&old, "kubeadm-config", "ClusterConfiguration")["apiVersion"],
        "kubeadm.k8s.io/v1beta2"
    );
    assert_eq!(
        embedded(&old, "kubelet-config-1.20", "kubelet")["clusterDNS"],
        json!(["10.96.0.10"])
    );
}

#[test]
fn the_immutable_selectors_are_kubeadms() {
    let spec = spec("v1.34.3", "", BOTH);
    for (kind, name, app) in [
        ("Deployment", "coredns", "kube-dns"),
        ("DaemonSet", "kube-proxy", "kube-proxy"),
    ] {
        assert_eq!(
            find(&spec, 2, kind, name)["spec"]["selector"],
            json!({"matchLabels": {"k8s-app": app}})
        );
    }
}

#[test]
fn coredns_blocks_neither_a_drain_nor_a_rollout_and_is_spread_from_the_second_node_on() {
    let spec = spec("v1.34.3", "", BOTH);
    let template = |nodes| find(&spec, nodes, "Deployment", "coredns")["spec"]["template"].clone();
    let budget = |nodes| {
        find(&spec, nodes, "PodDisruptionBudget", "coredns")["spec"]["maxUnavailable"].clone()
    };
    assert_eq!((budget(1), budget(2)), (json!("100%"), json!(1)));
    assert_eq!(template(0), template(1));
    assert_ne!(template(1), template(2));
    assert_eq!(template(2), template(3));
    let two = template(2);
    let constraint = &two["spec"]["topologySpreadConstraints"][0];
    assert_eq!(constraint["whenUnsatisfiable"], "ScheduleAnyway");
    assert_eq!(
        constraint["labelSelector"]["matchLabels"],
        two["metadata"]["labels"]
    );
    assert_eq!(
        ["True", "Unknown", "False"].map(|ready| node("w1", &[], ready).counts_for_spread()),
        [true, true, false]
    );
}

#[test]
fn user_settings_are_merged_over_the_defaults_and_restart_the_pods() {
    let plain = spec("v1.34.3", "", BOTH);
    let own = spec(
        "v1.34.3",
        "apiServer: {extraArgs: {service-cluster-ip-range: 10.50.0.0/16}}",
        "endpoint: api.test\n  addons: {coredns: {corefile: '. { whoami }'}, kubeProxy: {config: {mode: nftables}}, \
         kubelet: {config: {maxPods: 50, staticPodPath: null, authentication: {webhook: {cacheTTL: 10s}}}}}",
    );
    let kubelet = embedded(&own, "kubelet-config", "kubelet");
    assert_eq!(
        kubelet["authentication"]["webhook"],
        json!({"enabled": true, "cacheTTL": "10s"})
    );
    assert_eq!(
        (&kubelet["maxPods"], kubelet.get("staticPodPath")),
        (&json!(50), None)
    );
    assert_eq!(
        [
            &kubelet["rotateCertificates"],
            &kubelet["serverTLSBootstrap"]
        ],
        [true; 2]
    );
    assert_eq!(kubelet["clusterDNS"][0], "10.50.0.10");
    assert_eq!(
        find(&own, 0, "Service", "kube-dns")["spec"]["clusterIP"],
        "10.50.0.10"
    );
    assert_eq!(
        embedded(&own, "kube-proxy", "config.conf")["mode"],
        "nftables"
    );
    for (name, key) in [
        ("kube-proxy", "kubeconfig.conf"),
        ("cluster-info", "kubeconfig"),
    ] {
        assert_eq!(
            embedded(&own, name, key)["clusters"][0]["cluster"]["server"],
            "https://api.test:6443"
        );
    }
    for (kind, name) in [("Deployment", "coredns"), ("DaemonSet", "kube-proxy")] {
        assert_ne!(find(&plain, 0, kind, name), find(&own, 0, kind, name));
    }
}

#[test]
fn an_empty_value_keeps_khactls_value() {
    let spec = spec(
        "v1.34.3",
        "",
        "addons: {kubeProxy: {config: {clusterCIDR: '', clientConnection: {kubeconfig: ''}}}, \
         kubelet: {config: {clusterDNS: [], resolvConf: '', staticPodPath: '', healthzPort: 0}}}",
    );
    let proxy = embedded(&spec, "kube-proxy", "config.conf");
    assert_eq!(proxy["clusterCIDR"], "10.244.0.0/16");
    assert_eq!(
        proxy["clientConnection"]["kubeconfig"],
        "/var/lib/kube-proxy/kubeconfig.conf"
    );
    let kubelet = embedded(&spec, "kubelet-config", "kubelet");
    let values =
        ["clusterDNS", "resolvConf", "staticPodPath", "healthzPort"].map(|key| &kubelet[key]);
    assert_eq!(json!(values), json!([["10.96.0.10"], "", "", 0]));
}

#[test]
fn pod_settings_reach_both_addons() {
    let settings =
        "{resources: {limits: {cpu: 1}}, tolerations: [{key: infra}], nodeSelector: {dns: true}}";
    let spec = spec(
        "v1.34.3",
        "",
        &format!("addons: {{coredns: {settings}, kubeProxy: {settings}}}"),
    );
    let not_ready = json!({"key": "node.kubernetes.io/not-ready", "operator": "Exists"});
    for (kind, name, tolerations) in [
        ("Deployment", "coredns", json!([{"key": "infra"}])),
        (
            "DaemonSet",
            "kube-proxy",
            json!([{"key": "infra"}, not_ready]),
        ),
    ] {
        let workload = find(&spec, 2, kind, name);
        let pod = &workload["spec"]["template"]["spec"];
        assert_eq!(
            pod["containers"][0]["resources"],
            json!({"limits": {"cpu": "1"}})
        );
        assert_eq!(pod["tolerations"], tolerations);
        assert_eq!(
            pod["nodeSelector"],
            json!({"kubernetes.io/os": "linux", "dns": "true"})
        );
    }
}

#[test]
fn an_object_that_a_users_set_declares_is_left_to_it() {
    let spec = spec("v1.34.3", "", BOTH);
    let claimed = Object::new(config_map(SYSTEM, "coredns", &json!({})))
        .unwrap()
        .reference;
    let mut stored = Manifests::default();
    stored.sets.insert(
        "dns".to_owned(),
        ManifestSet {
            objects: vec![claimed.clone()],
            ..ManifestSet::default()
        },
    );
    let objects = objects_of(&coredns::ADDON, Inputs::new(&spec));
    let rendered = render(objects, &stored).unwrap();
    assert!(!rendered.package.objects.contains(&claimed));
    assert_eq!(rendered.left_out, [(claimed, "dns".to_owned())]);
}

#[test]
fn kube_proxy_gets_the_keepalive_only_if_the_spec_asks_for_it() {
    for (setting, expected) in [("", false), ("apiKeepalive: true", true)] {
        let sections = format!("{BOTH}\n  nodes: {{bundle: /n, {setting}}}");
        let daemon_set = find(
            &spec("v1.34.3", "", &sections),
            0,
            "DaemonSet",
            "kube-proxy",
        );
        let env = daemon_set["spec"]["template"]["spec"]["containers"][0]["env"].to_string();
        assert!(env.contains("NODE_NAME"), "{env}");
        assert_eq!(
            env.contains("HTTP2_PING_TIMEOUT_SECONDS"),
            expected,
            "{env}"
        );
    }
}
