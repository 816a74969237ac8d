//! `spec.backup`: where backups go, when they are taken, and how long they are kept.

use std::collections::BTreeMap;

use serde::Serialize;

use super::ClusterSpec;
use super::fields::{Fields, Reader, Refusal, Scalar};
use super::problem::Code;
use super::scalars;
use super::schedule::{self, Schedule};
use super::tree::Node;

/// The name of the built-in target. No target of the spec can have it, because it is no DNS label.
pub const BUILT_IN: &str = "builtIn";
const TARGETS_MAX: usize = 8;
const RECIPIENTS_MAX: usize = 16;
const DEFAULT_SCHEDULE: &str = "0 */6 * * *";
const S3_FIELDS: [&str; 6] = [
    "url",
    "endpoint",
    "region",
    "virtualHosted",
    "ca",
    "instanceCredentials",
];

/// `spec.backup`
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(extend("required" = [])))]
pub struct BackupSpec {
    /// Whether every control-plane host keeps a continuous backup of the last week in its data
    /// directory, beside the targets. Requires feature level 7.
    #[serde(skip_serializing_if = "Clone::clone")]
    #[cfg_attr(feature = "schema", schemars(extend("default" = true)))]
    pub built_in: bool,
    /// The age public keys that backups are encrypted to; required with `targets`. Keep at least
    /// one private key outside the cluster.
    pub recipients: Vec<String>,
    /// When to take a full backup: a cron expression in UTC, with an optional leading field for seconds.
    #[cfg_attr(feature = "schema", schemars(with = "String", example = &"@daily", extend("default" = DEFAULT_SCHEDULE)))]
    pub schedule: Schedule,
    /// Whether to ship changes to the targets every few seconds between full backups.
    #[cfg_attr(feature = "schema", schemars(extend("default" = true)))]
    pub continuous: bool,
    /// When to restore the newest backup into a throw-away control plane, as a cron expression. If unset, never.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(with = "String", example = &"30 3 * * 0"))]
    pub drill_schedule: Option<Schedule>,
    /// Which full backups to keep in each target, each with the changes that follow it.
    pub retention: RetentionSpec,
    /// Where to store backups, by name. Each target has either `directory`, with an optional `allHosts`, or `url`, with
    /// the optional `endpoint`, `region`, `virtualHosted`, `ca` and `instanceCredentials`.
    #[cfg_attr(feature = "schema", schemars(with = "BTreeMap<String, TargetFields>"))]
    pub targets: BTreeMap<String, TargetSpec>,
}

impl Default for BackupSpec {
    fn default() -> Self {
        Self {
            built_in: true,
            recipients: Vec::new(),
            schedule: Schedule::parse(DEFAULT_SCHEDULE).expect("the default is valid"),
            continuous: true,
            drill_schedule: None,
            retention: RetentionSpec::default(),
            targets: BTreeMap::new(),
        }
    }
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

/// `spec.backup.retention`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(default))]
pub struct RetentionSpec {
    /// Keep this many of the newest full backups.
    #[cfg_attr(feature = "schema", schemars(range(min = 1, max = 1000)))]
    pub count: u32,
    /// Also keep the last backup of each of this many hours.
    #[cfg_attr(feature = "schema", schemars(range(min = 0, max = 1000)))]
    pub hourly: u32,
    /// Also keep the last backup of each of this many days.
    #[cfg_attr(feature = "schema", schemars(range(min = 0, max = 1000)))]
    pub daily: u32,
    /// Also keep the last backup of each of this many weeks.
    #[cfg_attr(feature = "schema", schemars(range(min = 0, max = 1000)))]
    pub weekly: u32,
    /// Also keep the last backup of each of this many months.
    #[cfg_attr(feature = "schema", schemars(range(min = 0, max = 1000)))]
    pub monthly: u32,
}

impl Default for RetentionSpec {
    fn default() -> Self {
        Self {
            count: 8,
            hourly: 0,
            daily: 7,
            weekly: 4,
            monthly: 6,
        }
    }
}

/// One of `spec.backup.targets`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum TargetSpec {
    Directory(DirectorySpec),
    S3(S3Spec),
}

/// A directory on control-plane hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(extend("required" = ["directory"])))]
pub struct DirectorySpec {
    /// An absolute path on the host that takes the backups.
    pub directory: String,
    /// Whether every control-plane host keeps a copy in its own directory of that path.
    pub all_hosts: bool,
}

/// A bucket of an S3-compatible service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(extend("required" = ["url"])))]
pub struct S3Spec {
    /// `s3://BUCKET/PREFIX`.
    pub url: String,
    /// The URL of the service. If unset, Amazon S3.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The region. If unset, us-east-1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// Whether the bucket is addressed as part of the host name.
    pub virtual_hosted: bool,
    /// A private CA for the endpoint, as PEM text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
    /// Whether to get credentials from the cloud metadata service.
    pub instance_credentials: bool,
}

