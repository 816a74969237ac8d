//! The lineage on a target: uploading it, checking it, and rebuilding it from the backups that repeat it.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::Path;

use futures::{StreamExt, stream};

use super::{Ancestry, Entry, Record};
use crate::files::{self, blocking, read_error, write_error};
use crate::{Catalog, FullName, Keys, Result, Segment, SegmentName, Signer, Target, read_archive};

const DOWNLOADS: usize = 8;

/// Uploads the entries of `ancestry` that the target lacks. Each is first written to a temporary file in the directory `scratch`.
pub async fn publish(
    target: &dyn Target,
    cluster_id: &str,
    ancestry: &Ancestry,
    signer: &Signer,
    scratch: &Path,
) -> Result<()> {
    let mut catalog = Catalog::default();
    catalog.read_lineage(target, cluster_id).await?;
    let is_takeover = |entry: &Entry| matches!(entry, Entry::Takeover(_));
    if catalog.unpublished(ancestry).iter().any(is_takeover) {
        catalog = Catalog::read(target, cluster_id).await?;
    }
    for entry in catalog.unpublished(ancestry) {
        let name = files::random_name().map_err(write_error(scratch))?;
        let file = scratch.join(format!("lineage-{name}"));
        let upload = async {
            let written = tokio::fs::write(&file, entry.sign(cluster_id, signer)).await;
            written.map_err(write_error(&file))?;
            target.put(&entry.path(cluster_id), &file).await
        };
        let uploaded = upload.await;
        let _ = tokio::fs::remove_file(&file).await;
        uploaded?;
    }
    Ok(())
}

/// What was wrong with a target's lineage.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Checked {
    /// The entries whose content is not their signature.
    pub damaged: Vec<Entry>,
    /// The timelines whose record was missing or wrong, and was taken from a backup.
    pub rebuilt: BTreeSet<u64>,
    /// The timelines of which no backup shows whether the record, or its absence, is right.
    pub unconfirmed: BTreeSet<u64>,
}

impl Checked {
    /// What the operator of a restore should know.
    pub fn warning(&self) -> Option<String> {
        let timelines: Vec<_> = self.rebuilt.iter().map(|id| format!("{id:016x}")).collect();
        (!timelines.is_empty()).then(|| {
            format!(
                "the target's lineage records of these timelines are missing or wrong, so those in the backups are used: {}",
                timelines.join(", ")
            )
        })
    }
}

impl Catalog {
    /// Drops the entries that cannot be read, and drops and returns those without a signature that `is_trusted`.
    pub async fn check_signatures(
        &mut self,
        target: &dyn Target,
        cluster_id: &str,
        is_trusted: &(dyn Fn(&Entry, &str) -> bool + Sync),
    ) -> Vec<Entry> {
        let entries = std::mem::take(&mut self.lineage);
        let mut reads = stream::iter(entries)
            .map(|entry| async move { (entry, target.read(&entry.path(cluster_id)).await) })
            .buffered(DOWNLOADS);
        let mut damaged = Vec::new();
        while let Some((entry, content)) = reads.next().await {
            match content.map(|content| entry.verify(cluster_id, &content)) {
                Ok(Ok(signer)) if is_trusted(&entry, &signer) => {
                    self.lineage.insert(entry);
                }
                Ok(_) => damaged.push(entry),
                Err(_) => {}
            }
        }
        damaged
    }

