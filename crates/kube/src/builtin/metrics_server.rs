//! metrics-server, and the APIService through which the API servers call it.
//!
//! Nothing may depend on its Pods. So they have no disruption budget, and the APIService is a set
//! of its own: see [`registration`].

mod check;
mod registration;

#[cfg(test)]
mod tests;

use khactl_model::spec::KubernetesVersion;
use serde_json::{Value, json};

use super::objects::{
    RBAC, READ, SYSTEM, account, binding, grant, object, role, rule, service_account,
};
use super::workload::{mirrored, rolling, spread, template, workload};
use super::{Addon, Check, Draft, Inputs, Observer};

pub(super) static ADDON: Addon = Addon {
    field: "metricsServer",
    set: METRICS_SERVER,
    image,
    objects,
    gated: Some((METRICS_API, api_service)),
    counts_nodes: true,
    observer: Some(Observer {
        task: "read the state of metrics-server",
        run: |api, spec, manifests| Box::pin(registration::run(api, spec, manifests)),
    }),
    check: Some(Check {
        name: "metrics",
        needs: &["exec", "network"],
        run: |session, pods, _| Box::pin(check::metrics(session, pods)),
    }),
    ..Addon::PLAIN
};

const METRICS_SERVER: &str = "khactl-metrics-server";
const METRICS_API: &str = "khactl-metrics-api";
const NAME: &str = "metrics-server";
const GROUP: &str = "metrics.k8s.io";
const API_SERVICE: &str = "v1beta1.metrics.k8s.io";
const PORT: u16 = 10250;

fn objects(draft: &Draft<'_>) -> Option<Vec<Value>> {
    let replicas = draft.inputs.spec.addons.metrics_server.as_ref()?.replicas;
    let pod = draft.pod(NAME, container());
    let template = spread(template(NAME, &pod, None), draft.inputs.nodes);
    let labels = json!({"k8s-app": NAME});
    let ports = json!([{"name": "https", "port": 443, "targetPort": "https", "protocol": "TCP"}]);
    let spec = json!({"selector": labels, "ports": ports});
    let service = json!({"metadata": {"labels": labels}, "spec": spec});
    let viewing = [rule(GROUP, &["nodes", "pods"], READ)];
    let mut viewers = role("", "system:aggregated-metrics-reader", &viewing);
    for wider in ["view", "edit", "admin"] {
        viewers["metadata"]["labels"][format!("{RBAC}/aggregate-to-{wider}")] = "true".into();
    }
    let own = [account(NAME)];
    let scraping = [
        rule("", &["nodes", "pods"], READ),
        rule("", &["nodes/metrics"], &["get"]),
    ];
    let [scraper, bound] = grant("", "system:metrics-server", &scraping, &own);
    let delegator = "system:auth-delegator";
    let reader = "extension-apiserver-authentication-reader";
    Some(vec![
        service_account(NAME),
        viewers,
        scraper,
        bound,
        binding("", &format!("{NAME}:{delegator}"), delegator, &own),
        binding(SYSTEM, "metrics-server-auth-reader", reader, &own),
        object("v1", "Service", SYSTEM, NAME, service),
        workload("Deployment", NAME, template, rolling(replicas)),
    ])
}

/// Each Pod signs its own serving certificate, which the API servers therefore cannot verify.
fn api_service() -> Value {
    let spec = json!({
        "group": GROUP,
        "version": "v1beta1",
        "service": {"namespace": SYSTEM, "name": NAME},
        "insecureSkipTLSVerify": true,
        "groupPriorityMinimum": 100,
        "versionPriority": 100,
    });
    let api = "apiregistration.k8s.io/v1";
    object(api, "APIService", "", API_SERVICE, json!({"spec": spec}))
}

/// A release that supports the Kubernetes minor.
fn image(inputs: Inputs<'_>, version: KubernetesVersion) -> Option<String> {
    let usual = match version.minor {
        31.. => "v0.8.1",
        27..=30 => "v0.7.2",
        _ => "v0.6.4",
    };
    let is_newer = |least: &&str| KubernetesVersion::parse(least) > KubernetesVersion::parse(usual);
    let least = &inputs.spec.addons.metrics_server.as_ref()?.min_version;
    let tag = least.as_deref().filter(is_newer).unwrap_or(usual);
    let origin = "registry.k8s.io/metrics-server";
    Some(mirrored(inputs.spec, origin, &format!("{NAME}:{tag}")))
}

/// metrics-server verifies the kubelets with its service account's CA, which signs their serving
/// certificates.
fn container() -> Value {
    let probe = |path: &str, period_s: u8| {
        json!({
            "httpGet": {"path": path, "port": "https", "scheme": "HTTPS"},
            "periodSeconds": period_s, "timeoutSeconds": 5, "failureThreshold": 6,
        })
    };
    json!({
        "name": NAME,
        "args": [
            // The certificate stays in memory. `kubectl drain` would refuse a Pod with an emptyDir.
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
            "runAsNonRoot": true, "runAsUser": 1000, "seccompProfile": {"type": "RuntimeDefault"},
        },
    })
}
