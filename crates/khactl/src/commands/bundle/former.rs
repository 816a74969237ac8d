//! The defaults of earlier releases. A store, a directory or a mirror that was prepared for one of them has nothing newer.

use khactl_bundle::{Access, BundleError, BundleOptions, Contents, Imported, Source, host_arch};
use khactl_model::releases::DEFAULT_KUBERNETES;

use crate::cli::Format;
use crate::output::{Output, warn};

/// The default and the former ones, newest first.
pub(in crate::commands) const KUBERNETES: [&str; 3] = [DEFAULT_KUBERNETES, "v1.34.13", UNDECLARED];
/// What plain binaries without a manifest are taken for.
const UNDECLARED: &str = "v1.34.3";
const CONTAINERD: &str = "2.3.5";
const RUNC: &str = "1.4.3";
/// Each default, and the one before it.
const ETCD: [(&str, &str); 6] = [
    ("3.5.37", "3.5.36"),
    ("3.5.36", "3.5.33"),
    ("3.5.33", "3.5.30"),
    ("3.6.18", "3.6.17"),
    ("3.6.17", "3.6.14"),
    ("3.6.14", "3.5.30"),
];

/// The release without `--kubernetes`. The store takes precedence over the source, so that `init` resumes offline.
pub(in crate::commands) fn default_kubernetes(
    stored: &[Imported],
    source: &Source,
) -> &'static str {
    let is_stored = |version: &&str| {
        stored.iter().any(|bundle| {
            !bundle.is_for_nodes() && bundle.arch == host_arch() && bundle.kubernetes == *version
        })
    };
    if let Some(version) = KUBERNETES.into_iter().find(is_stored) {
        return version;
    }
    let mut defaults = KUBERNETES.into_iter();
    let offered = match source {
        Source::Upstream => None,
        Source::Directory(_) => match source.manifest() {
            Some(manifest) => defaults.find(|version| manifest.kubernetes == *version),
            None => Some(UNDECLARED),
        },
        // The download reports an unusable proxy.
        Source::Mirror(_) => Access::to(source)
            .ok()
            .and_then(|access| defaults.find(|version| !source.lacks_kubernetes(version, &access))),
    };
    offered.unwrap_or(DEFAULT_KUBERNETES)
}

/// Repeats `attempt` with a former default for each one that a mirror lacks. `etcd_named`: the user chose etcd's version.
pub(super) fn with_fallback<T>(
    options: &mut BundleOptions,
    etcd_named: bool,
    output: Output,
    attempt: impl Fn(&BundleOptions) -> Result<T, BundleError>,
) -> Result<T, BundleError> {
    let mut outcome = attempt(options);
    while let Err(BundleError::NotFound { url, .. }) = &outcome
        && options.source != Source::Upstream
        && let Some(version) = step_back(&mut options.contents, url, etcd_named)
    {
        if output.format == Format::Table {
            warn(&format!(
                "the mirror lacks {url}; trying {version}, which has known bugs"
            ));
        }
        match attempt(options) {
            // The error keeps naming the current default, which is the one to add to the mirror.
            Err(BundleError::NotFound { url, .. }) if url.contains(&format!("/v{version}/")) => {}
            next => outcome = next,
        }
    }
    outcome
}

/// Selects and returns the previous default of the project that `url` belongs to, unless the user chose its version.
fn step_back(contents: &mut Contents, url: &str, etcd_named: bool) -> Option<&'static str> {
    match contents {
        Contents::ControlPlane { etcd } if !etcd_named && url.contains("/etcd-io/etcd/") => {
            let (_, former) = ETCD
                .into_iter()
                .find(|(later, _)| *later == etcd.as_str())?;
            former.clone_into(etcd);
            Some(former)
        }
        Contents::ControlPlane { .. } => None,
        Contents::Nodes(options) => {
            let (_, version, former) = [
                (
                    "/containerd/containerd/",
                    &mut options.containerd,
                    CONTAINERD,
                ),
                ("/opencontainers/runc/", &mut options.runc, RUNC),
            ]
            .into_iter()
            .find(|(project, version, _)| version.is_none() && url.contains(project))?;
            *version = Some(former.to_owned());
            Some(former)
        }
    }
}

#[cfg(test)]
mod tests {
    use khactl_bundle::node::NodeOptions;
    use khactl_model::releases::DEFAULT_ETCD;

    use super::*;

    fn tried(mut contents: Contents, url: &str, etcd_named: bool) -> String {
        let versions: Vec<_> =
            std::iter::from_fn(|| step_back(&mut contents, url, etcd_named)).collect();
        versions.join(" ")
    }

    #[test]
    fn only_a_missing_default_is_replaced() {
        let etcd = |version: &str| Contents::ControlPlane {
            etcd: version.to_owned(),
        };
        let url = "/etcd-io/etcd/";
        assert_eq!(tried(etcd("3.5.37"), url, false), "3.5.36 3.5.33 3.5.30");
        assert_eq!(
            tried(etcd(DEFAULT_ETCD), url, false),
            "3.6.17 3.6.14 3.5.30"
        );
        assert_eq!(tried(etcd(DEFAULT_ETCD), url, true), "");
        assert_eq!(tried(etcd(DEFAULT_ETCD), "/release/", false), "");

        let nodes = || {
            Contents::Nodes(NodeOptions {
                runc: Some("1.5.1".to_owned()),
                ..NodeOptions::default()
            })
        };
        assert_eq!(tried(nodes(), "/containerd/containerd/", false), CONTAINERD);
        assert_eq!(tried(nodes(), "/opencontainers/runc/", false), "");
    }
}
