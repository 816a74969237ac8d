//! `extraArgs` and `extraEnv`: the operator's flags and environment variables for a component.

use std::collections::BTreeMap;
use std::ops::Deref;

use serde::{Serialize, Serializer};

use super::fields::{Fields, Reader, Refusal, Scalar};
use super::problem::Code;
use super::section::Shape;
use super::tree::{Node, Value};
use super::{ControlPlaneSpec, scalars};
use crate::component::ComponentName;

/// The value of a flag, or the values of a repeated one.
pub(super) const FLAG_VALUES: Shape = Shape::Schema(
    r#"{"type": ["string", "array"], "items": {"type": "string"}, "minItems": 1,
        "examples": ["30"]}"#,
);

/// Prefixes of the flags that take one value and that khactl reads. The component would silently use the last value.
const SINGLE: [&str; 15] = [
    "anonymous-auth",
    "audit-log-path",
    "audit-policy-file",
    "authentication-config",
    "authorization-config",
    "client-ca-file",
    "cluster-cidr",
    "enable-aggregator-routing",
    "enable-bootstrap-token-auth",
    "encryption-provider-config",
    "etcd-prefix",
    "leader-elect",
    "max-request-bytes",
    "quota-backend-bytes",
    "service-cluster-ip-range",
];

/// The flags whose value is a list of `NAME=BOOLEAN`, and may be written as a mapping.
const SWITCHES: [&str; 2] = ["feature-gates", "runtime-config"];

/// Flags by name, each with one or more values.
///
/// It dereferences to a map in which the values of a repeated flag are joined by commas. That is how the components read a
/// repeated list such as `feature-gates`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExtraArgs {
    values: BTreeMap<String, Vec<String>>,
    joined: BTreeMap<String, String>,
}

impl ExtraArgs {
    /// Sets the values of a flag.
    pub fn set(&mut self, name: &str, values: Vec<String>) {
        self.joined.insert(name.to_owned(), values.join(","));
        self.values.insert(name.to_owned(), values);
    }

    pub(super) fn unset(&mut self, name: &str) {
        self.joined.remove(name);
        self.values.remove(name);
    }

    /// The values of a flag in their order; empty if it is not set.
    pub fn all(&self, name: &str) -> &[String] {
        self.values.get(name).map_or(&[], Vec::as_slice)
    }

    /// Every occurrence of a flag, as name and value.
    pub fn each(&self) -> impl Iterator<Item = (&String, &String)> {
        let flags = self.values.iter();
        flags.flat_map(|(name, values)| values.iter().map(move |value| (name, value)))
    }

    /// Whether a boolean flag is set to anything that Go does not read as true.
    pub fn is_false(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| {
            !matches!(value.as_str(), "1" | "t" | "T" | "true" | "True" | "TRUE")
        })
    }
}

impl Deref for ExtraArgs {
    type Target = BTreeMap<String, String>;

    fn deref(&self) -> &Self::Target {
        &self.joined
    }
}

/// A single value is written as a scalar, which feature level 0 reads.
impl Serialize for ExtraArgs {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        #[serde(untagged)]
        enum Written<'a> {
            One(&'a String),
            Many(&'a [String]),
        }
        serializer.collect_map(self.values.iter().map(|(name, values)| {
            let written = match values.as_slice() {
                [one] => Written::One(one),
                many => Written::Many(many),
            };
            (name, written)
        }))
    }
}

impl ControlPlaneSpec {
    /// The operator's environment variables for a component; khavip takes none.
    pub fn extra_env(&self, component: ComponentName) -> Option<&BTreeMap<String, String>> {
        match component {
            ComponentName::Khavip => None,
            ComponentName::Etcd => Some(&self.etcd.extra_env),
            ComponentName::KubeApiserver => Some(&self.api_server.extra_env),
            ComponentName::KubeControllerManager => Some(&self.controller_manager.extra_env),
            ComponentName::KubeScheduler => Some(&self.scheduler.extra_env),
        }
    }

    /// Whether the API servers run with `anonymous-auth=false`.
    pub fn rejects_anonymous(&self) -> bool {
        self.api_server.extra_args.is_false("anonymous-auth")
    }

