//! The model of a backup target. The schedule, retention, histories and the keys of a restore are decided by the real code.

use khactl_backup::{Ancestor, Catalog, FullKind, FullName, Point, Retention, SegmentName};
use khactl_model::command::Command;
use khactl_model::spec::BackupSpec;
use khactl_model::state::{BackupRecord, ClusterState};
use khactl_model::status::{BackupStatus, ClusterStatus};
use khactl_plan::maintenance::backup::{describe, full_is_due, is_due, revision_bump};
use std::collections::BTreeMap;

use super::data::{self, Data, Database, keys_of};
use super::{Checked, Defect, ensure};
use crate::fake::FakeCluster;

const RETENTION: Retention = Retention {
    count: 2,
    hourly: 0,
    daily: 0,
    weekly: 0,
    monthly: 0,
};
const FOREIGN_TIMELINE: u64 = 2;
/// The hourly schedule, and the time that a backup may take.
const OVERDUE_MS: i64 = 75 * 60_000;

#[derive(Clone)]
pub(super) struct Archive {
    pub copy: Database,
    pub keys: Vec<String>,
}

#[derive(Clone)]
pub(super) struct Target {
    pub hangs: bool,
    /// The number of join tokens, each of which triggers a backup.
    pub tokens: u32,
    spec: BackupSpec,
    pub catalog: Catalog,
    archives: BTreeMap<FullName, Archive>,
    ancestors: Vec<Ancestor>,
    /// The revision and the time up to which changes have been shipped.
    shipped: (i64, i64),
    foreign: Option<FullName>,
    defect: Option<Defect>,
}

impl Target {
    pub(super) fn new(cluster: &FakeCluster, defect: Option<Defect>) -> Self {
        Self {
            hangs: false,
            tokens: 0,
            spec: crate::backup::hourly(cluster).backup.clone().unwrap(),
            catalog: Catalog::default(),
            archives: BTreeMap::new(),
            ancestors: Vec::new(),
            shipped: (0, 0),
            foreign: None,
            defect,
        }
    }

    pub(super) fn archive(&self, newest: bool) -> Option<&Archive> {
        let own = self.catalog.own(&self.ancestors);
        let point = if newest {
            Point::Latest
        } else {
            Point::Revision(own.ranges().first()?.from_revision)
        };
        (!self.hangs).then(|| &self.archives[&own.choose(point).unwrap().full])
    }

    pub(super) fn add_foreign(&mut self, cluster: &FakeCluster) {
        let created_at_ms = FullKind::Triggered.stamp(cluster.wall_s * 1000);
        let revision = revision_bump(0, self.catalog.highest_revision(), created_at_ms);
        if self.foreign.is_none() {
            let full = FullName {
                created_at_ms,
                timeline: FOREIGN_TIMELINE,
                revision_from: revision,
                revision,
            };
            self.catalog.fulls.push((full, 1));
            self.foreign = Some(full);
        }
    }

    /// The leader ships the changes, and takes a full backup if one is due.
    pub(super) fn back_up(&mut self, cluster: &mut FakeCluster, data: &mut Data) -> Checked {
        let (host, now_ms) = (cluster.leader_id, cluster.wall_s * 1000);
        let is_able = !self.hangs
            && !cluster.state.restore_stops_api()
            && data::quorum(cluster).contains(&host)
            && !data.suspects.contains(&host);
        let Some(copy) = &data.copy(cluster, host).filter(|_| is_able).cloned() else {
            return self.check_status(&cluster.state, now_ms);
        };
        self.ship(copy, now_ms);
        let keys = keys_of(&cluster.state);
        let inputs = format!("{} {keys:?} {}", copy.timeline, self.tokens);
        if !full_is_due(&self.spec, &cluster.state, &inputs, now_ms) {
            return Ok(());
        }
        data.compare(cluster);
        if data.suspects.contains(&host) {
            return self.check_status(&cluster.state, now_ms);
        }
        let last = cluster.state.backups.last_full.as_ref();
        let scheduled =
            last.is_none_or(|last| is_due(&self.spec.schedule, last.created_at_ms, now_ms));
        let counted = scheduled || self.defect == Some(Defect::CountsTriggeredBackups);
        let kind = if counted {
            FullKind::Counted
        } else {
            FullKind::Triggered
        };
        let (created_at_ms, revision) = (kind.stamp(now_ms), copy.revision);
        let full = FullName {
            created_at_ms,
            timeline: copy.timeline,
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
        self.archives.insert(
            full,
            Archive {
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

    fn ship(&mut self, copy: &Database, now_ms: i64) {
        let Database {
            timeline, revision, ..
        } = *copy;
        if self
            .ancestors
            .last()
            .is_some_and(|last| last.timeline == timeline)
        {
            let (first, from_ms) = (self.shipped.0 + 1, self.shipped.1);
            self.catalog.segments.push(SegmentName {
                timeline,
                last: revision,
                first,
                from_ms,
                to_ms: now_ms,
            });
        } else {
            self.ancestors.push(Ancestor {
                timeline,
                revision,
                from_ms: now_ms,
            });
        }
        self.shipped = (revision, now_ms);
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
        let listed = self.catalog.own(&self.ancestors).ranges();
        let paths = self.catalog.prunable(&RETENTION, "", &self.ancestors);
        if !paths.is_empty() {
            self.catalog
                .fulls
                .retain(|(full, _)| !paths.contains(&full.path("")));
            self.catalog
                .segments
                .retain(|segment| !paths.contains(&segment.path("")));
        }
        let own = self.catalog.own(&self.ancestors);
        let promised = if may_shorten { own.ranges() } else { listed };
        for revision in promised
            .iter()
            .flat_map(|range| [range.from_revision, range.to_revision])
        {
            own.choose(Point::Revision(revision))
                .map_err(|error| format!("restorable range: {error}"))?;
        }
        let foreign = self.catalog.foreign(&self.ancestors).into_iter();
        let reported: Vec<_> = foreign
            .flat_map(|(_, part)| part.fulls)
            .map(|(full, _)| full)
            .collect();
        ensure(reported == self.foreign.as_slice(), || {
            format!(
                "green means safe: {reported:?} are reported as foreign, not {:?}",
                self.foreign
            )
        })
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
