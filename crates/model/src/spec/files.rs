//! `spec.files`: configuration files that khad writes on every host.
//!
//! A stored spec holds only each file's digest. The content is a sealed secret that is named after the digest.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;
use sha2::{Digest, Sha256};

use super::ClusterSpec;
use super::fields::{Fields, Reader, Refusal, Scalar};
use super::problem::Code;
use crate::component::ComponentName;

/// The names of the secrets that hold files begin with this.
pub const FILE_SECRET: &str = "file/";

const FILES_MAX: usize = 32;
const NAME_BYTES_MAX: usize = 100;

/// One entry of `spec.files`.
#[derive(Clone, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(transform = super::schema::all_optional))]
pub struct FileSpec {
    /// The text of the file. It is stored sealed, and `khactl config show` prints `sha256` instead.
    #[serde(skip_serializing)]
    #[cfg_attr(feature = "schema", schemars(!skip_serializing))]
    pub content: Option<String>,
    /// The SHA-256 digest of content that the cluster already stores. Required if `content` is not set.
    pub sha256: String,
    /// The components that get a copy of the file, and restart when it changes. The default is `kube-apiserver`.
    #[cfg_attr(feature = "schema", schemars(with = "Vec<String>", extend("items" = {"type": "string", "enum": ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"]})))]
    pub components: Vec<ComponentName>,
}

impl FileSpec {
    /// The name of the secret that holds the content.
    pub fn secret_name(&self) -> String {
        format!("{FILE_SECRET}{}", self.sha256)
    }
}

/// The digest stands for the content.
impl PartialEq for FileSpec {
    fn eq(&self, other: &Self) -> bool {
        self.sha256 == other.sha256 && self.components == other.components
    }
}

impl fmt::Debug for FileSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileSpec")
            .field("sha256", &self.sha256)
            .field("components", &self.components)
            .finish_non_exhaustive()
    }
}

impl ClusterSpec {
    /// The files that a component gets, by name.
    pub fn files_of(&self, component: ComponentName) -> impl Iterator<Item = (&str, &FileSpec)> {
        let files = self.files.iter().map(|(name, file)| (name.as_str(), file));
        files.filter(move |(_, file)| file.components.contains(&component))
    }
}

pub(super) fn read(r: &mut Reader, spec: &Fields<'_>) -> BTreeMap<String, FileSpec> {
    let sections = r.named_sections(spec, "files", &["content", "sha256", "components"]);
    if sections.len() > FILES_MAX {
        let message = format!("there are {} files", sections.len());
        let advice = format!("Keep at most {FILES_MAX}.");
        r.problem(&spec.path("files"), Code::OutOfRange, message, advice);
    }
    let mut files = BTreeMap::new();
    for (name, section) in sections {
        if !is_file_name(&name) {
            r.problem(
                &format!("{}.{name}", spec.path("files")),
                Code::Malformed,
                "this is not a file name",
                "Use letters, digits, dots, dashes and underscores, without a directory, for example audit-policy.yaml.",
            );
        }
        files.insert(name, file(r, &section));
    }
    files
}

fn file(r: &mut Reader, section: &Fields<'_>) -> FileSpec {
    let content = r.optional(section, "content", |scalar| Ok(scalar.text.to_owned()));
    let stated = r.optional(section, "sha256", digest);
    let actual = content
        .as_ref()
        .map(|text| format!("{:x}", Sha256::digest(text)));
    if !section.has("content") && !section.has("sha256") {
        r.missing(
            &section.path("content"),
            "Write the text of the file after `content: |`.",
        );
    }
    if stated.is_some() && actual.is_some() && stated != actual {
        let message = "this is not the digest of content";
        r.problem(
            &section.path("sha256"),
            Code::Exclusive,
            message,
            "Remove it.",
        );
    }
    let listed = r.list(section, "components", component);
    let mut components = listed.unwrap_or_else(|| vec![ComponentName::KubeApiserver]);
    components.sort();
    components.dedup();
    let path = section.path("components");
    if components.is_empty() && !r.is_broken(&path) {
        r.problem(
            &path,
            Code::Malformed,
            "the list is empty",
            "Name a component, or remove the list.",
        );
    }
    FileSpec {
        content,
        sha256: actual.or(stated).unwrap_or_default(),
        components,
    }
}

fn is_file_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b".-_".contains(&b))
}

fn digest(scalar: Scalar<'_>) -> Result<String, Refusal> {
    let text = scalar.text;
    if text.len() == 64 && text.bytes().all(|b| b.is_ascii_hexdigit()) {
        return Ok(text.to_ascii_lowercase());
    }
    Err(Refusal::malformed(
        "is not a SHA-256 digest",
        "Copy it from `khactl config show`, or write content instead.",
    ))
}

fn component(scalar: Scalar<'_>) -> Result<ComponentName, Refusal> {
    let known = ComponentName::parse(&scalar.text.to_ascii_lowercase())
        .filter(|name| *name != ComponentName::Khavip);
    known.ok_or_else(|| {
        Refusal::malformed(
            "is not a control plane component",
            "Write etcd, kube-apiserver, kube-controller-manager or kube-scheduler.",
        )
    })
}

#[cfg(test)]
mod tests {
    use crate::spec::{ClusterSpec, SpecProblems, ValidSpec};

    fn parse(files: &str) -> Result<ValidSpec, SpecProblems> {
        ClusterSpec::parse(&format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: a}}\nspec:\n  vip: {{addresses: [10.77.0.100/24]}}\n  \
             controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  files: {{{files}}}\n"
        ))
    }

    #[test]
    fn the_stored_spec_has_the_digest_and_not_the_content() {
        let spec = parse("a.yaml: {content: hunter2}").unwrap();
        let stored = spec.to_yaml();
        assert!(!stored.contains("hunter2") && !format!("{spec:?}").contains("hunter2"));
        assert!(
            stored.contains("f52fbd32b2b3b86ff88ef6c490628285f482af15ddcb29541f94bcf526a3f6c7")
        );
        assert_eq!(ClusterSpec::parse(&stored).unwrap(), spec);
        assert_ne!(parse("a.yaml: {content: other}").unwrap(), spec);
    }

    #[test]
    fn an_unusable_file_is_refused_at_its_path() {
        let wrong_digest = format!("a: {{content: x, sha256: {}}}", "a".repeat(64));
        for (files, path) in [
            ("../a: {content: x}", "../a"),
            ("/etc/a: {content: x}", "/etc/a"),
            ("a: {}", "a.content"),
            ("a: {sha256: abc}", "a.sha256"),
            (&wrong_digest, "a.sha256"),
            ("a: {content: x, components: []}", "a.components"),
            ("a: {content: x, components: [khavip]}", "a.components[0]"),
        ] {
            let problems = parse(files).unwrap_err().problems;
            let path = format!("spec.files.{path}");
            assert!(
                matches!(&problems[..], [only] if only.path == path),
                "{files}: {problems:?}"
            );
        }
    }
}
