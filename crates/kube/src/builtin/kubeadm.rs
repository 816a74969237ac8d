//! What a stock `kubeadm join` reads, and the permissions with which kubelets get and renew their
//! client certificates.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use khactl_model::releases::Minor;
use khactl_model::spec::{ClusterSpec, KubernetesVersion};
use serde_json::{Value, json};

use super::objects::{RBAC, SYSTEM, binding, config_map, grant, group, merge, readers, rule, yaml};
use crate::token::GROUP;

/// The name of the set. The first worker token creates it.
pub const KUBEADM: &str = "khactl-kubeadm";
/// The name of the Role and the RoleBinding that let anonymous users read `cluster-info`.
pub const ANONYMOUS_RULE: &str = "kubeadm:bootstrap-signer-clusterinfo";
const PUBLIC: &str = "kube-public";
const CSR_ROLES: &str = "system:certificates.k8s.io:certificatesigningrequests";

/// The objects of [`KUBEADM`]. `ca_pem` is the certificate of the Kubernetes CA.
pub fn kubeadm_objects(spec: &ClusterSpec, ca_pem: &str) -> Vec<Value> {
    let Some(version) = spec.control_plane.kubernetes_version else {
        return Vec::new();
    };
    let kubelet_name = if version.minor >= 24 {
        "kubelet-config".to_owned()
    } else {
        format!("kubelet-config-{}.{}", version.major, version.minor)
    };
    let joining = [group(GROUP)];
    let nodes = [group("system:nodes")];
    let both = [group(GROUP), group("system:nodes")];
    let anonymous = [json!({"apiGroup": RBAC, "kind": "User", "name": "system:anonymous"})];
    let get_nodes = [rule("", &["nodes"], &["get"])];
    let info = json!({"kubeconfig": cluster_info(spec, ca_pem)});
    let mut objects = vec![
        config_map(PUBLIC, "cluster-info", &info),
        configuration(spec, version),
        config_map(SYSTEM, &kubelet_name, &json!({"kubelet": kubelet(spec)})),
    ];
    objects.extend(grant("", "kubeadm:get-nodes", &get_nodes, &joining));
    let [first, renewed] = ["nodeclient", "selfnodeclient"].map(|it| format!("{CSR_ROLES}:{it}"));
    for (name, role, to) in [
        ("kubelet-bootstrap", "system:node-bootstrapper", &joining),
        ("node-autoapprove-bootstrap", &first, &joining),
        ("node-autoapprove-certificate-rotation", &renewed, &nodes),
    ] {
        objects.push(binding("", &format!("kubeadm:{name}"), role, to));
    }
    objects.extend(readers(PUBLIC, ANONYMOUS_RULE, "cluster-info", &anonymous));
    for (name, read) in [
        ("nodes-kubeadm-config", "kubeadm-config"),
        (&kubelet_name, &kubelet_name),
    ] {
        objects.extend(readers(SYSTEM, &format!("kubeadm:{name}"), read, &both));
    }
    objects
}

pub(super) fn configuration(spec: &ClusterSpec, version: KubernetesVersion) -> Value {
    let data = json!({"ClusterConfiguration": cluster(spec, version)});
    config_map(SYSTEM, "kubeadm-config", &data)
}

fn cluster_info(spec: &ClusterSpec, ca_pem: &str) -> String {
    yaml(json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "", "cluster": {
            "server": format!("https://{}", spec.api_endpoint()),
            "certificate-authority-data": STANDARD.encode(ca_pem),
        }}],
    }))
}

fn cluster(spec: &ClusterSpec, version: KubernetesVersion) -> String {
    let api_version = Minor::nearest(version).kubeadm_api;
    yaml(json!({
        "apiVersion": format!("kubeadm.k8s.io/{api_version}"),
        "kind": "ClusterConfiguration",
        "clusterName": spec.name,
        "kubernetesVersion": version,
        "controlPlaneEndpoint": spec.api_endpoint(),
        "imageRepository": spec.addons.repository(),
        "networking": {
            "dnsDomain": spec.network.cluster_domain,
            "podSubnet": spec.effective_pod_cidr(),
            "serviceSubnet": spec.effective_service_cidr(),
        },
    }))
}

fn kubelet(spec: &ClusterSpec) -> String {
    let mut config = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {
            "anonymous": {"enabled": false},
            "webhook": {"enabled": true},
            "x509": {"clientCAFile": "/etc/kubernetes/pki/ca.crt"},
        },
        "authorization": {"mode": "Webhook"},
        "cgroupDriver": "systemd",
        "clusterDNS": [spec.dns_address()],
        "clusterDomain": spec.network.cluster_domain,
        "healthzBindAddress": "127.0.0.1",
        "healthzPort": 10248,
        "rotateCertificates": true,
        "serverTLSBootstrap": true,
        "staticPodPath": "/etc/kubernetes/manifests",
    });
    if let Some(kubelet) = &spec.addons.kubelet {
        merge(&mut config, &kubelet.config);
    }
    yaml(config)
}
