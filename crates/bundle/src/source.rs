//! The sources of binaries, and their URL layouts.

use std::path::PathBuf;

use crate::error::BundleError;

/// The Kubernetes binaries in a bundle. Each is a separate download.
pub(crate) const KUBERNETES: [&str; 4] = [
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "kubectl",
];
/// The binaries in every etcd release archive.
pub(crate) const ETCD: [&str; 2] = ["etcd", "etcdctl"];
/// Since etcd 3.5.
pub(crate) const ETCD_SINCE_3_5: &str = "etcdutl";

const KUBERNETES_SITE: &str = "https://dl.k8s.io";
const GITHUB: &str = "https://github.com";

/// Where binaries are fetched from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// The sites where the projects publish their releases.
    Upstream,
    /// One site with the paths of both: `/release/…` and `/OWNER/REPOSITORY/releases/download/…`.
    Mirror(String),
    /// A local directory of binaries, which may be an existing bundle.
    Directory(PathBuf),
}

impl Source {
    /// Parses the user's argument: absent, a URL or a directory.
    pub fn of(from: Option<&str>) -> Self {
        match from {
            None => Self::Upstream,
            Some(from) if from.starts_with("http://") || from.starts_with("https://") => {
                Self::Mirror(from.trim_end_matches('/').to_owned())
            }
            Some(from) => Self::Directory(PathBuf::from(from)),
        }
    }

    pub(crate) fn kubernetes_site(&self) -> &str {
        match self {
            Self::Mirror(site) => site,
            _ => KUBERNETES_SITE,
        }
    }

    /// The URL of a Kubernetes binary. Append `.sha256` for its checksum.
    pub(crate) fn kubernetes(&self, version: &str, arch: &str, binary: &str) -> String {
        let site = self.kubernetes_site();
        format!("{site}/release/{version}/bin/linux/{arch}/{binary}")
    }

    /// The directory of an etcd release.
    pub(crate) fn etcd(&self, version: &str) -> String {
        self.github("etcd-io/etcd", version)
    }

    /// The directory of a release on GitHub.
    pub(crate) fn github(&self, repository: &str, version: &str) -> String {
        let site = match self {
            Self::Mirror(site) => site,
            _ => GITHUB,
        };
        format!("{site}/{repository}/releases/download/v{version}")
    }
}

/// Validates a version such as `v1.30.1` or `1.31.0-rc.1`, and strips the `v`.
pub(crate) fn version(what: &'static str, text: &str) -> Result<String, BundleError> {
    let plain = text.strip_prefix('v').unwrap_or(text);
    let (numbers, rest) = plain
        .split_once('-')
        .map_or((plain, None), |(n, r)| (n, Some(r)));
    let parts: Vec<_> = numbers.split('.').collect();
    let number =
        |part: &&str| (1..=5).contains(&part.len()) && part.bytes().all(|b| b.is_ascii_digit());
    let word = |text: &str| {
        (1..=40).contains(&text.len())
            && text
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b == b'.' || b == b'-')
    };
    if parts.len() == 3 && parts.iter().all(number) && rest.is_none_or(word) {
        Ok(plain.to_owned())
    } else {
        Err(BundleError::Argument {
            what,
            value: text.to_owned(),
            advice: "use a release version, for example v1.34.3",
        })
    }
}

/// Validates a Debian architecture name, which upstream releases also use.
pub(crate) fn arch(text: &str) -> Result<String, BundleError> {
    if ["amd64", "arm64"].contains(&text) {
        Ok(text.to_owned())
    } else {
        Err(BundleError::Argument {
            what: "the architecture",
            value: text.to_owned(),
            advice: "khactl runs on amd64 and arm64",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_match_the_upstream_layout() {
        let upstream = Source::of(None);
        assert_eq!(
            upstream.kubernetes("v1.30.1", "amd64", "kubectl"),
            "https://dl.k8s.io/release/v1.30.1/bin/linux/amd64/kubectl"
        );
        assert_eq!(
            upstream.etcd("3.5.16"),
            "https://github.com/etcd-io/etcd/releases/download/v3.5.16"
        );
        let mirror = Source::of(Some("http://mirror:80/up/"));
        assert_eq!(
            mirror.etcd("3.5.16"),
            "http://mirror:80/up/etcd-io/etcd/releases/download/v3.5.16"
        );
        assert_eq!(
            Source::of(Some("/srv/x")),
            Source::Directory("/srv/x".into())
        );
    }

    #[test]
    fn invalid_versions_are_refused() {
        assert_eq!(version("x", "v1.30.1").unwrap(), "1.30.1");
        assert_eq!(version("x", "1.31.0-rc.1").unwrap(), "1.31.0-rc.1");
        for text in [
            "",
            "v",
            "1.30",
            "1.30.x",
            "1.30.1/../..",
            "1.30.1-",
            "1.30.1-a/b",
            "latest",
        ] {
            assert_eq!(version("x", text).unwrap_err().code(), "KHA1201", "{text}");
        }
    }
}
