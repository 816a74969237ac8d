//! The resources, tolerations and node selector of an add-on's Pods. What the API server would reject is refused here.

use std::collections::BTreeMap;

use super::fields::{Fields, Reader, Refusal, Scalar};
use super::form::{number, text};
use super::problem::Code;
use super::rule::{Rule, custom};
use super::section::{Shape, section};
use super::{scalars, units};

const RESOURCES: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];

section! {
    /// The compute resources of a container.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Resources {
        /// The reserved quantities of `cpu`, `memory` and `ephemeral-storage`.
        pub requests: BTreeMap<String, String> = custom(Shape::Text.map(), quantities).omitted(),
        /// The maximum quantities of `cpu`, `memory` and `ephemeral-storage`.
        pub limits: BTreeMap<String, String> = custom(Shape::Text.map(), quantities).omitted(),
    }
    then check_resources
}

section! {
    /// A toleration, as in a Pod.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Toleration {
        /// The taint's key. Without it, every key matches.
        pub key: Option<String> = unless_empty(label_key),
        /// `Equal`, which is the default, or `Exists`.
        pub operator: Option<String> = unless_empty(operator),
        /// The taint's value, for `Equal`.
        pub value: Option<String> = unless_empty(label_value),
        /// `NoSchedule`, `PreferNoSchedule` or `NoExecute`. Without it, every effect matches.
        pub effect: Option<String> = unless_empty(effect),
        /// How long a Pod stays on a node with a `NoExecute` taint.
        pub seconds: Option<u32> =
            number("a number of seconds", 0..=u32::MAX).optional().named("tolerationSeconds"),
    }
    then check_toleration
}

fn check_resources(r: &mut Reader, section: &Fields<'_>, read: &mut Resources) {
    for (name, request) in &read.requests {
        if let Some(limit) = read.limits.get(name)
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

pub(super) fn tolerations() -> Rule<Option<Vec<Toleration>>> {
    custom(Shape::of::<Toleration>().list(), Reader::read_items).omitted()
}

fn check_toleration(r: &mut Reader, fields: &Fields<'_>, read: &mut Toleration) {
    let path = &fields.path;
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
}

/// Kubernetes treats an empty string as an absent field.
fn unless_empty(parse: fn(Scalar<'_>) -> Result<String, Refusal>) -> Rule<Option<String>> {
    Rule::new(Shape::Text, None, move |r, fields, name| {
        r.optional(fields, name, |scalar| {
            (!scalar.text.is_empty()).then(|| parse(scalar)).transpose()
        })
    })
    .omitted()
}

fn operator(scalar: Scalar<'_>) -> Result<String, Refusal> {
    let words = ["Equal", "Exists"].map(|word| (word, word));
    scalars::word(scalar, &words, "an operator").map(str::to_owned)
}

fn effect(scalar: Scalar<'_>) -> Result<String, Refusal> {
    let words = ["NoSchedule", "PreferNoSchedule", "NoExecute"].map(|word| (word, word));
    scalars::word(scalar, &words, "a taint effect").map(str::to_owned)
}

pub(super) fn node_selector() -> Rule<BTreeMap<String, String>> {
    text(label_value).map_by(label_key).omitted()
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
