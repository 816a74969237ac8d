//! The model of a backup host and its target. The real code decides the lineage, where continuous backup resumes, the schedule,
//! retention, histories and the keys of a restore.

use khactl_backup::{
    Ancestor, Ancestry, Branch, Catalog, Cause, FullKind, FullName, Lineage, Point, Record,
    Retention, SegmentName, timeline,
};
use khactl_model::command::{Command, SealedSecret};
use khactl_model::spec::BackupSpec;
use khactl_model::state::{BackupRecord, ClusterState};
use khactl_model::status::{BackupStatus, ClusterStatus};
use khactl_plan::maintenance::backup::{describe, full_is_due, is_due, revision_bump};
use std::collections::BTreeMap;

use super::data::{self, Data, Database, keys_of};
use super::{Checked, Defect, ensure, restores};
use crate::fake::FakeCluster;

const RETENTION: Retention = Retention {
    count: 2,
    hourly: 0,
    daily: 0,
    weekly: 0,
    monthly: 0,
};
const FOREIGN_TIMELINE: u64 = 2;
const LINEAGE: &str = "backup-lineage";
/// Segments wait in the spool for this many rounds.
const SPOOLED: usize = 2;
/// The hourly schedule, and the time that a backup may take.
const OVERDUE_MS: i64 = 75 * 60_000;

#[derive(Clone)]
pub(super) struct Archive {
    pub timeline: u64,
    pub copy: Database,
    pub keys: Vec<String>,
}

/// Where the backup host's watch is.
#[derive(Clone, Copy)]
struct Shipper {
    host: u64,
    branch: Branch,
    revision: i64,
    at_ms: i64,
}

#[derive(Clone)]
pub(super) struct Target {
    pub hangs: bool,
    /// The backup host cannot take a full backup.
    pub lacks_room: bool,
    /// Segments stay in the spool.
    pub delays_uploads: bool,
    /// An operator asks for a full backup.
    pub is_requested: bool,
    /// The number of join tokens, each of which triggers a backup.
    pub tokens: u32,
    /// How far each host's clock is ahead.
    pub skew_s: BTreeMap<u64, i64>,
    spec: BackupSpec,
    pub catalog: Catalog,
    pub archives: BTreeMap<FullName, Archive>,
    /// The data that each segment was read from.
    pub segments: BTreeMap<SegmentName, Database>,
    /// The data of the object that was uploaded last.
    pub newest: Option<Database>,
    pub ancestry: Ancestry,
    shipper: Option<Shipper>,
    spool: Vec<SegmentName>,
    pub foreign: Option<FullName>,
    pub defect: Option<Defect>,
}

impl Target {
    pub(super) fn new(cluster: &FakeCluster, defect: Option<Defect>) -> Self {
        Self {
            hangs: false,
            lacks_room: false,
            delays_uploads: false,
            is_requested: false,
            tokens: 0,
            skew_s: BTreeMap::new(),
            spec: crate::backup::hourly(cluster).backup.clone().unwrap(),
            catalog: Catalog::default(),
            archives: BTreeMap::new(),
            segments: BTreeMap::new(),
            newest: None,
            ancestry: Ancestry::default(),
            shipper: None,
            spool: Vec::new(),
            foreign: None,
            defect,
        }
    }

    pub(super) fn archive(&self, newest: bool) -> Option<&Archive> {
        let own = self.catalog.own(&self.ancestry);
        let chain = if newest {
            own.choose_restorable()
        } else {
            own.choose(Point::Revision(own.ranges().first()?.from_revision))
        };
        (!self.hangs).then(|| &self.archives[&chain.unwrap().full])
    }

    /// A copy is restored on a clean host, and stores a full backup.
    pub(super) fn add_foreign(&mut self, cluster: &FakeCluster) {
        let Some(last) = self
            .ancestry
            .records
            .last()
            .filter(|_| self.foreign.is_none())
        else {
            return;
        };
        let branch = Branch {
            sequence: last.branch.sequence + 1,
            writer: FOREIGN_TIMELINE,
            former_writer: last.branch.writer,
            cause: Cause::CleanRestore,
            parent: last.timeline,
            fork_revision: 1,
        };
        let mut theirs = self.ancestry.clone();
        theirs.records.push(Record {
            timeline: FOREIGN_TIMELINE,
            branch,
        });
        self.catalog
            .lineage
            .extend(self.catalog.unpublished(&theirs));
        let created_at_ms = FullKind::Triggered.stamp(cluster.wall_s * 1000);
        let revision = revision_bump(0, self.catalog.highest_revision(), created_at_ms);
        let full = FullName {
            created_at_ms,
            timeline: FOREIGN_TIMELINE,
            revision_from: revision,
            revision,
        };
        self.catalog.fulls.push((full, 1));
        self.foreign = Some(full);
    }

