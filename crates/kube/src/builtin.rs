//! The sets that khactl renders from the spec. Names and selectors are kubeadm's, so that other tools find the objects, and so
//! that those of a kubeadm cluster can be taken over without touching an immutable field.

mod coredns;
pub mod imported;
mod kube_proxy;
mod kubeadm;
mod local_storage;
mod metrics_server;
pub mod network_policy;
pub mod pod_range;
pub mod stored;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use khactl_model::manifests::{Manifests, ObjectRef, RESERVED_PREFIX};
use khactl_model::spec::{ClusterSpec, IMAGE_REPOSITORY, KubernetesVersion, Resources, Toleration};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use crate::manifest::{Object, Package, PackageError};

pub use kubeadm::ANONYMOUS_RULE;
pub use metrics_server::registration;

/// What `kubeadm join` needs. The first worker token creates this set.
pub const KUBEADM: &str = "khactl-kubeadm";
/// `spec.addons.coredns`
pub const COREDNS: &str = "khactl-coredns";
/// `spec.addons.kubeProxy`
pub const KUBE_PROXY: &str = "khactl-kube-proxy";
/// `spec.addons.metricsServer`, without its APIService.
pub const METRICS_SERVER: &str = "khactl-metrics-server";
/// The APIService of [`METRICS_SERVER`].
pub const METRICS_API: &str = "khactl-metrics-api";
/// `spec.addons.localStorage`. Its objects have this name too, apart from the class.
pub const LOCAL_STORAGE: &str = "khactl-local-storage";
/// `spec.addons.networkPolicy`. Its objects have this name too.
pub const NETWORK_POLICY: &str = "khactl-network-policy";

const SYSTEM: &str = "kube-system";
pub(crate) const RBAC: &str = "rbac.authorization.k8s.io";
/// On a Pod template, so that a changed configuration restarts the Pods.
const CONFIG_HASH: &str = "khactl.io/config-hash";

/// What the sets are rendered from.
#[derive(Debug, Clone, Copy)]
pub struct Inputs<'a> {
    /// The active spec.
    pub spec: &'a ClusterSpec,
    /// The certificate of the Kubernetes CA.
    pub ca_pem: &'a str,
    /// The Nodes that Pods can be spread over: see [`crate::node::Node::counts_for_spread`].
    pub nodes: usize,
}

/// A rendered set.
#[derive(Debug)]
pub struct Rendered {
    /// Empty if the add-on is off.
    pub package: Package,
    /// The objects that are left out because a user's set declares them, each with that set.
    pub left_out: Vec<(ObjectRef, String)>,
}

/// Renders one of the built-in sets.
pub fn render(
    name: &str,
    inputs: &Inputs<'_>,
    stored: &Manifests,
) -> Result<Rendered, PackageError> {
    let (mut objects, mut left_out) = (Vec::new(), Vec::new());
    for body in objects_of(name, inputs) {
        let object = Object::new(body).map_err(PackageError::Invalid)?;
        let claim = stored.desired().find(|(set, other)| {
            !set.starts_with(RESERVED_PREFIX) && other.identity() == object.reference.identity()
        });
        match claim {
            Some((set, _)) => left_out.push((object.reference, set.to_owned())),
            None => objects.push(object),
        }
    }
    let package = Package::new(objects)?;
    Ok(Rendered { package, left_out })
}

/// The images of the enabled add-ons.
pub fn images(spec: &ClusterSpec) -> Vec<String> {
    let storage = spec
        .addons
        .local_storage
        .as_ref()
        .filter(|addon| addon.enabled);
    [
        COREDNS,
        KUBE_PROXY,
        METRICS_SERVER,
        NETWORK_POLICY,
        LOCAL_STORAGE,
    ]
    .into_iter()
    .filter_map(|name| image_of(&addon_objects(name, spec)))
    .chain(storage.map(|addon| local_storage::helper_image(spec, addon)))
    .collect()
}

/// An image from Docker Hub, unless the spec names its own or a mirror.
fn hub_image(spec: &ClusterSpec, own: Option<&str>, publisher: &str, image: &str) -> String {
    match (own, spec.addons.repository()) {
        (Some(own), _) => own.to_owned(),
        (None, IMAGE_REPOSITORY) => format!("docker.io/{publisher}/{image}"),
        (None, mirror) => format!("{mirror}/{image}"),
    }
}

/// The objects of an add-on in a cluster without Nodes.
fn addon_objects(name: &str, spec: &ClusterSpec) -> Vec<Value> {
    let inputs = Inputs {
        spec,
        ca_pem: "",
        nodes: 0,
    };
    objects_of(name, &inputs)
}

fn image_of(objects: &[Value]) -> Option<String> {
    objects.iter().find_map(|object| {
        let image = object.pointer("/spec/template/spec/containers/0/image")?;
        image.as_str().map(str::to_owned)
    })
}

