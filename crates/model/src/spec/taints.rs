//! Taints in kubectl's notation, or as the mappings of a Node. Both are stored in kubectl's notation, which every version reads.

use super::fields::{Fields, Reader, Refusal, Scalar};
use super::pod_settings::{label_key, label_value};
use super::rule::{Rule, custom};
use super::scalars;
use super::section::Shape;
use super::tree::{Node, Value};

const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

pub(super) fn rule() -> Rule<Vec<String>> {
    let taint = Shape::Schema(
        r#"{"type": ["string", "object"], "required": ["key", "effect"],
            "examples": ["dedicated=batch:NoSchedule"]}"#,
    );
    custom(taint.list(), read).omitted()
}

fn read(r: &mut Reader, section: &Fields<'_>, name: &str) -> Vec<String> {
    let Some(node) = section.node(name) else {
        return Vec::new();
    };
    let path = section.path(name);
    let Value::List(items) = &node.value else {
        return item(r, node, path).into_iter().collect();
    };
    let items = items.iter().enumerate();
    items
        .filter_map(|(index, node)| item(r, node, format!("{path}[{index}]")))
        .collect()
}

fn item(r: &mut Reader, node: &Node, path: String) -> Option<String> {
    r.positions.record(&path, node.position);
    if !matches!(node.value, Value::Map(_)) {
        return r.scalar(node, &path, taint);
    }
    let fields = r.entries(Some(node), path, Some(&["key", "value", "effect"]));
    let advice = "Write a taint like {key: dedicated, value: batch, effect: NoSchedule}.";
    let key = r.required(&fields, "key", advice, label_key);
    let value = r.value(&fields, "value", String::new(), label_value);
    let effect = r.required(&fields, "effect", advice, |scalar| {
        scalars::word(scalar, &EFFECTS.map(|name| (name, name)), "a taint effect")
    });
    let separator = if value.is_empty() { "" } else { "=" };
    Some(format!("{}{separator}{value}:{}", key?, effect?))
}

/// The key, value and effect of a taint in kubectl's notation.
pub fn split_taint(text: &str) -> Option<(&str, &str, &str)> {
    let (pair, effect) = text.split_once(':')?;
    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
    EFFECTS.contains(&effect).then_some((key, value, effect))
}

fn taint(scalar: Scalar<'_>) -> Result<String, Refusal> {
    let advice = "Write KEY:EFFECT or KEY=VALUE:EFFECT, with the effect NoSchedule, PreferNoSchedule or NoExecute.";
    let (key, value, _) =
        split_taint(scalar.text).ok_or_else(|| Refusal::malformed("is not a taint", advice))?;
    label_key(Scalar {
        text: key,
        plain: false,
    })?;
    label_value(Scalar {
        text: value,
        plain: false,
    })?;
    Ok(scalar.text.to_owned())
}

#[cfg(test)]
mod tests {
    use crate::spec::registries::tests::{assert_refused, parse};

    #[test]
    fn a_mapping_is_stored_in_the_notation_of_kubectl() {
        let stored = |taints: &str| {
            parse(&format!(
                "taints: {taints}, pools: {{a: {{taints: {taints}}}}}"
            ))
            .unwrap()
            .to_yaml()
        };
        assert_eq!(
            stored(
                "[{key: a, value: true, effect: NoSchedule}, 'b:NoExecute', {key: c, effect: NoExecute}]"
            ),
            stored("['a=true:NoSchedule', 'b:NoExecute', 'c:NoExecute']")
        );
    }

    #[test]
    fn a_wrong_mapping_is_refused_at_its_field() {
        for (fields, name) in [
            ("key: a", "effect"),
            ("key: a, effect: Never", "effect"),
            ("key: 'a=b', effect: NoExecute", "key"),
            ("key: a, effect: NoExecute, operator: Exists", "operator"),
        ] {
            assert_refused(
                &format!("taints: [{{{fields}}}]"),
                &format!("taints[0].{name}"),
            );
        }
    }
}
