//! Keeps a restore from making a revoked administrator's kubeconfig valid again. Whatever the
//! restored point, the administrators are the last known ones, and no other binding is restored.

use khactl_backup::{Catalog, FullName, Keys, Manifest, Segment, SegmentName, Target};
use khactl_host::HostError;
use khactl_host::etcd::{EtcdClient, KeyChange};
use khactl_model::state::{ADMIN_PREFIX, Admins};
use std::collections::BTreeSet;

use super::blocking;

/// Where a source has its last record of the administrators.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum LastRecord {
    /// In the archive that is being restored.
    Archive,
    Segment(SegmentName),
    /// In a later archive, or in another history.
    Unknown,
}

/// See [`khactl_backup::Context::admins`].
pub(super) fn to_bytes(admins: &Admins) -> Vec<u8> {
    if admins.is_empty() {
        return Vec::new();
    }
    serde_json::to_vec(admins).expect("it has text keys alone")
}

/// `all` is the whole source, `history` the part that is restored from, and `full` its archive.
pub(super) fn last_record(all: &Catalog, history: &Catalog, full: FullName) -> LastRecord {
    // Revisions only grow, also across a restore, so they decide before the clocks do.
    let position = |full: &FullName| (full.revision, full.created_at_ms);
    let last_full = all.fulls.iter().map(|(full, _)| position(full)).max();
    let last_segment = all.segments.iter().max_by_key(|it| (it.last, it.to_ms));
    match last_segment.filter(|it| Some((it.last, it.to_ms)) > last_full) {
        Some(name) if history.segments.contains(name) => LastRecord::Segment(*name),
        None if last_full == Some(position(&full)) => LastRecord::Archive,
        _ => LastRecord::Unknown,
    }
}

/// The administrators in a segment; `None` if it cannot be read or verified.
pub(super) async fn read(
    target: &dyn Target,
    name: SegmentName,
    manifest: &Manifest,
    keys: &Keys,
) -> Option<Admins> {
    let cluster_id = &manifest.description.cluster_id;
    let bytes = target.read(&name.path(cluster_id)).await.ok()?;
    let (keys, signer) = (keys.clone(), manifest.signer.clone());
    let segment = blocking(move || Segment::open(&bytes, &keys, &signer)).await;
    let segment = segment.ok();
    let segment = segment.filter(|it| it.cluster_id == *cluster_id && it.name() == name)?;
    match segment.context.unwrap_or_default().admins.as_slice() {
        [] => Some(Admins::new()),
        json => serde_json::from_slice(json).ok(),
    }
}

/// Deletes the administrators' bindings in restored data, except those of the groups `kept`.
pub(super) async fn delete_bindings(
    restored: &EtcdClient,
    storage_prefix: &str,
    kept: &BTreeSet<String>,
) -> Result<(), HostError> {
    let bindings = format!("{storage_prefix}clusterrolebindings/");
    for rest in restored.keys(&format!("{bindings}{ADMIN_PREFIX}")).await? {
        let name = format!("{ADMIN_PREFIX}{rest}");
        if !kept.contains(&name) {
            let deletion = KeyChange {
                revision: 0,
                key: format!("{bindings}{name}").into_bytes(),
                value: None,
                lease: 0,
            };
            restored.write(vec![deletion]).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_end_of_the_source_shows_who_has_been_revoked() {
        let full = |revision| FullName {
            created_at_ms: revision,
            timeline: 1,
            revision_from: revision,
            revision,
        };
        let segment = |last| SegmentName {
            timeline: 1,
            last,
            first: last,
            from_ms: last,
            to_ms: last,
        };
        let catalog = |fulls: &[i64], segments: &[i64]| {
            let mut catalog = Catalog::default();
            catalog.fulls.extend(fulls.iter().map(|at| (full(*at), 0)));
            catalog
                .segments
                .extend(segments.iter().copied().map(segment));
            catalog
        };
        for (all, expected) in [
            (catalog(&[10], &[]), LastRecord::Archive),
            (catalog(&[5, 10], &[9]), LastRecord::Archive),
            (
                catalog(&[10, 20], &[11, 21]),
                LastRecord::Segment(segment(21)),
            ),
            (catalog(&[10, 20], &[11]), LastRecord::Unknown),
        ] {
            assert_eq!(last_record(&all, &all, full(10)), expected);
        }
        let (all, history) = (catalog(&[10], &[11, 30]), catalog(&[10], &[11]));
        assert_eq!(last_record(&all, &history, full(10)), LastRecord::Unknown);
    }
}
