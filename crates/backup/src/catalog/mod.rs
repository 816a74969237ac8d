//! What a target holds for one cluster, from object names alone.

mod branch;
mod choose;
mod coverage;
mod history;
mod retention;

use crate::names::{FULL_DIRECTORY, SEGMENT_DIRECTORY};
use crate::{FullName, Result, SegmentName, Target};

pub use choose::{Chain, Point};
pub use coverage::{Gap, Range};
pub use history::{Ancestor, History};
pub use retention::Retention;

/// The backups of one cluster on one target. The methods do not depend on the order of the fields' elements.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Catalog {
    /// The full backups and their sizes in bytes; oldest first when read from a target.
    pub fulls: Vec<(FullName, u64)>,
    /// The segments; in name order when read from a target.
    pub segments: Vec<SegmentName>,
}

/// Where continuous backup resumes on a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tail {
    /// The timeline's newest full backup.
    pub full: FullName,
    /// The highest revision that segments reach without a hole; `full.revision_from` if there are none.
    pub revision: i64,
    /// Whether segments exist beyond a hole.
    pub gap: bool,
}

impl Catalog {
    /// Lists a cluster's backups. Other files are ignored.
    pub async fn read(target: &dyn Target, cluster_id: &str) -> Result<Self> {
        let mut catalog = Self::read_fulls(target, cluster_id).await?;
        catalog.segments = list_segments(target, cluster_id, "", None).await?;
        Ok(catalog)
    }

    /// Lists all full backups, but only the segments of `timeline` from its newest full backup on.
    pub async fn read_tail(target: &dyn Target, cluster_id: &str, timeline: u64) -> Result<Self> {
        let mut catalog = Self::read_fulls(target, cluster_id).await?;
        if let Some((full, _)) = catalog.newest_full(timeline) {
            let after = SegmentName::prefix(timeline, full.revision_from);
            catalog.segments = list_segments(target, cluster_id, &after, Some(timeline)).await?;
        }
        Ok(catalog)
    }

    /// Lists only the full backups.
    pub async fn read_fulls(target: &dyn Target, cluster_id: &str) -> Result<Self> {
        let mut fulls = Vec::new();
        let mut visit = |name: &str, size| fulls.extend(FullName::parse(name).map(|n| (n, size)));
        let directory = format!("{cluster_id}/{FULL_DIRECTORY}");
        target.list(&directory, "", &mut visit).await?;
        fulls.sort_unstable();
        Ok(Self {
            fulls,
            segments: Vec::new(),
        })
    }

    /// The end of the newest chain of `timeline`; `None` if the timeline has no full backup.
    pub fn tail(&self, timeline: u64) -> Option<Tail> {
        let (full, _) = self.newest_full(timeline)?;
        let runs = self.runs(&[timeline]);
        let run = runs.iter().find(|run| run.continues(&full));
        let revision = run.map_or(full.revision_from, |run| run.last);
        Some(Tail {
            full,
            revision,
            gap: runs.iter().any(|run| run.last > revision),
        })
    }

    /// The highest revision in any name, restorable or not; 0 if the catalog is empty.
    pub fn highest_revision(&self) -> i64 {
        let fulls = self.fulls.iter().map(|(full, _)| full.revision);
        let segments = self.segments.iter().map(|segment| segment.last);
        fulls.chain(segments).max().unwrap_or(0)
    }

    /// The full backups of `timelines`, oldest first. Revisions decide, because hosts' clocks may differ.
    fn fulls_of(&self, timelines: &[u64]) -> Vec<(FullName, u64)> {
        let mut fulls = self.fulls.clone();
        fulls.retain(|(full, _)| timelines.contains(&full.timeline));
        fulls.sort_unstable_by_key(|(full, _)| (full.revision, *full));
        fulls
    }

    fn newest_full(&self, timeline: u64) -> Option<(FullName, u64)> {
        self.fulls_of(&[timeline]).pop()
    }
}

async fn list_segments(
    target: &dyn Target,
    cluster_id: &str,
    after: &str,
    timeline: Option<u64>,
) -> Result<Vec<SegmentName>> {
    let mut segments = Vec::new();
    let wanted = |name: &SegmentName| timeline.is_none_or(|timeline| timeline == name.timeline);
    let mut visit = |name: &str, _| segments.extend(SegmentName::parse(name).filter(wanted));
    let directory = format!("{cluster_id}/{SEGMENT_DIRECTORY}");
    target.list(&directory, after, &mut visit).await?;
    segments.sort_unstable();
    segments.shrink_to_fit();
    Ok(segments)
}