    /// Whether the API servers' health endpoints may require a client certificate.
    pub fn may_reject_anonymous(&self) -> bool {
        let arguments = &self.api_server.extra_args;
        self.rejects_anonymous() || arguments.contains_key("authentication-config")
    }
}

/// Reads a component's `extraArgs`: a mapping, or a list of `{name, value}` or `name=value`.
///
/// In both forms the position of a flag is recorded as `extraArgs.NAME`, where later checks look for it.
pub(super) fn arguments(r: &mut Reader, section: &Fields<'_>) -> ExtraArgs {
    let path = section.path("extraArgs");
    let node = section.node("extraArgs");
    let flags = if let Some(Value::List(items)) = node.map(|node| &node.value) {
        listed_flags(r, items, &path)
    } else {
        mapped_flags(r, node, &path)
    };
    let mut read = ExtraArgs::default();
    for (name, values) in flags {
        if values.len() > 1 && SINGLE.iter().any(|single| name.starts_with(single)) {
            let message = format!("{name} cannot be repeated");
            r.problem(
                &format!("{path}.{name}"),
                Code::Malformed,
                message,
                "Write one value.",
            );
        } else {
            read.set(&name, values);
        }
    }
    read
}

/// Reads `NAME: VALUE` and `NAME: [VALUE, VALUE]`.
fn mapped_flags(
    r: &mut Reader,
    mapping: Option<&Node>,
    path: &str,
) -> BTreeMap<String, Vec<String>> {
    let flags = r.entries(mapping, path.to_owned(), None);
    let mut entries: Vec<_> = flags.entries.iter().collect();
    entries.sort_by_key(|(_, node)| node.position);
    let mut read = BTreeMap::new();
    for (text, node) in entries {
        let written = flags.path(text);
        let values = if flags.is_list(text) {
            r.list(&flags, text, value).unwrap_or_default()
        } else if matches!(node.value, Value::Map(_)) {
            Vec::from_iter(switches(r, text, node, &written))
        } else {
            Vec::from_iter(r.scalar(node, &written, value))
        };
        match scalars::argument_name(Scalar { text, plain: true }) {
            Err(refusal) => r.refuse(&written, text, refusal),
            Ok(name) if read.contains_key(&name) => {
                r.positions.record(&written, node.position);
                let message = format!("{name} and --{name} are the same flag");
                r.problem(&written, Code::Duplicate, message, "Keep one of the two.");
            }
            Ok(name) if !values.is_empty() => {
                r.positions.record(&flags.path(&name), node.position);
                read.insert(name, values);
            }
            Ok(_) if r.is_broken(&written) => {}
            Ok(_) => {
                let advice = "Write one value for each occurrence of the flag, or remove it.";
                r.problem(&written, Code::Malformed, "the list is empty", advice);
            }
        }
    }
    read
}

/// A value that a component gets as it is written. A missing one could mean an empty text, a switch, or no setting at all.
fn value(scalar: Scalar<'_>) -> Result<String, Refusal> {
    if scalar.plain && matches!(scalar.text, "" | "~") {
        return Err(Refusal::secret(
            "is missing",
            "Write a value, such as true for a switch or \"\" for an empty text, or remove the entry. If the cluster already runs with \
             the text ~, write \"~\" to keep it.",
        ));
    }
    not_null(scalar)
}

fn not_null(scalar: Scalar<'_>) -> Result<String, Refusal> {
    if scalar.plain && matches!(scalar.text, "null" | "Null" | "NULL") {
        return Err(Refusal::secret(
            "is null, which is not a value for a flag or a variable",
            "Remove the entry, or write a value. If the cluster already runs with the text null, \
             write it in quotes to keep it.",
        ));
    }
    scalars::text(scalar)
}

