//! Completes the versions that the command line leaves open.

use khactl_bundle::{Access, BackoffPolicy, Source};
use khactl_model::releases::Minor;

use super::failed;
use crate::cli::requested_minor;
use crate::failure::Failure;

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
