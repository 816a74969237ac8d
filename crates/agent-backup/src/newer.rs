//! Looks for backups that are newer than the data of a restore or a recovery, before that changes anything. It only lists names.

mod places;

use std::path::Path;

use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::time;
use khactl_backup::{Cutoff, Cutoffs, End, Record};
use khactl_model::spec::ValidSpec;
use khactl_plan::maintenance::backup::segments::IDLE_MS;
use places::Places;

use super::lineage;
use super::source::Verified;

/// A serving cluster's targets are up to one segment behind, and may differ by that one.
const CURRENT_MS: i64 = IDLE_MS.cast_signed() + 10_000;
/// A target of a serving cluster that is this far behind has missed backups.
const STALE_MS: i64 = 120_000;

/// The restore for which to search.
pub struct Restore<'a> {
    pub verified: &'a Verified,
    /// The path or URL that it was read from.
    pub source: &'a str,
    /// The spec of the restored cluster.
    pub spec: &'a ValidSpec,
    pub running: Option<&'a Cluster>,
    /// This host's data directory, which may hold a built-in backup from before a reset.
    pub data_dir: &'a Path,
    /// The operator has named a time, a revision or a history.
    pub has_point: bool,
    /// The backup's signer was checked, or the operator has confirmed the restore.
    pub is_trusted: bool,
}

/// The result of the search.
pub struct Newer {
    /// Another place has data after the end of the source.
    pub is_found: bool,
    /// The note for the restored cluster, if newer data can turn up later.
    pub cutoffs: Option<Cutoffs>,
}

/// Returns the warnings too.
pub async fn than_backup(restore: &Restore<'_>) -> (Vec<String>, Newer) {
    let (verified, source) = (restore.verified, restore.source);
    let (full, contents) = (&verified.manifest.description, &verified.contents);
    let ((ancestry, is_serving), cutoffs): (_, Cutoffs) = match restore.running {
        Some(cluster) => (lineage::known(cluster).await, cluster.state().note()),
        None => (
            (lineage::past_of(verified).ancestry(), false),
            contents.state.note(),
        ),
    };
    let sequence = Record::parse_all(&full.lineage)
        .first()
        .map_or(0, |own| own.branch.sequence);
    let source_end = verified
        .history
        .end()
        .join(End::at(sequence, full.revision));
    let source_newest = verified.history.newest();
    let is_file = source_newest.is_none();
    let is_explicit = restore.has_point || is_file;
    let lag_ms = source_newest.map_or(i64::MAX, |newest| verified.listed_at_ms - newest.at_ms);

    let mut places = Places::new(&full.cluster_id);
    if let Some(cluster) = restore.running {
        places.add_own(cluster, restore.spec, true);
    }
    places.add_built_in(restore.data_dir);
    for spec in contents.state.readable_spec().iter().chain([restore.spec]) {
        places.add_of_backup(contents, spec, restore.is_trusted);
    }
    if is_file {
        places.add_around(Path::new(source)).await;
    }
    let (mut listed, mut warnings) = places.list().await;
    if !listed.iter().any(|(place, _)| place.starts_with(source)) {
        listed.push((source.to_owned(), verified.history.clone()));
    }

    let (mut decided, mut has_newer) = (source_end, false);
    for (place, catalog) in listed {
        let is_own = restore.running.is_some() && !ancestry.is_empty();
        let catalog = if is_own {
            catalog.own(&ancestry)
        } else {
            catalog
        };
        let newer = catalog.beyond(source_end).newest();
        // The operator of a serving cluster knows that it has data after the chosen point.
        let is_news = !is_serving || (lag_ms > CURRENT_MS && !restore.has_point);
        if let Some(newest) = newer.filter(|_| is_news) {
            has_newer = true;
            warnings.push(format!("{place} has newer data, up to {newest}, which this restore leaves out. To get it, restore from there instead"));
        }
        let passed_over = catalog.passed_over(&ancestry, &cutoffs).newest();
        if let Some(newest) =
            passed_over.filter(|newest| newest.revision != verified.origin.revision)
        {
            warnings.push(format!(
                "{place} has newer data than an earlier restore used, up to {newest}. To get it, restore from there with `--history {}`",
                newest.id
            ));
        }
        // An operator who asks for the latest state has not chosen to leave anything out.
        if is_explicit {
            decided = decided.join(catalog.end());
        }
    }
    // A serving cluster takes backups until the restore stops it, and the operator confirms that those changes are undone.
    let is_settled = is_serving && (is_explicit || (!has_newer && lag_ms < STALE_MS));
    let cutoff = Cutoff {
        origin: verified.origin,
        after: ancestry
            .records
            .last()
            .map_or(0, |last| last.branch.sequence),
        decided,
        at_ms: time::wall_ms(),
    };
    let newer = Newer {
        is_found: has_newer,
        cutoffs: (!is_settled).then(|| cutoffs.with(cutoff)),
    };
    (warnings, newer)
}

/// The warnings for a recovery from this host, whose data ends at `revision`.
pub async fn than_survivor(cluster: &Cluster, spec: &ValidSpec, revision: i64) -> Vec<String> {
    let mut places = Places::new(&cluster.record.cluster_id);
    places.add_own(cluster, spec, false);
    let (listed, mut warnings) = places.list().await;
    let ancestry = lineage::stored(cluster, &cluster.state())
        .unwrap_or_default()
        .ancestry();
    let sequence = ancestry.records.last().map_or(0, |own| own.branch.sequence);
    for (place, catalog) in listed {
        let newer = catalog.own(&ancestry).beyond(End::at(sequence, revision));
        warnings.extend(newer.newest().map(|newest| {
            format!(
                "this host's committed data ends at revision {revision}, and {place} has newer data, up to {newest}. To get it, restore from \
                 there with `--history {}` after the recovery, before the retention deletes it",
                newest.id
            )
        }));
    }
    warnings
}
