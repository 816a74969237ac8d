//! `spec.backup`: where backups go, when they are taken, and how long they are kept.

use std::collections::BTreeMap;

use serde::Serialize;

use super::ClusterSpec;
use super::fields::{Fields, Reader, Refusal, Scalar};
use super::form::{flag, number, text};
use super::problem::Code;
use super::rule::custom;
use super::scalars;
use super::schedule::{self, Schedule};
use super::section::{Section, Shape, section};
use super::tree::Node;

/// The name of the built-in target. No target of the spec can have it, because it is no DNS label.
pub const BUILT_IN: &str = "builtIn";

section! {
    /// `spec.backup`
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct BackupSpec {
        /// Whether every control-plane host keeps a continuous backup of the last week in its data
        /// directory, beside the targets.
        pub built_in: bool = flag().or(true).omitted().level(7),
        /// The age public keys that backups are encrypted to; required with `targets`. Keep at
        /// least one private key outside the cluster.
        pub recipients: Vec<String> = text(recipient).list().at_most(16, "recipients"),
        /// When to take a full backup: a cron expression in UTC, with an optional leading field for
        /// seconds.
        pub schedule: Schedule = text(schedule)
            .or(Schedule::parse("0 */6 * * *").expect("the default is valid"))
            .example("@daily"),
        /// Whether to ship changes to the targets every few seconds between full backups.
        pub continuous: bool = flag().or(true),
        /// When to restore the newest backup into a throw-away control plane, as a cron expression.
        /// If unset, never.
        pub drill_schedule: Option<Schedule> = text(schedule).optional().example("30 3 * * 0"),
        /// Which full backups to keep in each target, each with the changes that follow it.
        pub retention: RetentionSpec = custom(Shape::of::<RetentionSpec>(), retention),
        /// Where to store backups, by name. Each target has either `directory`, with an optional
        /// `allHosts`, or `url`, with the optional `endpoint`, `region`, `virtualHosted`, `ca` and
        /// `instanceCredentials`.
        pub targets: BTreeMap<String, TargetSpec> = custom(target_shape().map(), targets)
            .at_most(8, "targets")
            .value_level(7, serde_json::json!({}), "spec.backup without targets"),
    }
    then check
}

impl BackupSpec {
    /// Whether etcd's changes are shipped anywhere.
    pub fn is_continuous(&self) -> bool {
        self.built_in || (self.continuous && !self.targets.is_empty())
    }
}

impl ClusterSpec {
    /// Whether the spec leaves the built-in backup on.
    pub fn has_built_in_backup(&self) -> bool {
        self.backup.as_ref().is_none_or(|backup| backup.built_in)
    }
}

section! {
    /// `spec.backup.retention`
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct RetentionSpec {
        /// Keep this many of the newest full backups.
        pub count: u32 = number("a backup count", 1..=1000).or(8),
        /// Also keep the last backup of each of this many hours.
        pub hourly: u32 = number("a backup count", 0..=1000).or(0),
        /// Also keep the last backup of each of this many days.
        pub daily: u32 = number("a backup count", 0..=1000).or(7),
        /// Also keep the last backup of each of this many weeks.
        pub weekly: u32 = number("a backup count", 0..=1000).or(4),
        /// Also keep the last backup of each of this many months.
        pub monthly: u32 = number("a backup count", 0..=1000).or(6),
    }
}

/// One of `spec.backup.targets`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum TargetSpec {
    Directory(DirectorySpec),
    S3(S3Spec),
}

section! {
    /// A directory on control-plane hosts.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct DirectorySpec {
        /// An absolute path on the host that takes the backups.
        pub directory: String = text(scalars::absolute_path)
            .required("Write an absolute path, for example /var/backups/khactl."),
        /// Whether every control-plane host keeps a copy in its own directory of that path.
        pub all_hosts: bool = flag().or(false),
    }
}

section! {
    /// A bucket of an S3-compatible service.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct S3Spec {
        /// `s3://BUCKET/PREFIX`.
        pub url: String = text(bucket_url).required("Write s3://BUCKET/PREFIX."),
        /// The URL of the service. If unset, Amazon S3.
        pub endpoint: Option<String> = text(endpoint).optional(),
        /// The region. If unset, us-east-1.
        pub region: Option<String> = text(scalars::text).optional(),
        /// Whether the bucket is addressed as part of the host name.
        pub virtual_hosted: bool = flag().or(false),
        /// A private CA for the endpoint, as PEM text.
        pub ca: Option<String> = text(certificate).optional(),
        /// Whether to get credentials from the cloud metadata service.
        pub instance_credentials: bool = flag().or(false),
    }
}

fn target_shape() -> Shape {
    Shape::Either(vec![Shape::of::<DirectorySpec>(), Shape::of::<S3Spec>()])
}

impl TargetSpec {
    /// Its path or URL.
    pub fn location(&self) -> &str {
        match self {
            Self::Directory(spec) => spec.directory.trim_end_matches('/'),
            Self::S3(spec) => spec.url.trim_end_matches('/'),
        }
    }

