//! kube-proxy on every node.

use khactl_model::component::HTTP2_CHECKS;
use khactl_model::spec::{ClusterSpec, IMAGE_REPOSITORY};
use serde_json::{Map, Value, json};

use super::objects::{
    SYSTEM, account, binding, config_map, group, merge, readers, service_account, yaml,
};
use super::workload::{mirrored, template, workload};
use super::{Addon, Draft};
use crate::token::GROUP;

pub(super) static ADDON: Addon = Addon {
    field: "kubeProxy",
    set: "khactl-kube-proxy",
    image: |inputs, version| {
        let image = format!("{NAME}:{version}");
        Some(mirrored(inputs.spec, IMAGE_REPOSITORY, &image))
    },
    objects,
    ..Addon::PLAIN
};

const NAME: &str = "kube-proxy";
const DIRECTORY: &str = "/var/lib/kube-proxy";
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The mode on Linux if the configuration names none. Kubernetes is going to change that default.
const MODE: &str = "iptables";

/// Names the mode if the spec leaves it open. A stored set without one gets it only when its Pods
/// restart anyway.
fn objects(draft: &Draft<'_>) -> Option<Vec<Value>> {
    let mut settings = draft.inputs.spec.addons.kube_proxy.as_ref()?.config.clone();
    let mut own = of_pods(draft, &settings);
    // A user's set may declare one of the two objects, which the stored set then lacks.
    let is_kept = |it: &Value| own.contains(it) || own.iter().all(|new| new["kind"] != it["kind"]);
    let is_stored = !draft.inputs.stored.is_empty() && draft.inputs.stored.iter().all(is_kept);
    if !is_stored && settings.get("mode").is_none_or(|mode| mode == "") {
        settings.insert("mode".to_owned(), MODE.into());
        own = of_pods(draft, &settings);
    }
    let role = "system:node-proxier";
    let binding = binding("", "kubeadm:node-proxier", role, &[account(NAME)]);
    let readers = readers(SYSTEM, NAME, NAME, &[group(GROUP)]);
    Some([[service_account(NAME), binding], own, readers].concat())
}

/// The ConfigMap and the DaemonSet.
fn of_pods(draft: &Draft<'_>, settings: &Map<String, Value>) -> [Value; 2] {
    let spec = draft.inputs.spec;
    let data = json!({"config.conf": config(spec, settings), "kubeconfig.conf": kubeconfig(spec)});
    let config = format!("--config={DIRECTORY}/config.conf");
    let command = [
        "/usr/local/bin/kube-proxy",
        &config,
        "--hostname-override=$(NODE_NAME)",
    ];
    let mut pod = draft.firewall_pod(NAME, json!({"name": NAME, "command": command}));
    list(&mut pod["volumes"]).insert(0, json!({"name": NAME, "configMap": {"name": NAME}}));
    let container = &mut pod["containers"][0];
    list(&mut container["volumeMounts"]).insert(0, json!({"name": NAME, "mountPath": DIRECTORY}));
    if spec.has_api_keepalive() {
        let checks = HTTP2_CHECKS.map(|(name, value)| json!({"name": name, "value": value}));
        list(&mut container["env"]).extend(checks);
    }
    if draft.section.get("tolerations").is_some() {
        // A new node is not ready until its network plug-in runs, which usually needs kube-proxy.
        let not_ready = json!({"key": "node.kubernetes.io/not-ready", "operator": "Exists"});
        list(&mut pod["tolerations"]).push(not_ready);
    }
    let template = template(NAME, &pod, Some(&data));
    let fields = json!({"updateStrategy": {"type": "RollingUpdate"}});
    [
        config_map(SYSTEM, NAME, &data),
        workload("DaemonSet", NAME, template, fields),
    ]
}

fn list(field: &mut Value) -> &mut Vec<Value> {
    field.as_array_mut().expect("a firewall Pod has this list")
}

fn config(spec: &ClusterSpec, settings: &Map<String, Value>) -> String {
    let pods = spec.effective_pod_cidr();
    let mut config = json!({
        "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
        "kind": "KubeProxyConfiguration",
        "bindAddress": if pods.primary.address().is_ipv4() { "0.0.0.0" } else { "::" },
        "clientConnection": {"kubeconfig": format!("{DIRECTORY}/kubeconfig.conf")},
        "clusterCIDR": pods,
    });
    merge(&mut config, settings);
    yaml(config)
}

/// kube-proxy implements the `kubernetes` Service, so it cannot use it.
fn kubeconfig(spec: &ClusterSpec) -> String {
    yaml(json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "default", "cluster": {
            "server": format!("https://{}", spec.api_endpoint()),
            "certificate-authority": format!("{ACCOUNT}/ca.crt"),
        }}],
        "users": [{"name": "default", "user": {"tokenFile": format!("{ACCOUNT}/token")}}],
        "contexts": [{"name": "default", "context": {"cluster": "default", "user": "default"}}],
        "current-context": "default",
    }))
}
