//! Whether the versions in a bundle are compatible with each other and with khactl. Opening the bundle verifies that it matches the
//! spec, and that its binaries match its manifest.

use khactl_errors::codes;
use khactl_model::preflight::BundleVersions;
use khactl_model::releases::{ETCD, EtcdMinor};

use super::{Finding, Level};
use crate::version::{numbers, plain};

const CHECK: &str = "versions";

const ETCD_OLDEST: (u32, u32) = (3, ETCD[0].number);
const ETCD_NEWEST: (u32, u32) = (3, ETCD[ETCD.len() - 1].number);
const USE_NEWEST_PATCH: &str =
    "create the bundle with the newest etcd patch release: `khactl bundle create`";

/// These binaries must have the same version. A mix would amount to a half-finished upgrade.
const OF_KUBERNETES: [&str; 3] = [
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
];

/// Checks the versions in a bundle's manifest.
pub fn check(bundle: &BundleVersions) -> Vec<Finding> {
    let mut findings: Vec<Finding> = etcd(bundle).into_iter().collect();
    findings.extend(outdated_patch(bundle));
    findings.extend(mixed(bundle));
    if findings.is_empty() {
        findings.push(Finding::fine(
            CHECK,
            format!("Kubernetes {} with etcd {}", bundle.kubernetes, bundle.etcd),
        ));
    }
    findings
}

fn etcd(bundle: &BundleVersions) -> Option<Finding> {
    let BundleVersions {
        directory, etcd, ..
    } = bundle;
    let version = numbers(etcd);
    if version.is_none_or(|(major, minor, _)| (major, minor) < ETCD_OLDEST) {
        return Some(Finding::new(
            Level::Blocking,
            CHECK,
            codes::ETCD_TOO_OLD,
            format!(
                "the bundle {directory} contains etcd {etcd}, and joining hosts requires {}.{} or later",
                ETCD_OLDEST.0, ETCD_OLDEST.1
            ),
            "recreate the bundle with a newer etcd: `khactl bundle create`",
        ));
    }
    if version.is_some_and(|(major, minor, _)| (major, minor) > ETCD_NEWEST) {
        let (major, minor) = ETCD_NEWEST;
        return Some(Finding::new(
            Level::Blocking,
            CHECK,
            codes::ETCD_TOO_NEW,
            format!(
                "the bundle {directory} contains etcd {etcd}, and this khactl supports etcd only up to {major}.{minor}"
            ),
            "recreate the bundle with an older etcd: `khactl bundle create`",
        ));
    }
    let bad = version.is_some_and(|(major, minor, patch)| {
        EtcdMinor::of(major, minor).is_some_and(|row| patch < row.consistent)
    });
    bad.then(|| {
        Finding::new(
            Level::Warning,
            CHECK,
            codes::ETCD_VERSION_UNSAFE,
            format!(
                "the bundle {directory} contains etcd {etcd}, whose members can become inconsistent when they are killed"
            ),
            USE_NEWEST_PATCH,
        )
    })
}

fn outdated_patch(bundle: &BundleVersions) -> impl Iterator<Item = Finding> {
    let BundleVersions {
        directory, etcd, ..
    } = bundle;
    let row = numbers(etcd).and_then(|(major, minor, _)| EtcdMinor::of(major, minor));
    let rules = [
        (
            codes::ETCD_KNOWN_BUGS,
            row.map(|row| row.recommended),
            "has known bugs or vulnerabilities",
        ),
        (
            codes::ETCD_LACKS_WATCH_PROGRESS,
            row.map(|row| row.watch_progress),
            "keeps API servers from serving consistent reads from their cache",
        ),
    ];
    rules.into_iter().filter_map(move |(code, fixed, effect)| {
        let (major, minor, found) = numbers(etcd)?;
        let patch = fixed.filter(|patch| found < *patch)?;
        let text = format!(
            "the bundle {directory} contains etcd {etcd}, which {effect}; {major}.{minor}.{patch} fixes that"
        );
        Some(Finding::new(Level::Warning, CHECK, code, text, USE_NEWEST_PATCH))
    })
}

fn mixed(bundle: &BundleVersions) -> Option<Finding> {
    let expected = OF_KUBERNETES
        .map(|binary| (binary, bundle.kubernetes.as_str()))
        .into_iter()
        .chain([("etcd", bundle.etcd.as_str())]);
    let wrong: Vec<String> = expected
        .filter_map(|(binary, expected)| {
            let found = bundle.binaries.get(binary)?;
            (plain(found) != plain(expected)).then(|| format!("{binary} {found}, not {expected}"))
        })
        .collect();
    (!wrong.is_empty()).then(|| {
        Finding::new(
            Level::Warning,
            CHECK,
            codes::BUNDLE_VERSIONS_MIXED,
            format!(
                "the manifest of the bundle {} is inconsistent: {}",
                bundle.directory,
                wrong.join("; ")
            ),
            "recreate the bundle: `khactl bundle create`",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::super::levels_and_codes;
    use super::*;

    fn bundle(etcd: &str, apiserver: &str) -> BundleVersions {
        let binaries = [
            ("kube-apiserver", apiserver),
            ("kube-scheduler", "v1.30.1"),
            ("kubectl", "v1.29.0"),
            ("etcd", etcd),
        ];
        BundleVersions {
            directory: "/opt/bundle".to_owned(),
            kubernetes: "v1.30.1".to_owned(),
            etcd: etcd.to_owned(),
            binaries: binaries
                .map(|(name, version)| (name.to_owned(), version.to_owned()))
                .into(),
        }
    }

    #[test]
    fn etcd_is_checked_by_its_release() {
        let fine = &[(Level::Fine, "")][..];
        let [bad, bugs, progress] =
            ["KHA1152", "KHA1171", "KHA1172"].map(|code| (Level::Warning, code));
        for (etcd, expected) in [
            ("3.5.37", fine),
            ("v3.6.18", fine),
            ("3.4.31", fine),
            ("v3.6.0-rc.1", &[bugs]),
            ("3.6.17", &[bugs]),
            ("3.5.36", &[bugs]),
            ("3.7.4", &[bugs]),
            ("3.5.13", &[bugs]),
            ("3.5.12", &[bugs, progress]),
            ("3.5.3", &[bugs, progress]),
            ("3.5.2", &[bad, bugs, progress]),
            ("3.4.30", &[progress]),
            ("3.3.27", &[(Level::Blocking, "KHA1151")]),
            ("3.7.5", fine),
            ("3.8.0", &[(Level::Blocking, "KHA1154")]),
            ("none", &[(Level::Blocking, "KHA1151")]),
        ] {
            let found = check(&bundle(etcd, "1.30.1"));
            assert_eq!(levels_and_codes(&found), expected, "{etcd}");
        }
    }

    #[test]
    fn every_default_etcd_passes() {
        for row in khactl_model::releases::KUBERNETES {
            let found = check(&bundle(row.etcd, "1.30.1"));
            assert_eq!(levels_and_codes(&found), [(Level::Fine, "")], "{row:?}");
        }
    }

    #[test]
    fn a_binary_of_another_release_is_reported_except_kubectl() {
        let found = check(&bundle("3.5.37", "v1.29.9"));
        assert!(
            found[0]
                .finding
                .ends_with("inconsistent: kube-apiserver v1.29.9, not v1.30.1"),
            "{found:?}"
        );
        assert_eq!(levels_and_codes(&found), [(Level::Warning, "KHA1153")]);
    }
}
