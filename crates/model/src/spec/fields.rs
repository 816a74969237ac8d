//! Reads single fields from a YAML tree. Records each error with its position and continues.

use std::collections::BTreeMap;

use super::address_prefix::KnownNetworks;
use super::pasted;
use super::position::Positions;
use super::problem::{Code, Problem};
use super::tree::{Node, Value};

/// A message that begins like this has its own subject, and is shown without the value.
const UNQUOTED: &str = "the value ";

/// Why a value is invalid for a field: the rest of the sentence `X …`, and a suggested fix.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub(crate) message: String,
    pub(crate) advice: String,
    pub(crate) code: Code,
}

impl Refusal {
    pub(crate) fn malformed(message: impl Into<String>, advice: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            advice: advice.into(),
            code: Code::Malformed,
        }
    }

    /// For a value that the message must not repeat.
    pub(crate) fn secret(message: &str, advice: &str) -> Self {
        Self::malformed(format!("{UNQUOTED}{message}"), advice)
    }

    pub(crate) fn out_of_range(message: impl Into<String>, advice: impl Into<String>) -> Self {
        Self {
            code: Code::OutOfRange,
            ..Self::malformed(message, advice)
        }
    }
}

/// A scalar as written.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scalar<'t> {
    pub(crate) text: &'t str,
    /// Written without quotes.
    pub(crate) plain: bool,
}

/// The entries of one mapping; an absent mapping has none.
pub(crate) struct Fields<'t> {
    pub(super) path: String,
    pub(super) entries: BTreeMap<&'t str, &'t Node>,
}

impl<'t> Fields<'t> {
    pub(crate) fn path(&self, name: &str) -> String {
        join(&self.path, name)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.node(name).is_some()
    }

    /// Whether the field is written down, even if it is left empty.
    pub(crate) fn names(&self, name: &str) -> bool {
        self.entries.contains_key(name)
    }

    /// Whether the field has this value, in any letter case.
    pub(super) fn is(&self, name: &str, word: &str) -> bool {
        let text = self.node(name).and_then(Node::text);
        text.is_some_and(|text| text.eq_ignore_ascii_case(word))
    }

    pub(crate) fn is_list(&self, name: &str) -> bool {
        self.node(name)
            .is_some_and(|node| matches!(node.value, Value::List(_)))
    }

    /// The value of a field; none if it is absent or left empty.
    pub(super) fn node(&self, name: &str) -> Option<&'t Node> {
        self.entries
            .get(name)
            .copied()
            .filter(|node| !node.is_null())
    }
}

fn join(path: &str, name: &str) -> String {
    if path.is_empty() {
        name.to_owned()
    } else {
        format!("{path}.{name}")
    }
}

/// Collects errors while fields are read.
#[derive(Default)]
pub(crate) struct Reader {
    pub(crate) problems: Vec<Problem>,
    pub(crate) warnings: Vec<Problem>,
    pub(crate) positions: Positions,
    /// The tree stops at a syntax error, so fields that seem absent may follow it.
    pub(crate) truncated: bool,
    pub(crate) networks: KnownNetworks,
}

impl Reader {
    pub(crate) fn problem(
        &mut self,
        path: &str,
        code: Code,
        message: impl Into<String>,
        advice: impl Into<String>,
    ) {
        self.problems.push(Problem {
            position: self.positions.find(path),
            path: path.to_owned(),
            message: message.into(),
            code,
            advice: advice.into(),
        });
    }

    pub(crate) fn warning(&mut self, path: &str, code: Code, message: String, advice: String) {
        self.warnings.push(Problem {
            position: self.positions.find(path),
            path: path.chars().flat_map(printable).collect(),
            message,
            code,
            advice,
        });
    }

    pub(super) fn warn_of_empty(&mut self, path: &str, effect: &str) {
        let advice = "Write a value, or remove the field.".to_owned();
        let message = format!("it has no value, so {effect}");
        self.warning(path, Code::Empty, message, advice);
    }

