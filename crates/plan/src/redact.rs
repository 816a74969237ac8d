//! Removes secrets from output that users other than admins can see: support bundles, alerts, status, events and logs.
//!
//! Any value that an operator can put into a spec freely counts as a secret, wherever it reappears. Patterns cover the secrets that
//! no kept revision has.

use std::cmp::Reverse;
use std::sync::LazyLock;

use khactl_model::state::ClusterState;
use regex::bytes::Regex;
use serde_json::Value;

const MASK: &str = "[redacted]";
/// Shorter values, such as `true` or `30`, are masked only after their flag: elsewhere they are ordinary words.
const LITERAL_BYTES_MIN: usize = 6;
/// A part of a value, such as the password in a URL, may be quoted alone.
const PART_BYTES_MIN: usize = 10;
/// The fields of a spec below which every value is a secret.
const SECRET_FIELDS: [&str; 5] = [
    "extraArgs",
    "extraEnv",
    "command",
    "webhooks",
    "alertmanagers",
];
/// Settings of add-ons, which no host runs or logs. They are masked only in the spec.
const ADDON_FIELDS: [&str; 2] = ["corefile", "config"];
/// JSON keys whose values are khactl's own identifiers, which scripts compare.
const STRUCTURAL: [&str; 17] = [
    "components",
    "fingerprint",
    "result",
    "seen_by",
    "status",
    "address",
    "addresses",
    "cluster",
    "code",
    "holder",
    "host",
    "host_name",
    "kind",
    "leader",
    "name",
    "role",
    "state",
];

/// The first group of each is kept, and the rest of the match is masked.
const PATTERNS: [&str; 9] = [
    r"()-----BEGIN [A-Z ]*PRIVATE KEY-----(?s:.*?)(?:-----END [A-Z ]*PRIVATE KEY-----|\z)",
    // A line of a key whose beginning is cut off.
    r"(?m)(^)[A-Za-z0-9+/]{64}$",
    r"(://)[^/\s]*@",
    r#"(://[^\s?"]*\?)[^\s"]+"#,
    r#"(--[\w-]+=|invalid (?:argument|value) )(?:\\?"[^"\n]*"|\S+)"#,
    r"((?i:bearer|basic) )[\w.+/=-]{8,}",
    r#"((?i:password|passwd|secret|token|credential|api_?key|access_?key)\w*\\?"?(?:=|:\\?"|: \\?"))(?:\\?"[^"\n]*"|[^\s",]+)"#,
    // An age key, and a JSON web token.
    r"()(?:AGE-SECRET-KEY-\w+|eyJ[\w-]+\.[\w-]+\.[\w-]+)",
    // Join tokens of khactl and of kubeadm.
    r"(\b[a-z0-9]{6}\.)[a-z0-9]{16,}\b",
];

static COMPILED: LazyLock<Vec<Regex>> = LazyLock::new(|| {
    let compile =
        |pattern| Regex::new(&format!("(?-u){pattern}")).expect("the tests use every pattern");
    PATTERNS.into_iter().map(compile).collect()
});

/// Knows the secrets of one cluster. The default knows only the patterns.
#[derive(Debug, Default)]
pub struct Redactor {
    /// Longest first.
    literals: Vec<String>,
}

impl Redactor {
    /// With the values of every kept revision of the spec, also of one that this agent cannot parse.
    pub fn of(state: &ClusterState) -> Self {
        let mut literals = Vec::new();
        for spec in &state.specs {
            let mut tree = serde_saphyr::from_str(&spec.yaml).unwrap_or_default();
            visit_secrets(&mut tree, &SECRET_FIELDS, false, &mut |value| {
                let parts = value.split(|c: char| c.is_whitespace() || ",=:/@?&".contains(c));
                literals.extend(
                    parts
                        .filter(|part| part.len() >= PART_BYTES_MIN && !is_word(part))
                        .map(str::to_owned),
                );
                if value.len() >= LITERAL_BYTES_MIN {
                    let quoted = Value::from(value.as_str()).to_string();
                    literals.extend([quoted[1..quoted.len() - 1].to_owned(), value.clone()]);
                }
            });
        }
        literals.sort_by_cached_key(|literal| (Reverse(literal.len()), literal.clone()));
        literals.dedup();
        Self { literals }
    }

    /// The text without its secrets.
    pub fn text(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for literal in &self.literals {
            if text.contains(literal) {
                text = text.replace(literal, MASK);
            }
        }
        let replacement = format!("${{1}}{MASK}");
        let masked = COMPILED.iter().fold(text.into_bytes(), |bytes, pattern| {
            pattern
                .replace_all(&bytes, replacement.as_bytes())
                .into_owned()
        });
        String::from_utf8_lossy(&masked).into_owned()
    }

    /// The same for the prose in a JSON document, whose structure is kept.
    pub fn json(&self, json: &str) -> String {
        let Ok(mut tree) = serde_json::from_str(json) else {
            return self.text(json);
        };
        self.prose(&mut tree);
        tree.to_string()
    }

