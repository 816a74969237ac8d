//! `spec.files`: where the files are, which arguments name them, whether their content is usable, and what the cluster keeps.

use khactl_model::component::ComponentName;
use khactl_model::spec::{ClusterSpec, FileSpec, ValidSpec};
use khactl_model::state::ClusterState;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

use crate::digest::sha256_hex;
use crate::spec::argument_files::{FileUse, uses};
use crate::spec::encryption::EncryptionConfig;

/// The content of this many revisions is kept for `config rollback`.
const REVISIONS_KEPT: usize = 10;

/// The `kind` of the document that a flag expects.
const KINDS: [(&str, &str); 7] = [
    ("admission-control-config-file", "AdmissionConfiguration"),
    ("audit-policy-file", "Policy"),
    ("authentication-config", "AuthenticationConfiguration"),
    ("authorization-config", "AuthorizationConfiguration"),
    ("config", "KubeSchedulerConfiguration"),
    ("egress-selector-config-file", "EgressSelectorConfiguration"),
    ("tracing-config-file", "TracingConfiguration"),
];

const AUDIT_LEVELS: [&str; 4] = ["None", "Metadata", "Request", "RequestResponse"];

/// The directory of a component's files, below the data directory.
pub fn directory(data_dir: &str, component: ComponentName) -> String {
    format!("{data_dir}/pki/{component}/files")
}

/// The name in `spec.files` that a path stands for, if the path is in a component's directory.
pub fn name_in(component: ComponentName, path: &str) -> Option<&str> {
    let (_, name) = path.split_once(&format!("{}/", directory("", component)))?;
    Some(name)
}

/// Whether khad writes the file, so that no host has to have it beforehand.
pub fn is_managed(file: &FileUse) -> bool {
    name_in(file.component, &file.path).is_some()
}

/// The entry of `spec.files` that a component finds at a path.
pub fn at<'a>(spec: &'a ClusterSpec, component: ComponentName, path: &str) -> Option<&'a FileSpec> {
    let file = spec.files.get(name_in(component, path)?)?;
    file.components.contains(&component).then_some(file)
}

/// The digests of the entries that a flag names.
pub(crate) fn digests<'a>(
    spec: &'a ClusterSpec,
    component: ComponentName,
    flag: &str,
) -> Vec<&'a str> {
    let arguments = spec.control_plane.extra_args(component);
    let paths = arguments.map_or(&[][..], |arguments| arguments.all(flag));
    let files = paths.iter().filter_map(|path| at(spec, component, path));
    files.map(|file| file.sha256.as_str()).collect()
}

/// A digest of all files of a component, including the OIDC configuration; `None` if it has none. The component restarts when this changes.
pub(crate) fn fingerprint(spec: &ClusterSpec, component: ComponentName) -> Option<String> {
    let files = spec.files_of(component);
    let oidc =
        super::oidc::configuration(spec).filter(|_| component == ComponentName::KubeApiserver);
    let lines: Vec<_> = files
        .map(|(name, file)| format!("{name} {}", file.sha256))
        .chain(oidc)
        .collect();
    (!lines.is_empty()).then(|| sha256_hex(lines.join("\n").as_bytes()))
}

/// One line for each file or argument that would make a component fail. `contents` is by digest.
pub fn faults<T: AsRef<[u8]>>(
    spec: &ValidSpec,
    data_dir: &str,
    contents: &BTreeMap<String, T>,
) -> Vec<String> {
    let unknown = spec
        .files
        .iter()
        .filter(|(_, file)| !contents.contains_key(&file.sha256));
    let mut lines: Vec<String> = unknown
        .map(|(name, _)| {
            format!("spec.files.{name}: the cluster stores no content with this sha256")
        })
        .collect();
    for used in uses(spec) {
        let Some(name) = name_in(used.component, &used.path) else {
            continue;
        };
        let written_to = format!("{}/{name}", directory(data_dir, used.component));
        let fault = match at(spec, used.component, &used.path) {
            None => Some(format!("spec.files has no {name} for {}", used.component)),
            Some(_) if used.path != written_to => Some(format!("khad writes it to {written_to}")),
            Some(file) => contents
                .get(&file.sha256)
                .and_then(|content| malformed(&used, content.as_ref())),
        };
        lines.extend(fault.map(|fault| {
            format!(
                "{} (--{} of {}): {fault}",
                used.path, used.flag, used.component
            )
        }));
    }
    lines
}

/// The message never quotes the content, which may be secret.
fn malformed(used: &FileUse, content: &[u8]) -> Option<String> {
    if used.is_encryption_config() {
        let fault = "it is not a valid EncryptionConfiguration, or a secret is not base64 of the right length";
        return EncryptionConfig::parse(content)
            .is_none()
            .then(|| fault.to_owned());
    }
    let (_, kind) = KINDS.iter().find(|(flag, _)| *flag == used.flag)?;
    let Ok(document) = serde_saphyr::from_slice::<Value>(content) else {
        return Some("it is not valid YAML".to_owned());
    };
    if document["kind"] != *kind || !document["apiVersion"].is_string() {
        return Some(format!("it needs an apiVersion and `kind: {kind}`"));
    }
    let has_level = |rule: &Value| AUDIT_LEVELS.iter().any(|level| rule["level"] == *level);
    let rules = document["rules"].as_array();
    let valid = *kind != "Policy"
        || rules.is_some_and(|rules| !rules.is_empty() && rules.iter().all(has_level));
    (!valid).then(|| {
        format!(
            "it needs rules, each with one of the levels {}",
            AUDIT_LEVELS.join(", ")
        )
    })
}

/// The secrets to keep when `next` becomes active: its own, those that hosts still run with, and those of recent revisions.
pub fn kept(state: &ClusterState, next: &ValidSpec) -> Vec<String> {
    let running: BTreeSet<u64> = state.arguments.revisions().collect();
    let revisions = state.specs.iter().rev().enumerate();
    let earlier: Vec<ValidSpec> = revisions
        .filter(|(age, spec)| age + 1 < REVISIONS_KEPT || running.contains(&spec.revision))
        .filter_map(|(_, spec)| spec.yaml.parsed().cloned())
        .collect();
    let files = earlier
        .iter()
        .chain([next])
        .flat_map(|spec| spec.files.values());
    let mut names: BTreeSet<String> = files.map(FileSpec::secret_name).collect();
    let specs = earlier.iter().chain([next]);
    names.extend(specs.filter_map(|spec| spec.node_files_secret()));
    names.into_iter().collect()
}