/// Reads `{A: true, B: false}` as `A=true,B=false`.
fn switches(r: &mut Reader, flag: &str, mapping: &Node, path: &str) -> Option<String> {
    let entries = r.entries(Some(mapping), path.to_owned(), None);
    if entries.entries.is_empty() || !SWITCHES.contains(&flag.trim_start_matches('-')) {
        let advice = "Write the value as on the component's command line, for example \"KEY=VALUE,KEY=VALUE\", or remove the flag.";
        let message = "found a mapping, expected a single value";
        r.problem(path, Code::Malformed, message, advice);
        return None;
    }
    let mut written: Vec<_> = entries.entries.iter().collect();
    written.sort_by_key(|(_, node)| node.position);
    let mut pairs = Vec::new();
    for (name, node) in written {
        let path = entries.path(name);
        if name.is_empty() || name.contains(|c: char| !c.is_ascii_graphic() || ",=".contains(c)) {
            let refusal = Refusal::malformed("is not a name", "Write NAME: true or NAME: false.");
            r.refuse(&path, name, refusal);
        } else if let Some(is_on) = r.scalar(node, &path, scalars::flag) {
            pairs.push(format!("{name}={is_on}"));
        }
    }
    Some(pairs.join(","))
}

/// Reads a list, in which a repeated name is a repeated flag.
fn listed_flags(r: &mut Reader, items: &[Node], path: &str) -> BTreeMap<String, Vec<String>> {
    const ADVICE: &str = "Write each entry as FLAG=VALUE, or as {name: FLAG, value: VALUE}.";
    let known: &[&str] = &["name", "value"];
    let mut read: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (index, item) in items.iter().enumerate() {
        let item_path = format!("{path}[{index}]");
        let flag = if matches!(item.value, Value::Map(_)) {
            let entry = r.entries(Some(item), item_path, Some(known));
            let name = r.required(&entry, "name", ADVICE, scalars::argument_name);
            name.zip(r.required(&entry, "value", ADVICE, value))
        } else {
            r.positions.record(&item_path, item.position);
            r.scalar(item, &item_path, |scalar| {
                let parts = scalar.text.split_once('=');
                let (name, value) =
                    parts.ok_or_else(|| Refusal::malformed("has no value", ADVICE))?;
                let name = scalars::argument_name(Scalar {
                    text: name,
                    ..scalar
                })?;
                Ok((
                    name,
                    scalars::text(Scalar {
                        text: value,
                        ..scalar
                    })?,
                ))
            })
        };
        if let Some((name, value)) = flag {
            r.positions.record(&format!("{path}.{name}"), item.position);
            read.entry(name).or_default().push(value);
        }
    }
    read
}

/// Reads a component's `extraEnv`.
pub(super) fn environment(
    r: &mut Reader,
    section: &Fields<'_>,
    field: &str,
) -> BTreeMap<String, String> {
    let component = super::reading::component(section);
    let name = |scalar: Scalar<'_>| {
        let name = scalar.text;
        let valid = name.starts_with(|c: char| !c.is_ascii_digit())
            && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
        let (message, advice) = if !valid {
            (
                "is not the name of an environment variable",
                "Use letters, digits and underscores, for example HTTPS_PROXY.",
            )
        } else if name.starts_with("KHACTL_") {
            (
                "is reserved: khad identifies its processes by the KHACTL_ variables",
                "Remove it.",
            )
        } else if component == ComponentName::Etcd && name.starts_with("ETCD_") {
            (
                "sets a flag of etcd without the checks of extraArgs",
                "Write the flag in extraArgs.",
            )
        } else {
            return Ok(name.to_owned());
        };
        Err(Refusal::malformed(message, advice))
    };
    r.map(section, field, name, not_null)
}

#[cfg(test)]
mod tests {
    use crate::spec::{ClusterSpec, SpecProblems, ValidSpec};

