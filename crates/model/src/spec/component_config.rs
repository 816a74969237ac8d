//! Checks the kubelet's and kube-proxy's configuration. It is part of validation, so a stored spec with a wrong type still opens.

use serde_json::{Map, Value, json};

use super::cluster::CLUSTER_DOMAIN;
use super::cluster::ClusterSpec;
use super::component_fields::{KUBE_PROXY, KUBELET, Table, Type};
use super::fields::{Reader, nearest};
use super::problem::Code;
use super::{pasted, units};

/// The part of a field's path below the value that is being checked, and the field's type.
type Field = (&'static str, Type);

pub(super) fn validate(spec: &ClusterSpec, r: &mut Reader) {
    if let Some(kubelet) = &spec.addons.kubelet {
        check_kubelet(spec, r, "spec.addons.kubelet.config", &kubelet.config);
    }
    for (name, pool) in spec.nodes.iter().flat_map(|nodes| &nodes.pools) {
        if let Some(kubelet) = &pool.kubelet {
            let path = format!("spec.nodes.pools.{name}.kubelet.config");
            check_kubelet(spec, r, &path, &kubelet.config);
        }
    }
    if let Some(proxy) = &spec.addons.kube_proxy {
        let config = Config {
            path: "spec.addons.kubeProxy.config",
            values: &proxy.config,
        };
        config.check(
            r,
            "kubeproxy.config.k8s.io/",
            "KubeProxyConfiguration",
            KUBE_PROXY,
        );
        if spec.effective_pod_cidr().primary.address().is_ipv6() {
            config.warn_of_default(r, "bindAddress", &json!("0.0.0.0"), &json!("::"));
        }
    }
}

fn check_kubelet(spec: &ClusterSpec, r: &mut Reader, path: &str, values: &Map<String, Value>) {
    let config = Config { path, values };
    config.check(r, "kubelet.config.k8s.io/", "KubeletConfiguration", KUBELET);
    config.warn_of_default(
        r,
        "clusterDNS",
        &json!(["10.96.0.10"]),
        &json!([spec.dns_address()]),
    );
    config.warn_of_default(
        r,
        "clusterDomain",
        &json!(CLUSTER_DOMAIN),
        &json!(spec.network.cluster_domain),
    );
}

struct Config<'a> {
    path: &'a str,
    values: &'a Map<String, Value>,
}

impl Config<'_> {
    fn check(&self, r: &mut Reader, group: &str, kind: &str, table: Table) {
        let text = |name: &str| {
            self.values
                .get(name)
                .and_then(Value::as_str)
                .filter(|text| !text.is_empty())
        };
        if text("kind").is_some_and(|found| found != kind)
            || text("apiVersion").is_some_and(|found| !found.starts_with(group))
        {
            r.problem(
                self.path,
                Code::ConfigType,
                format!("apiVersion and kind are not those of a {kind}"),
                "Check that this is the right component's configuration. Both fields can be left out.",
            );
            return;
        }
        let fields: Vec<Field> = table
            .iter()
            .flat_map(|&(expected, paths)| paths.split(' ').map(move |path| (path, expected)))
            .collect();
        check_section(r, self.path, self.values, &fields);
    }

    /// A configuration that kubeadm printed has the values of kubeadm's default networks.
    fn warn_of_default(&self, r: &mut Reader, name: &str, default: &Value, own: &Value) {
        if self.values.get(name) == Some(default) && default != own {
            r.warning(
                &format!("{}.{name}", self.path),
                Code::ConfigDefault,
                format!("kubeadm's default {default} replaces this cluster's {own}"),
                "Remove the field, unless that is intended.".to_owned(),
            );
        }
    }
}

fn split(path: &str) -> (&str, &str) {
    path.split_once('.').unwrap_or((path, ""))
}

fn below(fields: &[Field], name: &str) -> Vec<Field> {
    fields
        .iter()
        .filter_map(|&(path, expected)| {
            let (first, rest) = split(path);
            (first == name || first == "*").then_some((rest, expected))
        })
        .collect()
}

