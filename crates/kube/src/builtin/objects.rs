//! Builds the objects and documents that the built-in sets have in common.

use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

pub(super) const SYSTEM: &str = "kube-system";
pub(crate) const RBAC: &str = "rbac.authorization.k8s.io";
const RBAC_V1: &str = "rbac.authorization.k8s.io/v1";
/// The verbs of an informer.
pub(super) const READ: &[&str] = &["get", "list", "watch"];

pub(super) fn object(
    api_version: &str,
    kind: &str,
    namespace: &str,
    name: &str,
    mut fields: Value,
) -> Value {
    fields["apiVersion"] = api_version.into();
    fields["kind"] = kind.into();
    fields["metadata"]["name"] = name.into();
    if !namespace.is_empty() {
        fields["metadata"]["namespace"] = namespace.into();
    }
    fields
}

pub(super) fn config_map(namespace: &str, name: &str, data: &Value) -> Value {
    object("v1", "ConfigMap", namespace, name, json!({"data": data}))
}

fn role_kind(namespace: &str) -> &'static str {
    match namespace {
        "" => "ClusterRole",
        _ => "Role",
    }
}

/// A Role, or a ClusterRole if the namespace is empty.
pub(super) fn role(namespace: &str, name: &str, rules: &[Value]) -> Value {
    let fields = json!({"rules": rules});
    object(RBAC_V1, role_kind(namespace), namespace, name, fields)
}

pub(super) fn rule(group: &str, resources: &[&str], verbs: &[&str]) -> Value {
    json!({"apiGroups": [group], "resources": resources, "verbs": verbs})
}

/// The rule for reading one ConfigMap.
pub(super) fn config_map_rule(name: &str) -> Value {
    let mut rule = rule("", &["configmaps"], &["get"]);
    rule["resourceNames"] = json!([name]);
    rule
}

/// Binds a role of the same scope.
pub(super) fn binding(namespace: &str, name: &str, role: &str, subjects: &[Value]) -> Value {
    let kind = role_kind(namespace);
    let role = json!({"apiGroup": RBAC, "kind": kind, "name": role});
    let fields = json!({"roleRef": role, "subjects": subjects});
    object(RBAC_V1, &format!("{kind}Binding"), namespace, name, fields)
}

/// A role and its binding, which have the same name.
pub(super) fn grant(namespace: &str, name: &str, rules: &[Value], to: &[Value]) -> [Value; 2] {
    [
        role(namespace, name, rules),
        binding(namespace, name, name, to),
    ]
}

/// Lets the subjects read one ConfigMap.
pub(super) fn readers(namespace: &str, name: &str, config_map: &str, to: &[Value]) -> [Value; 2] {
    grant(namespace, name, &[config_map_rule(config_map)], to)
}

pub(super) fn service_account(name: &str) -> Value {
    object("v1", "ServiceAccount", SYSTEM, name, json!({}))
}

pub(super) fn group(name: &str) -> Value {
    json!({"apiGroup": RBAC, "kind": "Group", "name": name})
}

/// A ServiceAccount as the subject of a binding.
pub(super) fn account(name: &str) -> Value {
    json!({"kind": "ServiceAccount", "name": name, "namespace": SYSTEM})
}

/// A JSON merge patch (RFC 7386), except that an empty string or list keeps a default:
/// kubeadm prints unset fields that way.
pub(super) fn merge(defaults: &mut Value, changes: &Map<String, Value>) {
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

pub(super) fn yaml(mut value: Value) -> String {
    value.sort_all_objects();
    // JSON is YAML too.
    serde_saphyr::to_string(&value).unwrap_or_else(|_| value.to_string())
}

/// Short enough for a label.
pub(super) fn hash(value: &Value) -> String {
    let mut value = value.clone();
    value.sort_all_objects();
    let digest = Sha256::digest(value.to_string());
    format!("{digest:x}")[..16].to_owned()
}
