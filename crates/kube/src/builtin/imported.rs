//! The objects that kubeadm created before an import. They stay the operator's, except for the values that joining nodes depend on.

#[cfg(test)]
mod tests;

use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use khactl_errors::codes;
use khactl_model::manifests::Manifests;
use khactl_model::spec::{ClusterSpec, KubernetesVersion};
use khactl_model::status::Problem;
use serde_json::Value;

use super::objects::SYSTEM;
use super::{KUBEADM, coredns, kube_proxy};
use crate::manifest::{single_document, to_yaml};
use crate::reconcile::SET;
use crate::{Api, ApiError};

/// The namespace and name of each ConfigMap, and the key of its document.
const CONFIG_MAPS: [(&str, &str, &str); 2] = [
    ("kube-public", "cluster-info", "kubeconfig"),
    (SYSTEM, "kubeadm-config", "ClusterConfiguration"),
];
const CA: &str = "/clusters/0/cluster/certificate-authority-data";
const SERVER: &str = "/clusters/0/cluster/server";
const ENDPOINT: &str = "/controlPlaneEndpoint";
const VERSION: &str = "/kubernetesVersion";

/// Updates the CA, the endpoint and the version in `cluster-info` and `kubeadm-config`, unless a set manages them. Returns a problem
/// for each one that stays outdated; an error is temporary.
pub async fn update(
    api: &Api,
    spec: &ClusterSpec,
    ca_pem: &str,
    stored: &Manifests,
) -> Result<Vec<Problem>, ApiError> {
    let mut problems = Vec::new();
    if stored.sets.get(KUBEADM).is_some_and(|set| set.paused) {
        return Ok(problems);
    }
    for (namespace, name, key) in CONFIG_MAPS {
        let path = format!("/api/v1/namespaces/{namespace}/configmaps/{name}");
        let found = api.find::<Value>(&path).await?;
        let Some(mut object) = found.filter(|found| !stored.sets.contains_key(set_of(found)))
        else {
            continue;
        };
        let text = object["data"][key].as_str().unwrap_or_default().to_owned();
        let cause = match updated(&text, spec, ca_pem) {
            None => format!("its key {key} does not hold one YAML document"),
            Some(new) if new == text => continue,
            Some(new) => {
                object["data"][key] = new.into();
                // The resourceVersion protects concurrent edits, such as the tokens' signatures.
                match api.write(Method::PUT, &path, &object).await {
                    Ok(()) => continue,
                    Err(ApiError::Rejected {
                        code: code @ (400 | 403 | 422 | 500),
                        ..
                    }) => format!("the API server rejects the update with status {code}"),
                    Err(error) => return Err(error),
                }
            }
        };
        let text = format!(
            "ConfigMap {namespace}/{name} is not kept current, so `kubeadm join` may fail: {cause}"
        );
        problems.push(
            Problem::new(codes::JOIN_OBJECT_OUTDATED, text)
                .about(name)
                .fact("NAMESPACE", namespace),
        );
    }
    Ok(problems)
}

/// A warning for each installed add-on that an upgrade to `to` leaves at its version.
pub async fn unmoved_addons(
    api: &Api,
    stored: &Manifests,
    to: KubernetesVersion,
) -> Result<Vec<String>, ApiError> {
    let mut warnings = Vec::new();
    // These are the add-ons that kubeadm installs.
    for (resource, name, addon) in [
        ("daemonsets", "kube-proxy", &kube_proxy::ADDON),
        ("deployments", "coredns", &coredns::ADDON),
    ] {
        let (set, field) = (addon.set, addon.field);
        let path = format!("/apis/apps/v1/namespaces/{SYSTEM}/{resource}/{name}");
        let Some(object) = api.find::<Value>(&path).await? else {
            continue;
        };
        let owner = set_of(&object);
        let remedy = match stored.sets.get(owner) {
            None => format!(
                "upgrade it yourself, or set spec.addons.{field} and spec.addons.takeOver, which overwrites its configuration"
            ),
            Some(_) if owner != set => format!("upgrade it in the manifest set {owner}"),
            Some(found) if found.paused => format!("run `khactl manifests resume {set}`"),
            Some(_) => continue,
        };
        let skew = image_version(&object)
            .filter(|version| name == "kube-proxy" && is_too_old(*version, to))
            .map(|version| format!(", and Kubernetes {to} does not support its version {version}"))
            .unwrap_or_default();
        warnings.push(format!(
            "khactl will not upgrade the add-on {name}{skew}; {remedy}"
        ));
    }
    Ok(warnings)
}

/// Kubernetes' version skew policy for kube-proxy.
fn is_too_old(proxy: KubernetesVersion, server: KubernetesVersion) -> bool {
    let allowed = if proxy.minor < 25 { 2 } else { 3 };
    server.minor.saturating_sub(proxy.minor) > allowed
}

fn image_version(workload: &Value) -> Option<KubernetesVersion> {
    let image = workload["spec"]["template"]["spec"]["containers"][0]["image"].as_str()?;
    KubernetesVersion::parse(image.split('@').next()?.rsplit(':').next()?)
}

/// Empty if no set has applied the object.
fn set_of(object: &Value) -> &str {
    object["metadata"]["annotations"][SET]
        .as_str()
        .unwrap_or_default()
}

/// Either document with current values in the fields that it has; `None` if it is unreadable.
fn updated(text: &str, spec: &ClusterSpec, ca_pem: &str) -> Option<String> {
    let mut tree = single_document(text)?;
    let mut text = text.to_owned();
    for pointer in [CA, SERVER, ENDPOINT, VERSION] {
        let Some(Value::String(value)) = tree.pointer_mut(pointer) else {
            continue;
        };
        let new = match pointer {
            CA => STANDARD.encode(ca_pem),
            VERSION => spec.control_plane.kubernetes_version?.to_string(),
            _ if is_name_of_vip(value, spec) => continue,
            SERVER => format!("https://{}", spec.api_endpoint()),
            _ => spec.api_endpoint(),
        };
        let old = std::mem::replace(value, new.clone());
        if old != new {
            text = replace_value(&text, &old, &new, &tree).unwrap_or_else(|| to_yaml(&tree));
        }
    }
    Some(text)
}

/// Replaces the occurrence of `old` that makes the text read as `wanted`. That keeps comments, order and quoting.
fn replace_value(text: &str, old: &str, new: &str, wanted: &Value) -> Option<String> {
    let quoted = Value::from(new).to_string();
    text.match_indices(old)
        .take_while(|_| !old.is_empty())
        .flat_map(|(at, _)| {
            [new, quoted.as_str()].map(|form| [&text[..at], form, &text[at + old.len()..]].concat())
        })
        .find(|candidate| single_document(candidate).as_ref() == Some(wanted))
}

/// Without `spec.endpoint`, a DNS name that the cluster still serves must not be replaced by the VIP's address.
fn is_name_of_vip(endpoint: &str, spec: &ClusterSpec) -> bool {
    let (authority, default_port) = endpoint
        .strip_prefix("https://")
        .map_or((endpoint, "6443"), |rest| (rest, "443"));
    let (host, port) = authority
        .rsplit_once(':')
        .unwrap_or((authority, default_port));
    let names = &spec.control_plane.api_server.extra_sans;
    spec.endpoint.is_none()
        && host.parse::<IpAddr>().is_err()
        && port.parse::<u16>() == Ok(spec.balancer.port)
        && names.iter().any(|name| name.eq_ignore_ascii_case(host))
}
