//! kube-router's firewall on every node. It uses iptables, because its nftables mode does not recreate a flushed table.
//!
//! The rules outlive the Pod, so that a restart opens nothing. khanode deletes them when the add-on is turned off.

use std::collections::BTreeMap;

use khactl_model::spec::ClusterSpec;
use serde_json::{Value, json};

use super::{
    NETWORK_POLICY as NAME, SYSTEM, binding, customize, hub_image, image_of, object, role,
    service_account,
};

/// The release that khactl deploys.
const RELEASE: &str = "kube-router:v2.12.1";
/// The release that khactl deployed up to 0.7.0. It lets an egress rule with a named port reach
/// any destination.
pub(crate) const FORMER_RELEASE: &str = "kube-router:v2.11.1";
const PUBLISHER: &str = "cloudnativelabs";

/// The image that the spec asks for.
pub fn image(spec: &ClusterSpec) -> String {
    let addon = spec.addons.network_policy.as_ref();
    let own = addon.and_then(|addon| addon.image.as_deref());
    hub_image(spec, own, PUBLISHER, RELEASE)
}

/// Pins the add-on to the former release if it runs that release, or if it is new and a node
/// bundle has only that one. The nodes may have no registry, so the pin ends only once the spec
/// names an image, or every node bundle has the present one. `bundles` has each bundle's images.
pub fn keep_release(spec: &mut ClusterSpec, stored: &[Value], bundles: &[Vec<&str>]) {
    let present = image(spec);
    let former = hub_image(spec, None, PUBLISHER, FORMER_RELEASE);
    let mut lacking = bundles.iter().filter(|it| !it.contains(&present.as_str()));
    let keeps = match image_of(stored) {
        Some(running) => running == former && lacking.next().is_some(),
        None => lacking.any(|images| images.contains(&former.as_str())),
    };
    if let Some(addon) = spec.addons.network_policy.as_mut().filter(|_| keeps) {
        addon.image.get_or_insert(former);
    }
}

/// Whether a node bundle has the image of another add-on, but none for this one. Its site may
/// have no registry.
pub fn is_left_out(spec: &ClusterSpec, bundled: &[&str]) -> bool {
    let mut spec = spec.clone();
    keep_release(&mut spec, &[], &[bundled.to_vec()]);
    let is_bundled = |image: &String| bundled.contains(&image.as_str());
    spec.addons.has_network_policy()
        && !is_bundled(&image(&spec))
        && super::images(&spec).iter().any(is_bundled)
}

pub(super) fn objects(spec: &ClusterSpec) -> Vec<Value> {
    let Some(addon) = spec
        .addons
        .network_policy
        .as_ref()
        .filter(|addon| addon.enabled)
    else {
        return Vec::new();
    };
    let mut pod = pod(&image(spec), &command(spec));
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
    // kube-router exits if the Node lacks an address of an enabled family, and a Node has only
    // those of the Pods' families.
    let has_family = |ipv4: bool| pods.ranges().any(|range| range.address().is_ipv4() == ipv4);
    let services: Vec<_> = services
        .ranges()
        .filter(|range| has_family(range.address().is_ipv4()))
        .map(|range| range.to_string())
        .collect();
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
        format!("--service-cluster-ip-range={}", services.join(",")),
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
        let flag = "apiServer: {extraArgs: {service-cluster-ip-range: '10.96.0.0/12,fd96::/108'}}";
        let of_services = command(&spec("v1.34.3", flag, "")).join(" ");
        assert!(of_services.ends_with("=10.96.0.0/12 --enable-ipv4=true --enable-ipv6=false"));
    }

    #[test]
    fn only_a_bundle_with_other_add_ons_is_expected_to_have_the_image() {
        let with = |enabled: bool| {
            let addons = format!("coredns: {{image: dns}}, networkPolicy: {{enabled: {enabled}}}");
            spec(
                "v1.34.3",
                "",
                &format!("nodes: {{bundle: /n}}\n  addons: {{{addons}}}"),
            )
        };
        assert!(is_left_out(&with(true), &["dns"]));
        assert!(!is_left_out(&with(false), &["dns"]));
        assert!(!is_left_out(&with(true), &["application"]));
        for release in [RELEASE, FORMER_RELEASE] {
            let image = format!("docker.io/{PUBLISHER}/{release}");
            assert!(!is_left_out(&with(true), &["dns", &image]));
        }
    }

    #[test]
    fn the_former_release_stays_until_the_nodes_have_the_present_one_or_the_spec_names_it() {
        let old = "docker.io/cloudnativelabs/kube-router:v2.11.1";
        let new = "docker.io/cloudnativelabs/kube-router:v2.12.1";
        let with = |image: &str| {
            let addon = match image {
                "" => String::new(),
                named => format!("image: '{named}'"),
            };
            let rest = format!("nodes: {{bundle: /n}}\n  addons: {{networkPolicy: {{{addon}}}}}");
            ClusterSpec::clone(&spec("v1.34.3", "", &rest))
        };
        for (running, named, bundles, expected) in [
            (None, "", vec![vec![]], new),
            (None, "", vec![vec![old]], old),
            (None, "", vec![vec![old, new]], new),
            (Some(old), "", vec![vec![]], old),
            (Some(old), "", vec![vec![new], vec![old]], old),
            (Some(old), "", vec![vec![new], vec![old, new]], new),
            (Some(old), new, vec![vec![old]], new),
            (Some(new), "", vec![vec![old]], new),
            (Some("own:1"), "", vec![vec![]], new),
        ] {
            let stored = running.map(|it| objects(&with(it))).unwrap_or_default();
            let mut spec = with(named);
            keep_release(&mut spec, &stored, &bundles);
            let wanted = objects(&with(expected));
            assert_eq!(objects(&spec), wanted, "{running:?} {named} {bundles:?}");
        }
    }
}
