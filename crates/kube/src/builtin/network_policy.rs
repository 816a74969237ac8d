//! kube-router's firewall on every node. It uses iptables, because its nftables mode does not recreate a flushed table.
//!
//! The rules outlive the Pod, so that a restart opens nothing. khanode deletes them when the add-on is turned off.

use std::collections::BTreeMap;

use khactl_model::spec::ClusterSpec;
use serde_json::{Value, json};

use super::{
    NETWORK_POLICY as NAME, SYSTEM, binding, customize, hub_image, object, role, service_account,
};

pub(super) fn objects(spec: &ClusterSpec) -> Vec<Value> {
    let Some(addon) = spec
        .addons
        .network_policy
        .as_ref()
        .filter(|addon| addon.enabled)
    else {
        return Vec::new();
    };
    let image = hub_image(
        spec,
        addon.image.as_deref(),
        "cloudnativelabs",
        "kube-router:v2.11.1",
    );
    let mut pod = pod(&image, &command(spec));
    customize(&mut pod, addon.resources.as_ref(), None, &BTreeMap::new());
    let labels = json!({"k8s-app": NAME});
    let daemon_set = json!({
        "metadata": {"labels": labels},
        "spec": {
            "selector": {"matchLabels": labels},
            "updateStrategy": {"type": "RollingUpdate"},
            "minReadySeconds": 10,
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
    });
    // It waits for its caches of Services and EndpointSlices, although the firewall does not use them.
    let read = ["get", "list", "watch"];
    let rules = json!([
        {"apiGroups": [""], "resources": ["namespaces", "nodes", "pods", "services"], "verbs": read},
        {"apiGroups": ["discovery.k8s.io"], "resources": ["endpointslices"], "verbs": read},
        {"apiGroups": ["networking.k8s.io"], "resources": ["networkpolicies"], "verbs": read},
    ]);
    vec![
        object("v1", "ServiceAccount", SYSTEM, NAME, json!({})),
        role("", NAME, &rules),
        binding("", NAME, NAME, &[service_account(NAME)]),
        object("apps/v1", "DaemonSet", SYSTEM, NAME, daemon_set),
    ]
}

fn command(spec: &ClusterSpec) -> Vec<String> {
    let (pods, services) = (spec.effective_pod_cidr(), spec.effective_service_cidr());
    let has_family = |ipv4: bool| {
        pods.ranges()
            .chain(services.ranges())
            .any(|range| range.address().is_ipv4() == ipv4)
    };
    let fixed = [
        "/usr/local/bin/kube-router",
        "--run-firewall=true",
        "--run-router=false",
        "--run-service-proxy=false",
        "--enable-cni=false",
        "--hostname-override=$(NODE_NAME)",
        // This is how long the rules can be missing after a firewall reload.
        "--iptables-sync-period=30s",
        // Its health check passes while rules cannot be written, and fails when a pass is merely slow.
        "--health-port=0",
    ];
    let mut command = Vec::from(fixed.map(str::to_owned));
    command.extend([
        // After a boot, the `kubernetes` Service would make it wait for kube-proxy.
        format!("--master=https://{}", spec.api_endpoint()),
        format!("--service-cluster-ip-range={services}"),
        format!("--enable-ipv4={}", has_family(true)),
        format!("--enable-ipv6={}", has_family(false)),
    ]);
    command
}

fn pod(image: &str, command: &[String]) -> Value {
    json!({
        "priorityClassName": "system-node-critical",
        "serviceAccountName": NAME,
        "hostNetwork": true,
        "nodeSelector": {"kubernetes.io/os": "linux"},
        "tolerations": [{"operator": "Exists"}],
        "containers": [{
            "name": "kube-router",
            "image": image,
            "imagePullPolicy": "IfNotPresent",
            "command": command,
            "env": [{"name": "NODE_NAME", "valueFrom": {"fieldRef": {"apiVersion": "v1", "fieldPath": "spec.nodeName"}}}],
            "securityContext": {"privileged": true},
            "volumeMounts": [
                {"name": "xtables-lock", "mountPath": "/run/xtables.lock"},
                {"name": "lib-modules", "mountPath": "/lib/modules", "readOnly": true},
            ],
        }],
        "volumes": [
            {"name": "xtables-lock", "hostPath": {"path": "/run/xtables.lock", "type": "FileOrCreate"}},
            {"name": "lib-modules", "hostPath": {"path": "/lib/modules"}},
        ],
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::spec;

    #[test]
    fn every_family_of_the_cluster_is_filtered() {
        let line = |rest: &str| command(&spec("v1.34.3", "", rest)).join(" ");
        assert!(line("").ends_with("--enable-ipv4=true --enable-ipv6=false"));
        let dual =
            "network: {podCidr: '10.244.0.0/16,fd44::/56', serviceCidr: '10.96.0.0/12,fd96::/108'}";
        assert!(
            line(dual).ends_with("=10.96.0.0/12,fd96::/108 --enable-ipv4=true --enable-ipv6=true")
        );
    }
}
