//! What `khactl backup list` shows of one cluster on one target.

use serde::{Deserialize, Serialize};

use crate::{Ancestry, Catalog, Fork, Gap, History, Range};

/// The backups of one cluster on one target, or why they cannot be listed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// The target's name in the spec; empty for a source that the command line names.
    pub target: String,
    /// Its directory or URL.
    pub location: String,
    /// khactl's ID of the cluster.
    pub cluster_id: String,
    /// Why the target cannot be listed.
    pub error: Option<String>,
    /// Oldest first.
    pub fulls: Vec<ListedFull>,
    /// Oldest first.
    pub ranges: Vec<Range>,
    /// Oldest first.
    pub gaps: Vec<Gap>,
    /// For a target of the spec, the histories that are not this cluster's, which the fields above omit. For another source, all
    /// histories if there is more than one.
    #[serde(default)]
    pub histories: Vec<History>,
    /// The recorded restores and recoveries, oldest first.
    #[serde(default)]
    pub forks: Vec<Fork>,
}

/// A full backup, as its name describes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedFull {
    /// Its path on the target.
    pub path: String,
    /// When the snapshot was taken, in milliseconds since the Unix epoch.
    pub created_at_ms: i64,
    /// The lowest revision that it can be restored to.
    pub revision: i64,
    /// In bytes.
    pub size: u64,
}

impl Listing {
    /// The listing of the running cluster with this `ancestry`.
    pub fn of_own(
        name: &str,
        location: &str,
        cluster_id: &str,
        catalog: &Catalog,
        ancestry: &Ancestry,
    ) -> Self {
        if ancestry.is_empty() {
            return Self::of(name, location, cluster_id, catalog);
        }
        let foreign = catalog.foreign(ancestry).into_iter();
        Self {
            histories: foreign.map(|(history, _)| history).collect(),
            ..Self::of(name, location, cluster_id, &catalog.own(ancestry))
        }
    }

    /// The listing of a target that cannot be read.
    pub fn failed(name: &str, location: &str, cluster_id: &str, error: String) -> Self {
        Self {
            error: Some(error),
            ..Self::of(name, location, cluster_id, &Catalog::default())
        }
    }

    /// The listing of a catalog.
    pub fn of(name: &str, location: &str, cluster_id: &str, catalog: &Catalog) -> Self {
        let fulls = catalog.fulls.iter().map(|&(full, size)| ListedFull {
            path: full.path(cluster_id),
            created_at_ms: full.created_at_ms,
            revision: full.revision,
            size,
        });
        let histories = Some(catalog.histories()).filter(|all| all.len() > 1);
        Self {
            histories: histories.unwrap_or_default(),
            target: name.to_owned(),
            location: location.to_owned(),
            cluster_id: cluster_id.to_owned(),
            error: None,
            fulls: fulls.collect(),
            ranges: catalog.ranges(),
            gaps: catalog.gaps(),
            forks: catalog.forks(),
        }
    }
}