    pub(super) fn restart_shipper(&mut self) {
        self.shipper = None;
    }

    pub(super) fn lose_uploads(&mut self) {
        self.spool.drain(..self.spool.len().saturating_sub(1));
        self.upload(0);
        self.restart_shipper();
    }

    /// The backup host is lost, with the segments that it has not uploaded.
    pub(super) fn lose_host(&mut self) {
        self.spool.clear();
        (self.delays_uploads, self.is_requested) = (false, false);
        self.restart_shipper();
    }

    /// The leader ships the changes, and takes a full backup if one is due.
    pub(super) fn back_up(&mut self, cluster: &mut FakeCluster, data: &mut Data) -> Checked {
        let host = cluster.leader_id;
        let now_ms = (cluster.wall_s + self.skew_s.get(&host).unwrap_or(&0)) * 1000;
        let is_able =
            !self.hangs && data::quorum(cluster).contains(&host) && !data.suspects.contains(&host);
        let copy = data.copy(cluster, host).filter(|_| is_able).cloned();
        let Some((copy, record)) = &copy.and_then(|copy| {
            let record = self.record(cluster, &copy, now_ms)?;
            Some((copy, record))
        }) else {
            self.upload(if self.hangs { usize::MAX } else { 0 });
            return self.check_status(&cluster.state, now_ms);
        };
        self.ship(host, record, copy, now_ms);
        let keys = keys_of(&cluster.state);
        let inputs = format!("{} {keys:?} {}", record.timeline, self.tokens);
        let is_requested = std::mem::take(&mut self.is_requested);
        if !is_requested && !full_is_due(&self.spec, &cluster.state, &inputs, now_ms) {
            return Ok(());
        }
        data.compare(cluster);
        if self.lacks_room || data.suspects.contains(&host) {
            return self.check_status(&cluster.state, now_ms);
        }
        let last = cluster.state.backups.last_full.as_ref();
        let scheduled = is_requested
            || last.is_none_or(|last| is_due(&self.spec.schedule, last.created_at_ms, now_ms));
        let counted = scheduled || self.defect == Some(Defect::CountsTriggeredBackups);
        let kind = if counted {
            FullKind::Counted
        } else {
            FullKind::Triggered
        };
        let (created_at_ms, revision) = (kind.stamp(now_ms), copy.revision);
        let full = FullName {
            created_at_ms,
            timeline: record.timeline,
            revision_from: revision,
            revision,
        };
        // Without a second member to compare with, nothing can show that this one is corrupt.
        let is_compared = cluster.comparison().hashes.len() > 1 && self.defect.is_none();
        ensure(copy.damage == 0 || !is_compared, || {
            format!("restorable data: the backup of cp{host} is corrupt")
        })?;
        self.check_clean_restore(&cluster.state, copy)?;
        self.catalog.fulls.push((full, 1));
        self.newest = Some(copy.clone());
        self.archives.insert(
            full,
            Archive {
                timeline: record.timeline,
                copy: Database {
                    damage: 0,
                    ..copy.clone()
                },
                keys,
            },
        );
        let host_name = data::name(host).to_owned();
        cluster.propose(Command::RecordBackup(BackupRecord {
            created_at_ms,
            host_name,
            revision,
            inputs,
        }));
        self.prune(scheduled)
    }

    /// Advances the lineage in the cluster state, and uploads it. `None` while etcd's data is being replaced.
    fn record(
        &mut self,
        cluster: &mut FakeCluster,
        copy: &Database,
        now_ms: i64,
    ) -> Option<Record> {
        let stored = cluster.state.secrets.get(LINEAGE);
        let stored = Lineage::decode(stored.map_or(&[], |secret| &secret.sealed));
        let recovery = cluster.facts[data::name(cluster.leader_id)]
            .etcd_recovery
            .as_ref();
        let lineage = stored.advance(&cluster.state, copy.etcd_id, recovery, 0)?;
        let record = lineage.current()?;
        assert_eq!(record.timeline, timeline(&cluster.state, copy.etcd_id));
        if lineage == stored
            && self
                .ancestry
                .timelines
                .last()
                .is_some_and(|last| last.timeline == record.timeline)
        {
            return Some(record);
        }
        cluster.propose(Command::SetSecret(SealedSecret {
            sealed: lineage.encode(),
            ..data::secret(LINEAGE, "")
        }));
        let is_known =
            |known: &Ancestor| lineage.records.iter().any(|r| r.timeline == known.timeline);
        self.ancestry
            .timelines
            .retain(|known| is_known(known) && known.timeline != record.timeline);
        self.ancestry.timelines.push(Ancestor {
            timeline: record.timeline,
            revision: copy.revision,
            from_ms: now_ms,
        });
        if self.defect != Some(Defect::InfersLineage) {
            self.ancestry.records = lineage.records;
            self.catalog
                .lineage
                .extend(self.catalog.unpublished(&self.ancestry));
        }
        Some(record)
    }

