//! CoreDNS behind the `kube-dns` Service.

use khactl_model::spec::{ClusterSpec, CorednsSpec, IMAGE_REPOSITORY, KubernetesVersion};
use serde_json::{Value, json};

use super::{
    CONFIG_HASH, Inputs, SYSTEM, binding, config_map, customize, hash, object, role,
    service_account, since,
};

const NAME: &str = "coredns";
/// A label that differs between two versions of the Pod template.
const TEMPLATE: &str = "khactl.io/template";

pub(super) fn objects(
    inputs: &Inputs<'_>,
    addon: &CorednsSpec,
    version: KubernetesVersion,
) -> Vec<Value> {
    let spec = inputs.spec;
    let data = json!({"Corefile": addon.corefile.clone().unwrap_or_else(|| corefile(spec))});
    let image = addon
        .image
        .clone()
        .unwrap_or_else(|| image(spec, addon.tag(version)));
    let labels = json!({"k8s-app": "kube-dns"});
    let mut template = json!({
        "metadata": {"labels": labels, "annotations": {CONFIG_HASH: hash(&data)}},
        "spec": pod(&image),
    });
    customize(
        &mut template["spec"],
        addon.resources.as_ref(),
        addon.tolerations.as_deref(),
        &addon.node_selector,
    );
    // With one node a budget would block its drain. The second node changes the template, and the rollout spreads the Pods.
    let several = inputs.nodes >= 2;
    if several {
        spread(&mut template);
    }
    let deployment = json!({
        "metadata": {"labels": labels},
        "spec": {
            "replicas": addon.replicas,
            "selector": {"matchLabels": labels},
            "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 1}},
            "template": template,
        },
    });
    let unavailable = if several { json!(1) } else { json!("100%") };
    let mut budget =
        json!({"spec": {"selector": {"matchLabels": labels}, "maxUnavailable": unavailable}});
    if since(version, 27) {
        budget["spec"]["unhealthyPodEvictionPolicy"] = "AlwaysAllow".into();
    }
    let policy = if since(version, 21) {
        "policy/v1"
    } else {
        "policy/v1beta1"
    };
    let rules = json!([
        {"apiGroups": [""], "resources": ["endpoints", "services", "pods", "namespaces"], "verbs": ["list", "watch"]},
        {"apiGroups": ["discovery.k8s.io"], "resources": ["endpointslices"], "verbs": ["list", "watch"]},
    ]);
    vec![
        object("v1", "ServiceAccount", SYSTEM, NAME, json!({})),
        role("", "system:coredns", &rules),
        binding(
            "",
            "system:coredns",
            "system:coredns",
            &[service_account(NAME)],
        ),
        config_map(SYSTEM, NAME, &data),
        object("v1", "Service", SYSTEM, "kube-dns", service(spec)),
        object("apps/v1", "Deployment", SYSTEM, NAME, deployment),
        object(policy, "PodDisruptionBudget", SYSTEM, NAME, budget),
    ]
}

/// A preference, so that it never blocks scheduling. It counts only Pods of the same template: the old Pods of a rollout would
/// push all new ones onto the other node.
pub(super) fn spread(template: &mut Value) {
    let app = template["metadata"]["labels"]["k8s-app"].clone();
    let revision = hash(template);
    template["metadata"]["labels"][TEMPLATE] = revision.as_str().into();
    template["spec"]["topologySpreadConstraints"] = json!([{
        "maxSkew": 1,
        "topologyKey": "kubernetes.io/hostname",
        "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": {"matchLabels": {"k8s-app": app, TEMPLATE: revision}},
    }]);
}

/// As in kubeadm, a mirror holds the image without the extra `coredns/`.
fn image(spec: &ClusterSpec, tag: &str) -> String {
    match spec.addons.repository() {
        IMAGE_REPOSITORY => format!("{IMAGE_REPOSITORY}/coredns/coredns:{tag}"),
        mirror => format!("{mirror}/coredns:{tag}"),
    }
}

/// The cluster's records live for a second, so that a headless Service soon drops a lost Pod. The cache's last argument lifts its
/// minimum of five seconds. Its `disable` option would need CoreDNS 1.9.4, and the version of a custom image is unknown.
fn corefile(spec: &ClusterSpec) -> String {
    let limits = " {\n        success 9984 30 1\n        denial 9984 30 1\n    }";
    corefile_with(spec, 1, limits)
}

/// The default up to 0.4.0.
pub(super) fn former_corefile(spec: &ClusterSpec) -> String {
    corefile_with(spec, 30, "")
}

fn corefile_with(spec: &ClusterSpec, ttl_s: u8, cache_limits: &str) -> String {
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

const PORTS: [(&str, u16, &str); 3] = [
    ("dns", 53, "UDP"),
    ("dns-tcp", 53, "TCP"),
    ("metrics", 9153, "TCP"),
];

fn service(spec: &ClusterSpec) -> Value {
    let ports = PORTS.map(|(name, port, protocol)| json!({"name": name, "port": port, "targetPort": port, "protocol": protocol}));
    json!({
        "metadata": {
            "labels": {"k8s-app": "kube-dns", "kubernetes.io/cluster-service": "true", "kubernetes.io/name": "CoreDNS"},
            "annotations": {"prometheus.io/port": "9153", "prometheus.io/scrape": "true"},
        },
        "spec": {"clusterIP": spec.dns_address(), "selector": {"k8s-app": "kube-dns"}, "ports": ports},
    })
}

fn pod(image: &str) -> Value {
    let ports = PORTS.map(
        |(name, port, protocol)| json!({"name": name, "containerPort": port, "protocol": protocol}),
    );
    json!({
        "priorityClassName": "system-cluster-critical",
        "serviceAccountName": NAME,
        "dnsPolicy": "Default",
        "nodeSelector": {"kubernetes.io/os": "linux"},
        "tolerations": [
            {"key": "CriticalAddonsOnly", "operator": "Exists"},
            {"key": "node-role.kubernetes.io/control-plane", "effect": "NoSchedule"},
        ],
        "containers": [{
            "name": NAME,
            "image": image,
            "imagePullPolicy": "IfNotPresent",
            "args": ["-conf", "/etc/coredns/Corefile"],
            "ports": ports,
            "resources": {"limits": {"memory": "170Mi"}, "requests": {"cpu": "100m", "memory": "70Mi"}},
            "livenessProbe": {
                "httpGet": {"path": "/health", "port": 8080},
                "initialDelaySeconds": 60,
                "timeoutSeconds": 5,
                "failureThreshold": 5,
            },
            "readinessProbe": {"httpGet": {"path": "/ready", "port": 8181}, "periodSeconds": 2, "timeoutSeconds": 2, "failureThreshold": 5},
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "capabilities": {"add": ["NET_BIND_SERVICE"], "drop": ["ALL"]},
                "readOnlyRootFilesystem": true,
            },
            "volumeMounts": [{"name": "config-volume", "mountPath": "/etc/coredns", "readOnly": true}],
        }],
        "volumes": [{"name": "config-volume", "configMap": {"name": NAME, "items": [{"key": "Corefile", "path": "Corefile"}]}}],
    })
}