/// Either kind of target.
#[cfg(feature = "schema")]
#[derive(schemars::JsonSchema)]
#[schemars(untagged)]
#[expect(dead_code, reason = "only its schema is used")]
enum TargetFields {
    Directory(DirectorySpec),
    S3(S3Spec),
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

pub(super) fn read(r: &mut Reader, spec: &Fields<'_>) -> Option<BackupSpec> {
    let known = [
        "builtIn",
        "recipients",
        "schedule",
        "continuous",
        "drillSchedule",
        "retention",
        "targets",
    ];
    let backup = r.section(spec, "backup", &known);
    if !spec.has("backup") {
        return None;
    }
    let default = BackupSpec::default();
    let read = BackupSpec {
        built_in: r.value(&backup, "builtIn", default.built_in, scalars::flag),
        recipients: r.list(&backup, "recipients", recipient).unwrap_or_default(),
        schedule: r.value(&backup, "schedule", default.schedule, schedule),
        continuous: r.value(&backup, "continuous", true, scalars::flag),
        drill_schedule: r.optional(&backup, "drillSchedule", schedule),
        retention: retention(r, &backup),
        targets: targets(r, &backup),
    };
    for (name, count, most, example) in [
        (
            "recipients",
            read.recipients.len(),
            RECIPIENTS_MAX,
            "Add the public key that `age-keygen` prints, for example [age1...].",
        ),
        (
            "targets",
            read.targets.len(),
            TARGETS_MAX,
            "Add one, for example hosts: {directory: /var/backups/khactl, allHosts: true}.",
        ),
    ] {
        let path = backup.path(name);
        // Each of the two needs the other. Only the built-in target needs no recipient.
        let is_needed = !(read.recipients.is_empty() && read.targets.is_empty());
        if count == 0 && is_needed && !r.is_broken(&path) {
            r.missing(&path, example);
        } else if count > most {
            let message = format!("there are {count} {name}");
            r.problem(
                &path,
                Code::OutOfRange,
                message,
                format!("Keep at most {most}."),
            );
        }
    }
    Some(read)
}

fn retention(r: &mut Reader, backup: &Fields<'_>) -> RetentionSpec {
    let known = ["count", "hourly", "daily", "weekly", "monthly"];
    let default = RetentionSpec::default();
    if let Some(text) = backup.node("retention").and_then(Node::text) {
        let digits = text.trim_end_matches(|c: char| !c.is_ascii_digit());
        let number = digits.parse::<u16>().unwrap_or(14);
        let advice = format!(
            "Write {{count: {number}}} to keep the newest {number} backups, or {{daily: {number}}} to keep one for each of {number} days. \
             The other rules keep their defaults."
        );
        let refusal = Refusal::malformed("does not say which backups to keep", advice);
        r.refuse(&backup.path("retention"), text, refusal);
        return default;
    }
    let section = r.section(backup, "retention", &known);
    let from = |least: u32| scalars::number("a backup count", least..=1000);
    RetentionSpec {
        count: r.value(&section, "count", default.count, from(1)),
        hourly: r.value(&section, "hourly", default.hourly, from(0)),
        daily: r.value(&section, "daily", default.daily, from(0)),
        weekly: r.value(&section, "weekly", default.weekly, from(0)),
        monthly: r.value(&section, "monthly", default.monthly, from(0)),
    }
}

fn targets(r: &mut Reader, backup: &Fields<'_>) -> BTreeMap<String, TargetSpec> {
    let known = [&["directory", "allHosts"][..], &S3_FIELDS].concat();
    let mut read: BTreeMap<String, TargetSpec> = BTreeMap::new();
    for (name, fields) in r.named_sections(backup, "targets", &known) {
        let path = backup.path(&format!("targets.{name}"));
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
    let is_s3 = S3_FIELDS.iter().any(|name| fields.has(name));
    if is_s3 == (fields.has("directory") || fields.has("allHosts")) {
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
    if !is_s3 {
        let advice = "Write an absolute path, for example /var/backups/khactl.";
        return Some(TargetSpec::Directory(DirectorySpec {
            all_hosts: r.value(fields, "allHosts", false, scalars::flag),
            directory: r.required(fields, "directory", advice, scalars::absolute_path)?,
        }));
    }
    Some(TargetSpec::S3(S3Spec {
        endpoint: r.optional(fields, "endpoint", endpoint),
        region: r.optional(fields, "region", scalars::text),
        virtual_hosted: r.value(fields, "virtualHosted", false, scalars::flag),
        ca: r.optional(fields, "ca", certificate),
        instance_credentials: r.value(fields, "instanceCredentials", false, scalars::flag),
        url: r.required(fields, "url", "Write s3://BUCKET/PREFIX.", bucket_url)?,
    }))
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
