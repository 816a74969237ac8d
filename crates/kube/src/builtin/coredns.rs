//! CoreDNS behind the `kube-dns` Service.

mod check;

use khactl_model::spec::ClusterSpec;
use serde_json::{Value, json};

use super::objects::{SYSTEM, account, config_map, grant, object, rule, service_account};
use super::workload::{mirrored, rolling, spread, template, workload};
use super::{Addon, Check, Draft};

pub(super) static ADDON: Addon = Addon {
    field: "coredns",
    set: "khactl-coredns",
    image: |inputs, version| {
        let image = format!(
            "{NAME}:{}",
            inputs.spec.addons.coredns.as_ref()?.tag(version)
        );
        Some(mirrored(inputs.spec, "registry.k8s.io/coredns", &image))
    },
    objects,
    counts_nodes: true,
    check: Some(Check {
        name: "dns",
        needs: &["network", "service"],
        run: |session, _, clients| Box::pin(check::dns(session, clients)),
    }),
    ..Addon::PLAIN
};

const NAME: &str = "coredns";
const APP: &str = "kube-dns";
const PORTS: [(&str, u16, &str); 3] = [
    ("dns", 53, "UDP"),
    ("dns-tcp", 53, "TCP"),
    ("metrics", 9153, "TCP"),
];

fn objects(draft: &Draft<'_>) -> Option<Vec<Value>> {
    let (spec, nodes) = (draft.inputs.spec, draft.inputs.nodes);
    let addon = spec.addons.coredns.as_ref()?;
    let corefile = addon.corefile.clone();
    let data = json!({"Corefile": corefile.unwrap_or_else(|| default_corefile(draft))});
    let template = pod_template(draft, &data, nodes);
    // With one node, a budget would block its drain.
    let unavailable = if nodes >= 2 { json!(1) } else { json!("100%") };
    let selector = json!({"matchLabels": {"k8s-app": APP}});
    let mut budget = json!({"spec": {"selector": selector, "maxUnavailable": unavailable}});
    if draft.version.minor >= 27 {
        budget["spec"]["unhealthyPodEvictionPolicy"] = "AlwaysAllow".into();
    }
    let policy = match draft.version.minor {
        21.. => "policy/v1",
        _ => "policy/v1beta1",
    };
    let watch = &["list", "watch"];
    let rules = [
        rule("", &["endpoints", "services", "pods", "namespaces"], watch),
        rule("discovery.k8s.io", &["endpointslices"], watch),
    ];
    let [role, binding] = grant("", "system:coredns", &rules, &[account(NAME)]);
    Some(vec![
        service_account(NAME),
        role,
        binding,
        config_map(SYSTEM, NAME, &data),
        object("v1", "Service", SYSTEM, APP, service(spec)),
        workload("Deployment", NAME, template, rolling(addon.replicas)),
        object(policy, "PodDisruptionBudget", SYSTEM, NAME, budget),
    ])
}

/// The cluster's records live for a second, so that a headless Service soon drops a lost Pod. The
/// cache's last argument lifts its minimum of five seconds. Its `disable` option would need
/// CoreDNS 1.9.4, and the version of a custom image is unknown.
///
/// A stored set with the default of releases up to 0.4.0 keeps it until its Pods restart anyway.
fn default_corefile(draft: &Draft<'_>) -> String {
    let former = corefile(draft.inputs.spec, 30, "");
    let mut stored = draft.inputs.stored.iter();
    let stored = stored.find_map(|object| object.pointer("/spec/template"));
    // The template has the Corefile's hash, and differs from the second Node on.
    let data = json!({"Corefile": former});
    let is_stored = |nodes| stored == Some(&pod_template(draft, &data, nodes));
    if is_stored(0) || is_stored(2) {
        return former;
    }
    let limits = " {\n        success 9984 30 1\n        denial 9984 30 1\n    }";
    corefile(draft.inputs.spec, 1, limits)
}

pub(super) fn corefile(spec: &ClusterSpec, ttl_s: u8, cache_limits: &str) -> String {
    let domain = &spec.network.cluster_domain;
    format!(
        ".:53 {{
    errors
    health {{
        lameduck 5s
    }}
    ready
    kubernetes {domain} in-addr.arpa ip6.arpa {{
        pods insecure
        fallthrough in-addr.arpa ip6.arpa
        ttl {ttl_s}
    }}
    prometheus :9153
    forward . /etc/resolv.conf {{
        max_concurrent 1000
    }}
    cache 30{cache_limits}
    loop
    reload
    loadbalance
}}
"
    )
}

fn service(spec: &ClusterSpec) -> Value {
    let ports = PORTS.map(|(name, port, protocol)| {
        json!({"name": name, "port": port, "targetPort": port, "protocol": protocol})
    });
    let labels = json!({
        "k8s-app": APP, "kubernetes.io/cluster-service": "true", "kubernetes.io/name": "CoreDNS",
    });
    let annotations = json!({"prometheus.io/port": "9153", "prometheus.io/scrape": "true"});
    json!({
        "metadata": {"labels": labels, "annotations": annotations},
        "spec": {"clusterIP": spec.dns_address(), "selector": {"k8s-app": APP}, "ports": ports},
    })
}

fn pod_template(draft: &Draft<'_>, data: &Value, nodes: usize) -> Value {
    let ports = PORTS.map(
        |(name, port, protocol)| json!({"name": name, "containerPort": port, "protocol": protocol}),
    );
    let container = json!({
        "name": NAME,
        "args": ["-conf", "/etc/coredns/Corefile"],
        "ports": ports,
        "resources": {"limits": {"memory": "170Mi"}, "requests": {"cpu": "100m", "memory": "70Mi"}},
        "livenessProbe": {
            "httpGet": {"path": "/health", "port": 8080},
            "initialDelaySeconds": 60, "timeoutSeconds": 5, "failureThreshold": 5,
        },
        "readinessProbe": {
            "httpGet": {"path": "/ready", "port": 8181},
            "periodSeconds": 2, "timeoutSeconds": 2, "failureThreshold": 5,
        },
        "securityContext": {"capabilities": {"add": ["NET_BIND_SERVICE"]}},
        "volumeMounts": [{"name": "config-volume", "mountPath": "/etc/coredns", "readOnly": true}],
    });
    let mut pod = draft.pod(NAME, container);
    let source = json!({"name": NAME, "items": [{"key": "Corefile", "path": "Corefile"}]});
    pod["volumes"] = json!([{"name": "config-volume", "configMap": source}]);
    pod["dnsPolicy"] = "Default".into();
    spread(template(APP, &pod, Some(data)), nodes)
}
