//! `spec.files`: configuration files that khad writes on every host.
//!
//! A stored spec holds only each file's digest. The content is a sealed secret that is named after the digest.

use std::fmt;

use sha2::{Digest, Sha256};

use super::fields::{Fields, Reader, Refusal, Scalar};
use super::form::text;
use super::problem::Code;
use super::rule::{Rule, custom};
use super::section::{Shape, Stored, section};
use super::{ClusterSpec, scalars};
use crate::component::ComponentName;

/// The names of the secrets that hold files begin with this.
pub const FILE_SECRET: &str = "file/";

const NAME_BYTES_MAX: usize = 100;

section! {
    /// One entry of `spec.files`.
    #[derive(Clone, Eq)]
    pub struct FileSpec {
        /// The text of the file. It is stored sealed, and `khactl config show` prints `sha256`
        /// instead.
        pub content: Option<String> = text(scalars::verbatim).optional().stored(Stored::Never),
        /// The SHA-256 digest of content that the cluster already stores. Required if `content` is
        /// not set.
        pub sha256: String =
            custom(Shape::Text, |r, file, name| r.value(file, name, String::new(), digest)),
        /// The components that get a copy of the file, and restart when it changes.
        pub components: Vec<ComponentName> = components(),
    }
    then complete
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

pub(super) fn check_name(r: &mut Reader, path: &str, name: &str) {
    if !is_file_name(name) {
        r.problem(
            path,
            Code::Malformed,
            "this is not a file name",
            "Use letters, digits, dots, dashes and underscores, without a directory, for example \
             audit-policy.yaml.",
        );
    }
}

fn components() -> Rule<Vec<ComponentName>> {
    let names = ComponentName::ALL
        .into_iter()
        .filter(|it| *it != ComponentName::Khavip);
    let shape = Shape::Words(names.map(|name| name.to_string()).collect()).list();
    let default = vec![ComponentName::KubeApiserver];
    Rule::new(shape, default.clone(), |r, file, name| {
        r.list(file, name, component)
    })
    .shown_default(default)
}

fn complete(r: &mut Reader, section: &Fields<'_>, read: &mut FileSpec) {
    let actual = read
        .content
        .as_ref()
        .map(|text| format!("{:x}", Sha256::digest(text)));
    if !section.has("content") && !section.has("sha256") {
        r.missing(
            &section.path("content"),
            "Write the text of the file after `content: |`.",
        );
    }
    if !read.sha256.is_empty() && actual.as_ref().is_some_and(|it| *it != read.sha256) {
        let message = "this is not the digest of content";
        r.problem(
            &section.path("sha256"),
            Code::Exclusive,
            message,
            "Remove it.",
        );
    }
    if let Some(actual) = actual {
        read.sha256 = actual;
    }
    read.components.sort();
    read.components.dedup();
    let path = section.path("components");
    if read.components.is_empty() && !r.is_broken(&path) {
        r.problem(
            &path,
            Code::Malformed,
            "the list is empty",
            "Name a component, or remove the list.",
        );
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
