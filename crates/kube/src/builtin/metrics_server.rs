//! metrics-server, and the APIService through which the API servers call it.
//!
//! Nothing may depend on its Pods. So they have no disruption budget, and the APIService is a set of its own: see [`registration`].

pub mod registration;

#[cfg(test)]
mod tests;

use khactl_model::spec::{ClusterSpec, IMAGE_REPOSITORY, KubernetesVersion, MetricsServerSpec};
use serde_json::{Value, json};

use super::coredns::spread;
use super::{Inputs, RBAC, SYSTEM, binding, customize, object, role, service_account};

const NAME: &str = "metrics-server";
const GROUP: &str = "metrics.k8s.io";
const API_SERVICE: &str = "v1beta1.metrics.k8s.io";
const PORT: u16 = 10250;

pub(super) fn objects(
    inputs: &Inputs<'_>,
    addon: &MetricsServerSpec,
    version: KubernetesVersion,
) -> Vec<Value> {
    let image = addon
        .image
        .clone()
        .unwrap_or_else(|| image(inputs.spec, addon, version));
    let labels = json!({"k8s-app": NAME});
    let mut template = json!({"metadata": {"labels": labels}, "spec": pod(&image)});
    customize(
        &mut template["spec"],
        addon.resources.as_ref(),
        addon.tolerations.as_deref(),
        &addon.node_selector,
    );
    if inputs.nodes >= 2 {
        spread(&mut template);
    }
    let deployment = json!({
        "metadata": {"labels": labels},
        "spec": {
            "replicas": addon.replicas,
            "selector": {"matchLabels": labels},
            "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": u8::from(addon.replicas > 1)}},
            "template": template,
        },
    });
    let service = json!({
        "metadata": {"labels": labels},
        "spec": {"selector": labels, "ports": [{"name": "https", "port": 443, "targetPort": "https", "protocol": "TCP"}]},
    });
    let mut objects = permissions();
    objects.extend([
        object("v1", "Service", SYSTEM, NAME, service),
        object("apps/v1", "Deployment", SYSTEM, NAME, deployment),
    ]);
    objects
}

/// Each Pod signs its own serving certificate, which the API servers therefore cannot verify.
pub(super) fn api_service() -> Value {
    let spec = json!({
        "group": GROUP,
        "version": "v1beta1",
        "service": {"namespace": SYSTEM, "name": NAME},
        "insecureSkipTLSVerify": true,
        "groupPriorityMinimum": 100,
        "versionPriority": 100,
    });
    object(
        "apiregistration.k8s.io/v1",
        "APIService",
        "",
        API_SERVICE,
        json!({"spec": spec}),
    )
}

fn permissions() -> Vec<Value> {
    let account = [service_account(NAME)];
    let read = ["get", "list", "watch"];
    let scraping = json!([
        {"apiGroups": [""], "resources": ["nodes", "pods"], "verbs": read},
        {"apiGroups": [""], "resources": ["nodes/metrics"], "verbs": ["get"]},
    ]);
    let viewing = json!([{"apiGroups": [GROUP], "resources": ["nodes", "pods"], "verbs": read}]);
    let mut viewers = role("", "system:aggregated-metrics-reader", &viewing);
    for wider in ["view", "edit", "admin"] {
        viewers["metadata"]["labels"][format!("{RBAC}/aggregate-to-{wider}")] = "true".into();
    }
    let own = "system:metrics-server";
    vec![
        object("v1", "ServiceAccount", SYSTEM, NAME, json!({})),
        viewers,
        role("", own, &scraping),
        binding("", own, own, &account),
        binding(
            "",
            "metrics-server:system:auth-delegator",
            "system:auth-delegator",
            &account,
        ),
        binding(
            SYSTEM,
            "metrics-server-auth-reader",
            "extension-apiserver-authentication-reader",
            &account,
        ),
    ]
}

/// A release that supports the Kubernetes minor. As for CoreDNS, a mirror holds the image without the extra directory.
fn image(spec: &ClusterSpec, addon: &MetricsServerSpec, version: KubernetesVersion) -> String {
    let usual = match version.minor {
        31.. => "v0.8.1",
        27..=30 => "v0.7.2",
        _ => "v0.6.4",
    };
    let is_newer = |least: &&str| KubernetesVersion::parse(least) > KubernetesVersion::parse(usual);
    let tag = addon
        .min_version
        .as_deref()
        .filter(is_newer)
        .unwrap_or(usual);
    match spec.addons.repository() {
        IMAGE_REPOSITORY => format!("{IMAGE_REPOSITORY}/{NAME}/{NAME}:{tag}"),
        mirror => format!("{mirror}/{NAME}:{tag}"),
    }
}

/// metrics-server verifies the kubelets with its service account's CA, which signs their serving certificates.
fn pod(image: &str) -> Value {
    let probe = |path: &str, period_s: u8| json!({"httpGet": {"path": path, "port": "https", "scheme": "HTTPS"}, "periodSeconds": period_s, "timeoutSeconds": 5, "failureThreshold": 6});
    json!({
        "priorityClassName": "system-cluster-critical",
        "serviceAccountName": NAME,
        "nodeSelector": {"kubernetes.io/os": "linux"},
        "tolerations": [
            {"key": "CriticalAddonsOnly", "operator": "Exists"},
            {"key": "node-role.kubernetes.io/control-plane", "effect": "NoSchedule"},
        ],
        "containers": [{
            "name": NAME,
            "image": image,
            "imagePullPolicy": "IfNotPresent",
            "args": [
                // The certificate stays in memory. `kubectl drain` would refuse a Pod with an emptyDir volume for it.
                "--cert-dir=",
                format!("--secure-port={PORT}"),
                "--kubelet-preferred-address-types=InternalIP,ExternalIP,Hostname",
                "--kubelet-use-node-status-port",
                "--metric-resolution=15s",
            ],
            "ports": [{"name": "https", "containerPort": PORT, "protocol": "TCP"}],
            "resources": {"requests": {"cpu": "50m", "memory": "70Mi"}},
            "livenessProbe": probe("/livez", 10),
            "readinessProbe": probe("/readyz", 5),
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "capabilities": {"drop": ["ALL"]},
                "readOnlyRootFilesystem": true,
                "runAsNonRoot": true,
                "runAsUser": 1000,
                "seccompProfile": {"type": "RuntimeDefault"},
            },
        }],
    })
}