    fn parse(line: &str) -> Result<ValidSpec, SpecProblems> {
        ClusterSpec::parse(&format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: a}}\nspec:\n  vip: {{addresses: [10.77.0.100/24]}}\n  \
             controlPlane:\n    kubernetesVersion: v1.34.3\n    bundle: /b\n    {line}\n"
        ))
    }

    #[test]
    fn a_list_repeats_a_flag_in_its_order_and_survives_storage() {
        let spec = parse("apiServer: {extraArgs: {service-account-issuer: [b, a], v: ['2']}, extraEnv: {A_1: x}}").unwrap();
        let arguments = &spec.control_plane.api_server.extra_args;
        assert_eq!(arguments.all("service-account-issuer"), ["b", "a"]);
        assert_eq!(arguments["service-account-issuer"], "b,a");
        assert_eq!(serde_json::to_value(arguments).unwrap()["v"], "2");
        assert_eq!(ClusterSpec::parse(&spec.to_yaml()).unwrap(), spec);
    }

    #[test]
    fn an_unusable_flag_or_variable_is_refused_at_its_path() {
        for (line, path) in [
            ("apiServer: {extraArgs: {v: []}}", "extraArgs.v"),
            ("apiServer: {extraArgs: {v: [[a]]}}", "extraArgs.v[0]"),
            (
                "apiServer: {extraArgs: {etcd-prefix: [a, b]}}",
                "extraArgs.etcd-prefix",
            ),
            (
                "etcd: {extraArgs: {data-dir: [a, b]}}",
                "extraArgs.data-dir",
            ),
            ("scheduler: {extraEnv: {A=B: c}}", "extraEnv.A=B"),
            (
                "scheduler: {extraEnv: {KHACTL_CLUSTER: c}}",
                "extraEnv.KHACTL_CLUSTER",
            ),
            (
                "etcd: {extraEnv: {ETCD_DATA_DIR: /d}}",
                "extraEnv.ETCD_DATA_DIR",
            ),
        ] {
            let problems = parse(line).unwrap_err().problems;
            assert!(
                matches!(&problems[..], [only] if only.path.ends_with(path)),
                "{line}: {problems:?}"
            );
        }
    }

    /// Each section that has flags, with `flags` as its `extraArgs`.
    fn sections_with(flags: &str) -> Vec<String> {
        let kubelet = format!("kubelet: {{extraArgs: {flags}}}");
        let nodes = [format!("pools: {{a: {{{kubelet}}}}}"), kubelet]
            .map(|fields| format!("etcd: {{}}\n  nodes: {{bundle: /n, {fields}}}"));
        ["apiServer", "controllerManager", "scheduler", "etcd"]
            .map(|component| format!("{component}: {{extraArgs: {flags}}}"))
            .into_iter()
            .chain(nodes)
            .collect()
    }

    #[test]
    fn a_null_variable_is_refused_unless_it_is_quoted() {
        assert!(parse("scheduler: {extraEnv: {A: null}}").is_err());
        let stored = parse("scheduler: {extraEnv: {A: 'null'}}")
            .unwrap()
            .to_yaml();
        assert!(ClusterSpec::parse_stored(&stored).is_ok());
    }

    #[test]
    fn a_null_flag_is_refused_in_every_section_and_form() {
        for (flags, message) in [
            ("{a: null}", "is null"),
            ("{a: NULL}", "is null"),
            ("{a: [b, null]}", "is null"),
            ("[{name: a, value: Null}]", "is null"),
            ("[{name: a, value: null}]", "is required"),
        ] {
            for line in sections_with(flags) {
                let problems = parse(&line).unwrap_err().problems;
                assert!(
                    matches!(&problems[..], [only] if only.message.contains(message)),
                    "{line}: {problems:?}"
                );
            }
        }
    }

    /// Every release stored the text in quotes, as this version does.
    #[test]
    fn a_stored_spec_with_the_text_null_opens_and_can_be_changed() {
        for flags in ["{a: 'null'}", "{a: [b, 'NULL']}", "[a=null]"] {
            for line in sections_with(flags) {
                let stored = parse(&line).unwrap().to_yaml();
                assert!(stored.to_lowercase().contains("\"null\""), "{stored}");
                assert_eq!(
                    ClusterSpec::parse_stored(&stored).unwrap().to_yaml(),
                    stored
                );
                let changed = ClusterSpec::parse(&stored.replace("v1.34.3", "v1.34.4")).unwrap();
                assert_eq!(changed.to_yaml().replace("v1.34.4", "v1.34.3"), stored);
            }
        }
    }

    #[test]
    fn anonymous_requests_are_rejected_by_every_spelling_of_false() {
        for (value, rejects) in [("false", true), ("0", true), ("True", false)] {
            let spec = parse(&format!(
                "apiServer: {{extraArgs: {{anonymous-auth: '{value}'}}}}"
            ));
            assert_eq!(spec.unwrap().control_plane.rejects_anonymous(), rejects);
        }
    }
}