fn objects_of(name: &str, inputs: &Inputs<'_>) -> Vec<Value> {
    let addons = &inputs.spec.addons;
    let Some(version) = inputs.spec.control_plane.kubernetes_version else {
        return Vec::new();
    };
    if let Some(addon) = addons.metrics_server.as_ref().filter(|addon| addon.enabled) {
        match name {
            METRICS_SERVER => return metrics_server::objects(inputs, addon, version),
            METRICS_API => return vec![metrics_server::api_service()],
            _ => {}
        }
    }
    match (name, &addons.coredns, &addons.kube_proxy) {
        (KUBEADM, ..) => kubeadm::objects(inputs, version),
        (LOCAL_STORAGE, ..) => local_storage::objects(inputs.spec),
        (NETWORK_POLICY, ..) => network_policy::objects(inputs.spec),
        (COREDNS, Some(addon), _) if addon.enabled => coredns::objects(inputs, addon, version),
        (KUBE_PROXY, _, Some(addon)) if addon.enabled => {
            kube_proxy::objects(inputs.spec, addon, version)
        }
        _ => Vec::new(),
    }
}

/// Applies an add-on's settings to the spec of its Pods.
fn customize(
    pod: &mut Value,
    resources: Option<&Resources>,
    tolerations: Option<&[Toleration]>,
    node_selector: &BTreeMap<String, String>,
) {
    if let Some(resources) = resources {
        pod["containers"][0]["resources"] = json!(resources);
    }
    if let Some(tolerations) = tolerations {
        pod["tolerations"] = json!(tolerations);
    }
    for (label, value) in node_selector {
        pod["nodeSelector"][label] = value.as_str().into();
    }
}

fn object(api_version: &str, kind: &str, namespace: &str, name: &str, mut fields: Value) -> Value {
    fields["apiVersion"] = api_version.into();
    fields["kind"] = kind.into();
    fields["metadata"]["name"] = name.into();
    if !namespace.is_empty() {
        fields["metadata"]["namespace"] = namespace.into();
    }
    fields
}

fn config_map(namespace: &str, name: &str, data: &Value) -> Value {
    object("v1", "ConfigMap", namespace, name, json!({"data": data}))
}

/// A Role, or a ClusterRole if the namespace is empty.
fn role(namespace: &str, name: &str, rules: &Value) -> Value {
    let kind = if namespace.is_empty() {
        "ClusterRole"
    } else {
        "Role"
    };
    object(
        &format!("{RBAC}/v1"),
        kind,
        namespace,
        name,
        json!({"rules": rules}),
    )
}

/// Binds a role of the same scope.
fn binding(namespace: &str, name: &str, role: &str, subjects: &[Value]) -> Value {
    let kind = if namespace.is_empty() {
        "ClusterRole"
    } else {
        "Role"
    };
    let fields =
        json!({"roleRef": {"apiGroup": RBAC, "kind": kind, "name": role}, "subjects": subjects});
    object(
        &format!("{RBAC}/v1"),
        &format!("{kind}Binding"),
        namespace,
        name,
        fields,
    )
}

/// Lets the subjects read one ConfigMap.
fn readers(namespace: &str, name: &str, config_map: &str, subjects: &[Value]) -> [Value; 2] {
    let rules = json!([{"apiGroups": [""], "resources": ["configmaps"], "resourceNames": [config_map], "verbs": ["get"]}]);
    [
        role(namespace, name, &rules),
        binding(namespace, name, name, subjects),
    ]
}

fn group(name: &str) -> Value {
    json!({"apiGroup": RBAC, "kind": "Group", "name": name})
}

fn service_account(name: &str) -> Value {
    json!({"kind": "ServiceAccount", "name": name, "namespace": SYSTEM})
}

/// A JSON merge patch (RFC 7386), except that an empty string or list keeps a default: kubeadm prints unset fields that way.
fn merge(defaults: &mut Value, changes: &Map<String, Value>) {
    if !defaults.is_object() {
        *defaults = json!({});
    }
    for (key, change) in changes {
        let empty = change.as_str() == Some("") || change.as_array().is_some_and(Vec::is_empty);
        // An empty staticPodPath is the usual way to turn static Pods off.
        if empty && defaults.get(key).is_some() && key != "staticPodPath" {
            continue;
        }
        match (change, defaults.as_object_mut()) {
            (Value::Null, Some(fields)) => drop(fields.remove(key)),
            (Value::Object(below), _) => merge(&mut defaults[key], below),
            _ => defaults[key] = change.clone(),
        }
    }
}

fn yaml(mut value: Value) -> String {
    value.sort_all_objects();
    // JSON is YAML too.
    serde_saphyr::to_string(&value).unwrap_or_else(|_| value.to_string())
}

/// Short enough for a label.
fn hash(value: &Value) -> String {
    let mut value = value.clone();
    value.sort_all_objects();
    let digest = Sha256::digest(value.to_string());
    format!("{digest:x}")[..16].to_owned()
}

fn since(version: KubernetesVersion, minor: u16) -> bool {
    version.minor >= minor
}