    pub(crate) fn same_location(&self, other: &Self) -> bool {
        let endpoint = |target: &Self| match target {
            Self::S3(spec) => spec.endpoint.clone(),
            Self::Directory(_) => None,
        };
        self.location() == other.location() && endpoint(self) == endpoint(other)
    }

    /// Whether it is one directory that all hosts are expected to see.
    pub fn is_share(&self) -> bool {
        matches!(self, Self::Directory(spec) if !spec.all_hosts)
    }
}

/// Recipients and targets need each other. Only the built-in target needs no recipient.
fn check(r: &mut Reader, backup: &Fields<'_>, read: &mut BackupSpec) {
    let (name, advice) = match (read.recipients.is_empty(), read.targets.is_empty()) {
        (true, false) => (
            "recipients",
            "Add the public key that `age-keygen` prints, for example [age1...].",
        ),
        (false, true) => (
            "targets",
            "Add one, for example hosts: {directory: /var/backups/khactl, allHosts: true}.",
        ),
        _ => return,
    };
    if !r.is_broken(&backup.path(name)) {
        r.missing(&backup.path(name), advice);
    }
}

fn retention(r: &mut Reader, backup: &Fields<'_>, name: &str) -> RetentionSpec {
    if let Some(text) = backup.node(name).and_then(Node::text) {
        let digits = text.trim_end_matches(|c: char| !c.is_ascii_digit());
        let number = digits.parse::<u16>().unwrap_or(14);
        let advice = format!(
            "Write {{count: {number}}} to keep the newest {number} backups, or {{daily: {number}}} to keep one for each of {number} days. \
             The other rules keep their defaults."
        );
        let refusal = Refusal::malformed("does not say which backups to keep", advice);
        r.refuse(&backup.path(name), text, refusal);
        return RetentionSpec::default();
    }
    r.read(backup, name)
}

fn targets(r: &mut Reader, backup: &Fields<'_>, field: &str) -> BTreeMap<String, TargetSpec> {
    let known = [DirectorySpec::names(), S3Spec::names()].concat();
    let mut read: BTreeMap<String, TargetSpec> = BTreeMap::new();
    for (name, fields) in r.named_sections(backup, field, &known) {
        let path = fields.path.clone();
        if !scalars::is_dns_label(&name) {
            let advice = "Use lower-case letters, digits and dashes, for example offsite.";
            r.problem(
                &path,
                Code::Malformed,
                "this is not a valid target name",
                advice,
            );
            continue;
        }
        let Some(found) = target(r, &path, &fields) else {
            continue;
        };
        if let Some((other, _)) = read.iter().find(|(_, other)| other.same_location(&found)) {
            let message = format!("it has the same location as target {other}");
            r.problem(&path, Code::Duplicate, message, "Keep one of the two.");
        }
        read.insert(name, found);
    }
    read
}

fn target(r: &mut Reader, path: &str, fields: &Fields<'_>) -> Option<TargetSpec> {
    let has_any = |names: Vec<&str>| names.iter().any(|name| fields.has(name));
    let is_s3 = has_any(S3Spec::names());
    if is_s3 == has_any(DirectorySpec::names()) {
        if !r.is_broken(path) {
            let advice = "Write either directory: PATH or url: s3://BUCKET/PREFIX, with the fields of that kind.";
            r.problem(
                path,
                Code::Malformed,
                "a target is either a directory or a bucket",
                advice,
            );
        }
        return None;
    }
    if is_s3 {
        let read = S3Spec::read(r, fields);
        (!read.url.is_empty()).then_some(TargetSpec::S3(read))
    } else {
        let read = DirectorySpec::read(r, fields);
        (!read.directory.is_empty()).then_some(TargetSpec::Directory(read))
    }
}

fn checked(
    scalar: Scalar<'_>,
    valid: bool,
    message: &str,
    advice: &str,
) -> Result<String, Refusal> {
    if valid {
        Ok(scalar.text.to_owned())
    } else {
        Err(Refusal::malformed(message, advice))
    }
}

fn recipient(scalar: Scalar<'_>) -> Result<String, Refusal> {
    let advice =
        "Write the X25519 public key that `age-keygen -y FILE` prints; it begins with age1.";
    if scalar.text.starts_with("AGE-SECRET-KEY-") {
        return Err(Refusal::secret("is a private key", advice));
    }
    let decoded = bech32::decode(scalar.text);
    let valid = decoded.is_ok_and(|(prefix, key)| prefix.as_str() == "age" && key.len() == 32);
    checked(scalar, valid, "is not an age public key", advice)
}

fn schedule(scalar: Scalar<'_>) -> Result<Schedule, Refusal> {
    Schedule::parse(scalar.text).map_err(|why| {
        Refusal::malformed(
            format!("is not a schedule: {why}"),
            schedule::advice(scalar.text),
        )
    })
}

