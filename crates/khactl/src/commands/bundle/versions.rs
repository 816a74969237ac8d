//! Completes the versions that the command line leaves open.

use khactl_bundle::{Access, BackoffPolicy, Source};
use khactl_model::releases::{DEFAULT_KUBERNETES, Minor};

use super::failed;
use crate::cli::requested_minor;
use crate::failure::Failure;

/// Recorded for plain binaries without a manifest. A newer version would enable flags that they
/// may not support.
const UNDECLARED_KUBERNETES: &str = "v1.34.3";

/// The release without `--kubernetes`. A directory has only one.
pub(in crate::commands) fn default_kubernetes(source: &Source) -> String {
    match (source, source.manifest()) {
        (_, Some(manifest)) => manifest.kubernetes,
        (Source::Directory(_), None) => UNDECLARED_KUBERNETES.to_owned(),
        _ => DEFAULT_KUBERNETES.to_owned(),
    }
}

/// The release that a value of `--kubernetes` means. A full version needs no request.
pub(in crate::commands) fn kubernetes(wanted: &str, source: &Source) -> Result<String, Failure> {
    let Some(minor) = requested_minor(wanted) else {
        return Ok(wanted.to_owned());
    };
    Access::to(source)
        .and_then(|access| source.newest_patch(minor, &access, BackoffPolicy::default()))
        .map_err(failed("choose a Kubernetes release"))
}

/// The etcd release without `--etcd`; `None` for a directory that does not declare its version.
pub(in crate::commands) fn etcd(kubernetes: &str, source: &Source) -> Option<String> {
    if matches!(source, Source::Directory(_)) {
        let declared = source.manifest().map(|manifest| manifest.etcd);
        return declared.filter(|etcd| !etcd.is_empty());
    }
    Some(Minor::nearest_to(kubernetes).etcd.to_owned())
}
