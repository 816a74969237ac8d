//! The resources, tolerations and node selector of an add-on's Pods. What the API server would reject is refused here.

use std::collections::BTreeMap;

use serde::Serialize;

use super::fields::{Fields, Reader, Refusal, Scalar};
use super::problem::Code;
use super::tree::Value;
use super::{scalars, units};

const RESOURCES: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];

/// The compute resources of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(transform = super::schema::all_optional))]
pub struct Resources {
    /// The reserved quantities of `cpu`, `memory` and `ephemeral-storage`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub requests: BTreeMap<String, String>,
    /// The maximum quantities of `cpu`, `memory` and `ephemeral-storage`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub limits: BTreeMap<String, String>,
}

/// A toleration, as in a Pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(inline, transform = super::schema::all_optional))]
pub struct Toleration {
    /// The taint's key. Without it, every key matches.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// `Equal`, which is the default, or `Exists`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operator: Option<String>,
    /// The taint's value, for `Equal`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// `NoSchedule`, `PreferNoSchedule` or `NoExecute`. Without it, every effect matches.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub effect: Option<String>,
    /// How long a Pod stays on a node with a `NoExecute` taint.
    #[serde(rename = "tolerationSeconds", skip_serializing_if = "Option::is_none")]
    pub seconds: Option<u32>,
}

/// `None` if no quantity is set.
pub(super) fn resources(r: &mut Reader, addon: &Fields<'_>) -> Option<Resources> {
    let known = ["requests", "limits"];
    let section = r.section(addon, "resources", &known);
    let [requests, limits] = known.map(|name| quantities(r, &section, name));
    for (name, request) in &requests {
        if let Some(limit) = limits.get(name)
            && units::quantity(request) > units::quantity(limit)
        {
            r.problem(
                &section.path(&format!("requests.{name}")),
                Code::OutOfRange,
                format!("the request {request} is above the limit {limit}"),
                "Lower the request, or raise the limit.",
            );
        }
    }
    (!requests.is_empty() || !limits.is_empty()).then_some(Resources { requests, limits })
}

fn quantities(r: &mut Reader, parent: &Fields<'_>, name: &str) -> BTreeMap<String, String> {
    let section = r.section(parent, name, &RESOURCES);
    RESOURCES
        .into_iter()
        .filter_map(|resource| {
            let value = r.optional(&section, resource, |scalar| quantity(resource, scalar))?;
            Some((resource.to_owned(), value))
        })
        .collect()
}

fn quantity(resource: &str, scalar: Scalar<'_>) -> Result<String, Refusal> {
    let advice = "Write CPU like 100m or 2, and bytes like 170Mi or 1Gi.";
    match units::quantity(scalar.text) {
        None => Err(Refusal::malformed("is not a quantity", advice)),
        // The API server accepts 170m and 170, but no container starts with such a limit.
        Some(bytes) if resource != "cpu" && bytes > 0.0 && bytes < 1e6 => {
            Err(Refusal::out_of_range("is less than a megabyte", advice))
        }
        Some(_) => Ok(scalar.text.to_owned()),
    }
}

pub(super) fn tolerations(r: &mut Reader, addon: &Fields<'_>) -> Option<Vec<Toleration>> {
    let node = addon.node("tolerations")?;
    let items = match &node.value {
        Value::List(items) => items.as_slice(),
        _ => std::slice::from_ref(node),
    };
    let known = ["key", "operator", "value", "effect", "tolerationSeconds"];
    let read = items.iter().enumerate().map(|(index, item)| {
        let path = addon.path(&format!("tolerations[{index}]"));
        let fields = r.entries(Some(item), path.clone(), Some(&known));
        toleration(r, &path, &fields)
    });
    Some(read.collect())
}

fn toleration(r: &mut Reader, path: &str, fields: &Fields<'_>) -> Toleration {
    let seconds = scalars::number("a number of seconds", 0..=u32::MAX);
    let read = Toleration {
        key: unless_empty(r, fields, "key", label_key),
        operator: unless_empty(r, fields, "operator", operator),
        value: unless_empty(r, fields, "value", label_value),
        effect: unless_empty(r, fields, "effect", effect),
        seconds: r.optional(fields, "tolerationSeconds", seconds),
    };
    let exists = read.operator.as_deref() == Some("Exists");
    for (violated, message, advice) in [
        (
            read.key.is_none() && !exists,
            "the toleration has no key",
            "Add the taint's key, or write operator: Exists to match every key.",
        ),
        (
            read.value.is_some() && exists,
            "operator Exists takes no value",
            "Remove the value, or write operator: Equal.",
        ),
        (
            read.seconds.is_some() && read.effect.as_deref() != Some("NoExecute"),
            "tolerationSeconds applies only to the effect NoExecute",
            "Remove it, or write effect: NoExecute.",
        ),
    ] {
        if violated && !r.is_broken(path) {
            r.problem(path, Code::Malformed, message, advice);
        }
    }
    read
}

/// Kubernetes treats an empty string as an absent field.
fn unless_empty(
    r: &mut Reader,
    fields: &Fields<'_>,
    name: &str,
    parse: fn(Scalar<'_>) -> Result<String, Refusal>,
) -> Option<String> {
    r.optional(fields, name, |scalar| {
        (!scalar.text.is_empty()).then(|| parse(scalar)).transpose()
    })
    .flatten()
}

fn operator(scalar: Scalar<'_>) -> Result<String, Refusal> {
    let words = ["Equal", "Exists"].map(|word| (word, word));
    scalars::word(scalar, &words, "an operator").map(str::to_owned)
}

fn effect(scalar: Scalar<'_>) -> Result<String, Refusal> {
    let words = ["NoSchedule", "PreferNoSchedule", "NoExecute"].map(|word| (word, word));
    scalars::word(scalar, &words, "a taint effect").map(str::to_owned)
}

pub(super) fn node_selector(r: &mut Reader, addon: &Fields<'_>) -> BTreeMap<String, String> {
    r.map(addon, "nodeSelector", label_key, label_value)
}

fn is_label_name(text: &str) -> bool {
    scalars::is_dns_label(&text.to_ascii_lowercase().replace(['_', '.'], "-"))
}

pub(super) fn label_key(scalar: Scalar<'_>) -> Result<String, Refusal> {
    let valid = match scalar.text.split_once('/') {
        Some((prefix, name)) => scalars::is_dns_name(prefix) && is_label_name(name),
        None => is_label_name(scalar.text),
    };
    if valid {
        return Ok(scalar.text.to_owned());
    }
    Err(Refusal::malformed(
        "is not a label or taint key",
        "Write NAME or DOMAIN/NAME, for example node-role.kubernetes.io/control-plane.",
    ))
}

pub(super) fn label_value(scalar: Scalar<'_>) -> Result<String, Refusal> {
    let null = scalar.plain && scalar.text == "null";
    if scalar.text.is_empty() || (is_label_name(scalar.text) && !null) {
        return Ok(scalar.text.to_owned());
    }
    Err(Refusal::malformed(
        "is not a label or taint value",
        "Write \"\", or up to 63 letters, digits, dashes, dots and underscores, with a letter or a digit at both ends.",
    ))
}