    /// Whether an error was already recorded at this path, a descendant or an ancestor.
    pub(crate) fn is_broken(&self, path: &str) -> bool {
        let inside = |inner: &str, outer: &str| {
            !outer.is_empty()
                && inner
                    .strip_prefix(outer)
                    .is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        };
        self.problems.iter().any(|problem| {
            problem.code != Code::UnknownField
                && (inside(&problem.path, path) || inside(path, &problem.path))
        })
    }

    /// The document itself as a mapping.
    pub(crate) fn root<'t>(&mut self, root: Option<&'t Node>, known: &[&str]) -> Fields<'t> {
        self.entries(root, String::new(), Some(known))
    }

    /// A mapping with known fields.
    pub(crate) fn section<'t>(
        &mut self,
        parent: &Fields<'t>,
        name: &str,
        known: &[&str],
    ) -> Fields<'t> {
        self.entries(parent.node(name), parent.path(name), Some(known))
    }

    /// A mapping with known fields, or only the value of its field `main`, as in `kubeProxy: false`.
    pub(crate) fn section_or<'t>(
        &mut self,
        parent: &Fields<'t>,
        name: &str,
        known: &[&str],
        main: &'static str,
    ) -> Fields<'t> {
        match parent.node(name) {
            Some(node) if !matches!(node.value, Value::Map(_)) => Fields {
                path: parent.path(name),
                entries: BTreeMap::from([(main, node)]),
            },
            _ => self.section(parent, name, known),
        }
    }

    /// A mapping with free keys, each of which has a section with known fields.
    pub(crate) fn named_sections<'t>(
        &mut self,
        parent: &Fields<'t>,
        name: &str,
        known: &[&str],
    ) -> Vec<(String, Fields<'t>)> {
        let outer = self.entries(parent.node(name), parent.path(name), None);
        let names = outer.entries.keys();
        names
            .map(|name| ((*name).to_owned(), self.section(&outer, name, known)))
            .collect()
    }

    pub(super) fn entries<'t>(
        &mut self,
        node: Option<&'t Node>,
        path: String,
        known: Option<&[&str]>,
    ) -> Fields<'t> {
        let mut fields = Fields {
            path,
            entries: BTreeMap::new(),
        };
        let Some(node) = node else { return fields };
        self.positions.record(&fields.path, node.position);
        let Value::Map(entries) = &node.value else {
            self.problem(
                &fields.path,
                Code::Malformed,
                format!("found {}, expected a mapping", shape(node)),
                match known {
                    Some(known) => format!("Write {} below it, indented.", known.join(", ")),
                    None => "Write NAME: VALUE lines below it, indented.".to_owned(),
                },
            );
            return fields;
        };
        for (key, value) in entries {
            let Value::Scalar { text, .. } = &key.value else {
                self.positions.record(&fields.path, key.position);
                self.problem(
                    &fields.path,
                    Code::Malformed,
                    format!("found {}, expected a field name", shape(key)),
                    "Write NAME: VALUE.",
                );
                continue;
            };
            let path = fields.path(text);
            if known.is_some_and(|known| !known.contains(&text.as_str())) {
                self.positions.record(&path, key.position);
                let advice = unknown_field_advice(text, known.unwrap_or_default());
                self.problem(&path, Code::UnknownField, "unknown field", advice);
                continue;
            }
            if let Some(first) = fields.entries.get(text.as_str()) {
                let line = first.position.line;
                self.positions.record(&path, key.position);
                self.problem(
                    &path,
                    Code::Duplicate,
                    format!("duplicate field, first set on line {line}"),
                    "Keep one of the two.",
                );
                continue;
            }
            // The parser places a missing value at the next token, which may be lines away.
            let is_empty = value.is_empty();
            self.positions.record(
                &path,
                if is_empty {
                    key.position
                } else {
                    value.position
                },
            );
            // An add-on is turned on by naming it.
            if is_empty && known.is_some() && fields.path != "spec.addons" {
                self.warn_of_empty(&path, "its default applies");
            }
            fields.entries.insert(text, value);
        }
        fields
    }

    /// A field with a default.
    pub(crate) fn value<T>(
        &mut self,
        fields: &Fields<'_>,
        name: &str,
        default: T,
        parse: impl FnOnce(Scalar<'_>) -> Result<T, Refusal>,
    ) -> T {
        self.optional(fields, name, parse).unwrap_or(default)
    }

    /// A field that may be absent.
    pub(crate) fn optional<T>(
        &mut self,
        fields: &Fields<'_>,
        name: &str,
        parse: impl FnOnce(Scalar<'_>) -> Result<T, Refusal>,
    ) -> Option<T> {
        let node = fields.node(name)?;
        self.scalar(node, &fields.path(name), parse)
    }

    /// A field that must be there.
    pub(crate) fn required<T>(
        &mut self,
        fields: &Fields<'_>,
        name: &str,
        advice: &str,
        parse: impl FnOnce(Scalar<'_>) -> Result<T, Refusal>,
    ) -> Option<T> {
        if !fields.has(name) {
            self.missing(&fields.path(name), advice);
            return None;
        }
        self.optional(fields, name, parse)
    }

    /// Records a missing field, unless it may follow a syntax error.
    pub(crate) fn missing(&mut self, path: &str, advice: &str) {
        if !self.truncated {
            self.problem(path, Code::Missing, "this field is required", advice);
        }
    }

    /// A list, or values with commas between them. Invalid items are left out.
    pub(crate) fn list<T>(
        &mut self,
        fields: &Fields<'_>,
        name: &str,
        mut parse: impl FnMut(Scalar<'_>) -> Result<T, Refusal>,
    ) -> Option<Vec<T>> {
        let node = fields.node(name)?;
        let Value::Scalar { text, plain } = &node.value else {
            return self.sequence(fields, name, parse);
        };
        let path = fields.path(name);
        // A comma is part of the value in quotes, and may be part of a URL or a distinguished name.
        let parts: Vec<&str> = if *plain && !text.contains(['=', '?']) {
            text.split(',')
                .map(str::trim)
                .filter(|part| !part.is_empty())
                .collect()
        } else {
            vec![text]
        };
        let mut values = Vec::new();
        for text in parts {
            match parse(Scalar {
                text,
                plain: *plain,
            }) {
                Ok(value) => {
                    values.push(value);
                    self.positions.keep_item(&path, path.clone());
                }
                Err(refusal) => self.refuse(&path, text, refusal),
            }
        }
        (!values.is_empty()).then_some(values)
    }

    /// A list for which a single value would be ambiguous, such as a command line. Invalid items are left out.
    pub(crate) fn sequence<T>(
        &mut self,
        fields: &Fields<'_>,
        name: &str,
        mut parse: impl FnMut(Scalar<'_>) -> Result<T, Refusal>,
    ) -> Option<Vec<T>> {
        let node = fields.node(name)?;
        let path = fields.path(name);
        let Value::List(items) = &node.value else {
            self.problem(
                &path,
                Code::Malformed,
                format!("found {}, expected a list", shape(node)),
                "Write [ITEM, ITEM], or one \"- ITEM\" on each line below.",
            );
            return None;
        };
        let mut values = Vec::with_capacity(items.len());
        for (index, item) in items.iter().enumerate() {
            let item_path = format!("{path}[{index}]");
            self.positions.record(&item_path, item.position);
            if let Some(value) = self.scalar(item, &item_path, &mut parse) {
                values.push(value);
                self.positions.keep_item(&path, item_path);
            }
        }
        Some(values)
    }

    /// A mapping with free keys.
    pub(crate) fn map<T>(
        &mut self,
        fields: &Fields<'_>,
        name: &str,
        key: impl Fn(Scalar<'_>) -> Result<String, Refusal>,
        mut parse: impl FnMut(Scalar<'_>) -> Result<T, Refusal>,
    ) -> BTreeMap<String, T> {
        let entries = self.entries(fields.node(name), fields.path(name), None);
        let mut values = BTreeMap::new();
        for (text, node) in &entries.entries {
            let path = entries.path(text);
            let checked = key(Scalar { text, plain: true });
            let read = self.scalar(node, &path, &mut parse);
            match (checked, read) {
                (Ok(key), Some(value)) => {
                    values.insert(key, value);
                }
                (Err(refusal), _) => self.refuse(&path, text, refusal),
                (Ok(_), None) => {}
            }
        }
        values
    }

    pub(super) fn scalar<T>(
        &mut self,
        node: &Node,
        path: &str,
        parse: impl FnOnce(Scalar<'_>) -> Result<T, Refusal>,
    ) -> Option<T> {
        let Value::Scalar { text, plain } = &node.value else {
            self.problem(
                path,
                Code::Malformed,
                format!("found {}, expected a single value", shape(node)),
                "Write one value.",
            );
            return None;
        };
        match parse(Scalar {
            text,
            plain: *plain,
        }) {
            Ok(value) => {
                if node.is_empty() {
                    self.warn_of_empty(path, &format!("it is read as the text \"{text}\""));
                }
                Some(value)
            }
            Err(refusal) => {
                self.refuse(path, text, refusal);
                None
            }
        }
    }

    pub(super) fn refuse(&mut self, path: &str, text: &str, refusal: Refusal) {
        let shown = if text.is_empty() {
            "an empty value"
        } else {
            text
        };
        let message = if refusal.message.starts_with(UNQUOTED) {
            refusal.message
        } else {
            format!("{} {}", shorten(shown), refusal.message)
        };
        self.problem(path, refusal.code, message, refusal.advice);
    }
}

fn shape(node: &Node) -> &'static str {
    match node.value {
        Value::Scalar { .. } => "a single value",
        Value::List(_) => "a list",
        Value::Map(_) => "a mapping",
    }
}

/// Truncates a value for a message and escapes control characters. The value may be a whole pasted file.
fn shorten(text: &str) -> String {
    const SHOWN_CHARS_MAX: usize = 80;
    let mut shown: String = text
        .chars()
        .take(SHOWN_CHARS_MAX)
        .flat_map(printable)
        .collect();
    if text.chars().count() > SHOWN_CHARS_MAX {
        shown.push('…');
    }
    shown
}

fn printable(character: char) -> Vec<char> {
    if character.is_control() {
        character.escape_default().collect()
    } else {
        vec![character]
    }
}

/// The known name of which `name` is probably a misspelling.
pub(super) fn nearest<'k>(name: &str, known: &[&'k str]) -> Option<&'k str> {
    known
        .iter()
        .map(|candidate| (distance(name, candidate), *candidate))
        .filter(|(distance, candidate)| *distance <= 1 + candidate.len() / 4)
        .min()
        .map(|(_, candidate)| candidate)
}

fn unknown_field_advice(name: &str, known: &[&str]) -> String {
    match nearest(name, known).or_else(|| pasted::path_of_kubeadm_field(name)) {
        Some(candidate) => format!("Did you mean {candidate}?"),
        None => format!("Valid fields are {}.", known.join(", ")),
    }
}

/// The case-insensitive edit distance. Long input is truncated, because field names are short.
fn distance(a: &str, b: &str) -> usize {
    let short = |text: &str| {
        text.chars()
            .take(64)
            .collect::<String>()
            .to_ascii_lowercase()
    };
    strsim::levenshtein(&short(a), &short(b))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_near_name_is_proposed_and_a_far_one_is_not() {
        let known = ["addresses", "interface", "leaseMs"];
        assert_eq!(
            unknown_field_advice("adresses", &known),
            "Did you mean addresses?"
        );
        assert_eq!(
            unknown_field_advice("leasems", &known),
            "Did you mean leaseMs?"
        );
        assert!(unknown_field_advice("gateway", &known).starts_with("Valid fields are"));
    }

    #[test]
    fn a_pasted_file_does_not_flood_the_message() {
        assert!(shorten(&"x".repeat(9000)).chars().count() <= 81);
        assert_eq!(shorten("a\u{1b}[31m"), "a\\u{1b}[31m");
    }
}