    /// A stored spec without its secrets.
    pub fn spec(&self, yaml: &str) -> String {
        let mut tree = serde_saphyr::from_str(yaml).unwrap_or_default();
        let fields = [&SECRET_FIELDS[..], &ADDON_FIELDS].concat();
        visit_secrets(&mut tree, &fields, false, &mut |value| {
            MASK.clone_into(value);
        });
        self.prose(&mut tree);
        serde_saphyr::to_string(&tree).unwrap_or_default()
    }

    fn prose(&self, value: &mut Value) {
        match value {
            Value::String(text) if !text.is_empty() => *text = self.text(text),
            Value::Array(items) => items.iter_mut().for_each(|item| self.prose(item)),
            Value::Object(fields) => {
                let free = fields
                    .iter_mut()
                    .filter(|(key, _)| !STRUCTURAL.contains(&key.as_str()));
                free.for_each(|(_, field)| self.prose(field));
            }
            _ => {}
        }
    }
}

/// Shortens a text between two words, because half a secret would no longer be recognized.
pub fn shortened(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    let start = &text[..text.floor_char_boundary(bytes_max)];
    format!("{}…", start.rsplit_once(' ').map_or("", |(words, _)| words))
}

/// A directory of a path, such as `kubernetes` or `kube-apiserver`, is no secret by itself.
fn is_word(part: &str) -> bool {
    part.starts_with("kube")
        && part
            .bytes()
            .all(|byte| byte.is_ascii_lowercase() || byte == b'-')
}

fn visit_secrets(
    value: &mut Value,
    names: &[&str],
    secret: bool,
    visit: &mut impl FnMut(&mut String),
) {
    match value {
        Value::Number(number) if secret => {
            let mut text = number.to_string();
            visit(&mut text);
            *value = text.into();
        }
        Value::String(text) if secret => visit(text),
        Value::Array(items) => items
            .iter_mut()
            .for_each(|item| visit_secrets(item, names, secret, visit)),
        Value::Object(fields) => {
            for (key, field) in fields {
                visit_secrets(field, names, secret || names.contains(&key.as_str()), visit);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use khactl_model::state::SpecRevision;

    use super::*;

    const SPEC: &str = "spec:
  controlPlane:
    apiServer:
      extraArgs: {oidc-client-id: c4nary-argument, audit-webhook: [c4nary-listed], pin: c4n, number: 4242424242}
      extraEnv: {HTTPS_PROXY: 'http://user:c4nary-password@proxy:3128', QUOTED: 'a\"c4nary'}
      probes: {liveness: {exec: {command: [check, c4nary-command]}}}
  addons: {coredns: {corefile: 'key c4nary'}, kubelet: {config: {header: [c4nary]}}}
  alerts: {webhooks: ['https://hooks.example.org/services/c4nary-in-path?key=c4nary-query']}";

    fn redactor() -> Redactor {
        let specs = [SPEC, "spec: {}"].map(|yaml| SpecRevision {
            revision: 1,
            yaml: yaml.into(),
            actor: String::new(),
            at_ms: 0,
        });
        Redactor::of(&ClusterState {
            specs: specs.into(),
            ..ClusterState::default()
        })
    }

    #[test]
    fn the_values_of_any_revision_are_masked_wherever_they_appear() {
        let log = r#"c4nary-argument c4nary-listed c4nary-password "a\"c4nary" c4nary-command c4nary-in-path c4nary-query --pin="c4n" 4242424242"#;
        for masked in [redactor().text(log), redactor().spec(SPEC)] {
            assert!(
                !masked.contains("c4n") && !masked.contains("4242"),
                "{masked}"
            );
        }
        assert!(redactor().spec(SPEC).contains("oidc-client-id"));
    }

    #[test]
    fn secrets_that_no_spec_has_are_found_by_their_form() {
        for line in [
            "-----BEGIN EC PRIVATE KEY-----\nc4nary\n-----END EC PRIVATE KEY-----",
            "-----BEGIN PRIVATE KEY-----\nc4nary",
            &format!("c4nary{}\n", "A".repeat(58)),
            "GET https://ann:c4nary@host/path",
            "GET https://host/path?signature=c4nary",
            r#"FLAG: --anything="two c4nary""#,
            r#"invalid argument "c4nary" for "--v""#,
            "Authorization: Bearer c4nary-c4nary",
            r#"{"password":"c4nary"} AWS_SECRET_ACCESS_KEY=c4nary"#,
            "AGE-SECRET-KEY-1c4nary eyJhbGci.c4nary.c4nary",
            "kubeadm join --token abcdef.c4nary0123456789",
        ] {
            let masked = Redactor::default().text(line);
            assert!(
                !masked.contains("c4nary") && masked.contains(MASK),
                "{masked}"
            );
        }
    }

    #[test]
    fn ordinary_text_and_the_structure_of_json_are_kept() {
        let line = "kube-apiserver at https://10.77.0.11:6443/readyz is not ready; see `khactl logs etcd --host cp1`";
        assert_eq!(redactor().text(line), line);
        let masked: Value = serde_json::from_str(
            &redactor().json(r#"{"term":4,"problems":[{"text":"is \"c4nary-argument\""}]}"#),
        )
        .unwrap();
        assert_eq!(
            masked,
            serde_json::json!({"term": 4, "problems": [{"text": "is \"[redacted]\""}]})
        );
    }
}