fn check_section(r: &mut Reader, path: &str, values: &Map<String, Value>, fields: &[Field]) {
    for (name, value) in values {
        let path = format!("{path}.{name}");
        let inner = below(fields, name);
        if inner.is_empty() || name.chars().any(|c| pasted::invisible(c).is_some()) {
            let message = "unknown field, passed on unchecked".to_owned();
            r.warning(
                &path,
                Code::ConfigUnknownField,
                message,
                suggestion(name, fields),
            );
        } else {
            check_value(r, &path, value, &inner);
        }
    }
}

fn suggestion(name: &str, fields: &[Field]) -> String {
    let paths = || {
        fields
            .iter()
            .map(|&(path, _)| path.trim_end_matches(['.', '[', ']', '*']))
    };
    if name.contains('.') && paths().any(|path| path == name) {
        return "Write each part of the name as a nested field.".to_owned();
    }
    let mut candidates: Vec<&str> = paths().filter(|path| split(path).1 == name).collect();
    if candidates.is_empty() {
        let names: Vec<&str> = paths().map(|path| split(path).0).collect();
        candidates.extend(nearest(name, &names));
    }
    if candidates.is_empty() {
        "Check its name and indentation, unless it is newer than khactl.".to_owned()
    } else {
        format!("Did you mean {}?", candidates.join(" or "))
    }
}

/// A message never repeats a string, which may be a credential in `staticPodURLHeader`.
fn check_value(r: &mut Reader, path: &str, value: &Value, fields: &[Field]) {
    let Some(&(rest, leaf)) = fields.first() else {
        return;
    };
    let found = match value {
        Value::Null => return,
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Object(_) => "a mapping",
    };
    let (expected, advice) = match (split(rest).0, value) {
        ("", _) if accepts(leaf, value) => return,
        ("", _) => describe(leaf),
        ("[]", Value::Array(items)) => {
            let inner = below(fields, "[]");
            for (index, item) in items.iter().enumerate() {
                check_value(r, &format!("{path}[{index}]"), item, &inner);
            }
            return;
        }
        ("[]", _) => (
            "a list",
            "Write [ITEM, ITEM], or one \"- ITEM\" on each line below.",
        ),
        (_, Value::Object(values)) => return check_section(r, path, values, fields),
        _ => ("a mapping", "Write NAME: VALUE lines below it, indented."),
    };
    if !r.is_broken(path) {
        r.problem(
            path,
            Code::ConfigType,
            format!("found {found}, expected {expected}"),
            advice,
        );
    }
}

fn accepts(expected: Type, value: &Value) -> bool {
    // Kubernetes converts YAML to JSON first, which turns 1e6 into an integer.
    let integer = |bits: i32| {
        let limit = 2_f64.powi(bits - 1);
        value
            .as_f64()
            .is_some_and(|number| number.fract() == 0.0 && (-limit..limit).contains(&number))
    };
    let duration = value.as_str().is_some_and(units::is_duration);
    match expected {
        Type::Boolean => value.is_boolean(),
        Type::Int32 => integer(32),
        Type::Int64 => value.is_i64() || integer(64),
        Type::Float => value.is_number(),
        Type::Duration => duration,
        Type::DurationOrNanoseconds => duration || integer(64),
        Type::Quantity => value.is_number() || value.as_str().and_then(units::quantity).is_some(),
        Type::Text => value.is_string(),
    }
}

/// The type's name, and how to write it.
fn describe(expected: Type) -> (&'static str, &'static str) {
    const INTEGER: &str = "Write a whole number, without quotes or a unit.";
    match expected {
        Type::Boolean => ("a boolean", "Write true or false, without quotes."),
        Type::Int32 => ("a 32-bit integer", INTEGER),
        Type::Int64 => ("a 64-bit integer", INTEGER),
        Type::Float => ("a number", "Write a number such as 0.9, without quotes."),
        Type::Duration | Type::DurationOrNanoseconds => (
            "a duration",
            "Write it with the units h, m, s or ms, for example 1m30s.",
        ),
        Type::Quantity => ("a quantity", "Write it like 512Mi or 1Gi."),
        Type::Text => ("a string", "Write one value, in quotes."),
    }
}