    fn ship(&mut self, host: u64, record: &Record, copy: &Database, now_ms: i64) {
        let running = self
            .shipper
            .filter(|found| (found.host, found.branch) == (host, record.branch));
        let (after, from_ms) = running.map_or_else(
            || (self.resume_after(record, copy), now_ms),
            |shipper| (shipper.revision, shipper.at_ms.min(now_ms)),
        );
        let name = SegmentName {
            timeline: record.timeline,
            last: copy.revision,
            first: after + 1,
            from_ms,
            to_ms: now_ms,
        };
        self.segments.insert(name, copy.clone());
        self.spool.push(name);
        self.upload(SPOOLED);
        self.shipper = Some(Shipper {
            host,
            branch: record.branch,
            revision: copy.revision,
            at_ms: now_ms,
        });
    }

    fn resume_after(&self, record: &Record, copy: &Database) -> i64 {
        let mut catalog = self.catalog.clone();
        catalog.segments.extend(&self.spool);
        let after = if self.defect == Some(Defect::ResumesAtNewestFull) {
            let tail = catalog.tail(&self.ancestry);
            tail.filter(|tail| tail.full.timeline == record.timeline)
                .map(|tail| tail.revision)
        } else {
            catalog.resume_after(&self.ancestry, copy.compacted, copy.revision)
        };
        after.unwrap_or(copy.revision)
    }

    /// Uploads all but the newest `kept` segments of the spool.
    pub(super) fn upload(&mut self, kept: usize) {
        if self.delays_uploads {
            return;
        }
        for name in self.spool.drain(..self.spool.len().saturating_sub(kept)) {
            self.catalog.segments.push(name);
            let copy = &self.segments[&name];
            // An earlier branch's segments can arrive after a later one's full backup.
            if self.newest.as_ref().is_none_or(|newest| {
                copy.forks.last().map(|f| f.1) >= newest.forks.last().map(|f| f.1)
            }) {
                self.newest = Some(copy.clone());
            }
        }
    }

    fn check_clean_restore(&self, state: &ClusterState, copy: &Database) -> Checked {
        let mut restored = crate::clean_restore::restore(state, 0).state;
        if self.defect == Some(Defect::SecondKeyReplacesFirst) {
            restored.secrets = state
                .secrets
                .values()
                .map(|secret| (secret.name.clone(), secret.clone()))
                .collect();
        }
        let keys = keys_of(&restored);
        ensure(copy.is_readable_with(&keys), || {
            format!(
                "restorable keys: a clean host has {keys:?} for {:?}",
                copy.secrets
            )
        })
    }

    fn prune(&mut self, may_shorten: bool) -> Checked {
        let listed = self.catalog.own(&self.ancestry).ranges();
        let paths = self.catalog.prunable(&RETENTION, "", &self.ancestry);
        if !paths.is_empty() {
            self.catalog
                .fulls
                .retain(|(full, _)| !paths.contains(&full.path("")));
            self.catalog
                .segments
                .retain(|segment| !paths.contains(&segment.path("")));
        }
        let own = self.catalog.own(&self.ancestry);
        let promised = if may_shorten { own.ranges() } else { listed };
        for range in &promised {
            for revision in [range.from_revision, range.to_revision] {
                restores::listed(&own, range, revision)?;
            }
        }
        let foreign = self.catalog.foreign(&self.ancestry).into_iter();
        let reported: Vec<_> = foreign
            .flat_map(|(_, part)| part.fulls)
            .map(|(full, _)| full)
            .collect();
        ensure(
            reported == self.foreign.as_slice() || self.defect == Some(Defect::InfersLineage),
            || {
                format!(
                    "green means safe: {reported:?} are reported as foreign, not {:?}",
                    self.foreign
                )
            },
        )
    }

    fn check_status(&self, state: &ClusterState, now_ms: i64) -> Checked {
        let newest_ms = self
            .archives
            .last_key_value()
            .map_or(now_ms, |(full, _)| full.created_at_ms);
        if now_ms - newest_ms <= OVERDUE_MS {
            return Ok(());
        }
        let mut status = ClusterStatus::default();
        describe(
            &mut status,
            BackupStatus::default(),
            Some(&self.spec),
            state,
            now_ms,
        );
        ensure(!status.problems.is_empty(), || {
            "green means safe: a missing backup is not reported".to_owned()
        })
    }
}