    /// [`Self::check_signatures`], and then compares each record that is not `known` with the one in a segment of its timeline.
    /// Unless `signers` is empty, the takeover of the newest known writer needs one of those fingerprints.
    /// With `scratch`, an unused path for a download and the bytes that fit there, an archive is read for a timeline that has neither
    /// segments nor a record.
    pub async fn check_lineage(
        &mut self,
        target: &dyn Target,
        cluster_id: &str,
        (keys, signers): (&Keys, &[String]),
        known: &[Record],
        scratch: Option<(&Path, u64)>,
    ) -> Checked {
        // Other writers may have had keys that this cluster never had.
        let own = known
            .last()
            .map(|record| record.branch.writer)
            .filter(|_| !signers.is_empty());
        let is_trusted = |entry: &Entry, signer: &str| {
            !matches!(entry, Entry::Takeover(found) if Some(found.writer) == own)
                || signers.iter().any(|own| own == signer)
        };
        let mut checked = Checked {
            damaged: self.check_signatures(target, cluster_id, &is_trusted).await,
            ..Checked::default()
        };
        let timelines = self.timelines();
        // A single timeline cannot be confused with another.
        let scratch = scratch.filter(|_| timelines.len() > 1);
        for timeline in timelines {
            if known.iter().any(|record| record.timeline == timeline) {
                continue;
            }
            let listed: Vec<_> = self.records().filter(|r| r.timeline == timeline).collect();
            let segments = self.samples(timeline);
            let mut repeated = in_segments(target, cluster_id, keys, &segments).await;
            let fulls = self.fulls.iter().copied();
            // 0.2.0 marks no kind, and repeats no record.
            let marked = fulls
                .filter(|(full, _)| full.timeline == timeline && full.kind().is_some())
                .max();
            if let Some((scratch, full)) = scratch.zip(marked)
                && repeated.is_none()
                && listed.len() != 1
            {
                repeated = in_archive(target, cluster_id, keys, full, scratch).await;
            }
            let was_read = repeated.is_some() || (segments.is_empty() && marked.is_none());
            let repeated = repeated.unwrap_or_default();
            match repeated.iter().find(|record| record.timeline == timeline) {
                Some(own) if listed == [*own] => {}
                Some(own) => {
                    checked.rebuilt.insert(timeline);
                    self.adopt(&[*own]);
                }
                None if was_read && listed.is_empty() => {}
                None => drop(checked.unconfirmed.insert(timeline)),
            }
            for record in repeated {
                if self.records().all(|r| r.timeline != record.timeline) {
                    self.adopt(&[record]);
                }
            }
        }
        self.adopt(known);
        checked
    }

    /// Excludes the timelines that only an unconfirmed record, or inference, makes the cluster's own. They neither count for the
    /// retention nor expire.
    #[must_use]
    pub fn without_unconfirmed(self, ancestry: &Ancestry, checked: &Checked) -> Self {
        let mut doubtful = self.own(ancestry).timelines();
        doubtful.retain(|timeline| {
            checked.unconfirmed.contains(timeline)
                && ancestry
                    .timelines
                    .iter()
                    .all(|own| own.timeline != *timeline)
        });
        self.filtered(|timeline, _| !doubtful.contains(&timeline))
    }

    /// Several segments of a timeline, because one may be damaged or come from a released agent.
    fn samples(&self, timeline: u64) -> Vec<SegmentName> {
        let mut all = self.segments.clone();
        all.retain(|segment| segment.timeline == timeline);
        all.sort_unstable();
        let mut samples: Vec<_> = [all.last(), all.get(all.len() / 2), all.first()]
            .into_iter()
            .flatten()
            .copied()
            .collect();
        samples.dedup();
        samples
    }
}

/// The records of the first segment that has any; `None` if no segment can be read.
async fn in_segments(
    target: &dyn Target,
    cluster_id: &str,
    keys: &Keys,
    names: &[SegmentName],
) -> Option<Vec<Record>> {
    let mut found = None;
    for name in names {
        let Ok(bytes) = target.read(&name.path(cluster_id)).await else {
            continue;
        };
        let keys = keys.clone();
        match blocking(move || Segment::lineage(&bytes, &keys)).await {
            Ok(records) if records.is_empty() => found = Some(records),
            Ok(records) => return Some(records),
            Err(_) => {}
        }
    }
    found
}

async fn in_archive(
    target: &dyn Target,
    cluster_id: &str,
    keys: &Keys,
    (full, size): (FullName, u64),
    (scratch, room): (&Path, u64),
) -> Option<Vec<Record>> {
    let (path, keys) = (full.path(cluster_id), keys.clone());
    let local = target.local_path(&path);
    if local.is_none() {
        if size > room {
            return None;
        }
        target.get(&path, scratch, &|_| ()).await.ok()?;
    }
    let scratch = scratch.to_owned();
    let read = blocking(move || {
        let file = local.as_ref().unwrap_or(&scratch);
        let input = File::open(file).map_err(read_error(file));
        let _ = files::remove_if_present(&scratch);
        read_archive(input?, &keys, None, &mut io::sink(), u64::MAX)
    });
    let description = read.await.ok()?.manifest.description;
    Some(Record::parse_all(&description.lineage))
}