fn bucket_url(scalar: Scalar<'_>) -> Result<String, Refusal> {
    let advice = "Write s3://BUCKET/PREFIX; the service's address belongs in endpoint, and credentials in `khactl backup credentials set`.";
    if scalar.text.contains('@') {
        return Err(Refusal::secret("contains credentials", advice));
    }
    let valid = scalar.text.strip_prefix("s3://").is_some_and(|rest| {
        let plain = |c: char| c.is_ascii_alphanumeric() || "._-=".contains(c);
        let mut parts = rest.trim_end_matches('/').split('/');
        parts.all(|part| !matches!(part, "" | "." | "..") && part.chars().all(plain))
    });
    checked(scalar, valid, "is not the URL of a bucket", advice)
}

fn endpoint(scalar: Scalar<'_>) -> Result<String, Refusal> {
    let advice =
        "Write https://HOST[:PORT]; credentials belong in `khactl backup credentials set`.";
    if scalar.text.contains('@') {
        return Err(Refusal::secret("contains credentials", advice));
    }
    let host = ["https://", "http://"]
        .iter()
        .find_map(|scheme| scalar.text.strip_prefix(scheme));
    let valid =
        host.is_some_and(|host| !host.is_empty() && host.bytes().all(|b| b.is_ascii_graphic()));
    checked(scalar, valid, "is not the URL of a service", advice)
}

fn certificate(scalar: Scalar<'_>) -> Result<String, Refusal> {
    let advice = "Paste the CA certificate's PEM text, as a block that begins with |.";
    if scalar.text.contains("PRIVATE KEY") {
        return Err(Refusal::secret("contains a private key", advice));
    }
    let valid = scalar.text.contains("-----BEGIN CERTIFICATE-----");
    checked(scalar, valid, "is not a PEM certificate", advice)
}

#[cfg(test)]
mod tests {
    use crate::spec::{ClusterSpec, Code};

    fn spec(backup: &str) -> String {
        let key = bech32::encode::<bech32::Bech32>(bech32::Hrp::parse("age").unwrap(), &[7; 32]);
        format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: a}}\nspec:\n  vip: {{addresses: [10.77.0.100/24]}}\n  \
             controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  backup: {{{}}}\n",
            backup.replace("KEY1", &key.unwrap())
        )
    }

    #[test]
    fn every_kind_of_target_survives_being_stored() {
        let read = ClusterSpec::parse(&spec(
            r#"recipients: [KEY1], drillSchedule: "@weekly", targets: {a: {directory: /a, allHosts: true},
                b: {url: "s3://b/c", endpoint: "http://10.0.0.1:9000", ca: "-----BEGIN CERTIFICATE-----\nx\n"}}"#,
        ))
        .unwrap();
        assert_eq!(ClusterSpec::parse(&read.to_yaml()).unwrap(), read);
        let backup = read.backup.as_ref().unwrap();
        assert!(backup.continuous && backup.retention.count == 8 && backup.targets.len() == 2);
    }

    #[test]
    fn the_built_in_backup_needs_no_setting_and_only_its_refusal_is_stored() {
        for (text, built_in) in [("drillSchedule: '@daily'", true), ("builtIn: false", false)] {
            let read = ClusterSpec::parse(&spec(text)).unwrap();
            assert_eq!(read.has_built_in_backup(), built_in);
            assert_eq!(read.to_yaml().contains("builtIn"), !built_in);
            assert_eq!(ClusterSpec::parse(&read.to_yaml()).unwrap(), read);
        }
    }

    #[test]
    fn errors_have_their_path_and_do_not_show_secrets() {
        let good = "recipients: [KEY1], targets: {a: {directory: /a}}";
        for (from, to, path, code) in [
            ("KEY1", "", "recipients", Code::Missing),
            ("KEY1", "age1typo", "recipients[0]", Code::Malformed),
            (
                "KEY1",
                "AGE-SECRET-KEY-1HUSH",
                "recipients[0]",
                Code::Malformed,
            ),
            ("a: {directory: /a}", "", "targets", Code::Missing),
            ("/a}", "/a, url: 's3://b'}", "targets.a", Code::Malformed),
            (
                "/a}",
                "/a}, b: {directory: /a/}",
                "targets.b",
                Code::Duplicate,
            ),
            (
                "directory: /a",
                "url: 's3://id:HUSH@b'",
                "targets.a.url",
                Code::Malformed,
            ),
            (
                "directory: /a",
                "url: 's3://b/../c'",
                "targets.a.url",
                Code::Malformed,
            ),
            (
                "directory: /a",
                "url: 's3://b', secretKey: HUSH",
                "targets.a.secretKey",
                Code::UnknownField,
            ),
            (
                "targets",
                "schedule: '0 0 31 2 *', targets",
                "schedule",
                Code::Malformed,
            ),
        ] {
            let found = ClusterSpec::parse(&spec(&good.replace(from, to))).unwrap_err();
            let seen: Vec<_> = found
                .problems
                .iter()
                .map(|p| (p.path.clone(), p.code))
                .collect();
            assert_eq!(seen, [(format!("spec.backup.{path}"), code)], "{to}");
            assert!(!found.to_string().contains("HUSH"), "{found}");
        }
    }
}
