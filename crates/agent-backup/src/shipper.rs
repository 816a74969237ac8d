//! Continuous backup: follows every change in etcd and spools it in segments.

use std::sync::Arc;
use std::time::Duration;

use khactl_agent_state::backup::Activity;
use khactl_agent_state::error::{AgentError, host_error};
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_backup::{Change, Lineage, Mark, Recipients, SegmentBuilder, Signer, timeline};
use khactl_errors::codes;
use khactl_host::etcd::{EtcdClient, KeyChange, Position, Watched};
use khactl_model::spec::{BackupSpec, ValidSpec};
use khactl_model::state::ClusterState;
use khactl_plan::maintenance::backup::segments::Pace;
use khactl_plan::spec::encryption::storage_prefix;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use super::gaps::report_gap;
use super::schedule::report_failure;
use super::spool::Spool;
use super::targets::BackupTarget;
use super::{backup_error, blocking, context, create, lineage, resume};

const CONTEXT: &str = "back up etcd's changes";
/// Events carry no time, so the revision is noted this often. It is the resolution of `--to-time`.
const MARK_EVERY: Duration = Duration::from_millis(500);
const SEGMENT_BYTES: usize = 4 << 20;
/// A watch that is behind and delivers nothing for this long is replaced.
const STALL_MS: u64 = 15_000;
/// Shorter failures, such as an etcd restart or an election, are not reported.
const TOLERATED_MS: u64 = 15_000;
const RETRY_EVERY: Duration = Duration::from_secs(1);
/// Earlier versions can silently drop a delete at the revision of a compaction.
const ETCD_MIN_VERSION: [u32; 3] = [3, 5, 16];

/// More revisions than a watch can lag, and fewer than a restore or a recovery skips.
const LAG_MAX: i64 = 500_000;
/// A segment can follow a full backup of that many earlier sealing keys.
const ENDORSERS_MAX: usize = 4;

/// The changes and marks that are not spooled yet. They outlive the shipper, which is replaced whenever the spec changes.
pub(super) struct Unshipped {
    etcd_id: u64,
    builder: SegmentBuilder,
    /// The state at the last mark, which gives the timeline and its keys.
    state: Arc<ClusterState>,
    /// The lineage up to that timeline.
    lineage: Lineage,
    marked_ms: u64,
}

impl Unshipped {
    /// Whether `lineage` ends with the same etcd data. After a recovery in place, etcd's cluster ID does not tell.
    fn has_data_of(&self, lineage: &Lineage) -> bool {
        let branch = |lineage: &Lineage| {
            let record = lineage.current()?;
            Some((record.branch.writer, record.branch.sequence))
        };
        branch(&self.lineage) == branch(lineage)
    }
}

struct Shipper<'a> {
    member: &'a Member,
    spec: &'a ValidSpec,
    targets: &'a [BackupTarget],
    spool: &'a Spool,
    recipients: Recipients,
    started: &'a watch::Sender<u64>,
    building: &'a mut Option<Unshipped>,
    /// The revision up to which the last watch found the changes compacted or too large, until the next start is chosen; otherwise 0.
    unavailable: i64,
    /// When changes were last skipped, by the wall clock. That stays a problem until there is a later full backup.
    skipped_ms: Option<i64>,
    /// The first failure since the last segment.
    failing_ms: Option<u64>,
}

/// Never returns, unless continuous backup is off. Increments `started` whenever it has chosen a start revision.
pub(super) async fn run(
    member: &Member,
    spec: &ValidSpec,
    backup: &BackupSpec,
    targets: &[BackupTarget],
    spool: &Spool,
    started: &watch::Sender<u64>,
    building: &mut Option<Unshipped>,
) {
    // Another host may have shipped since.
    building.take_if(|left| time::boot_ms() > left.marked_ms + TOLERATED_MS);
    let ready = require_version(&create::bundle_facts(spec).1)
        .and_then(|()| create::recipients(&backup.recipients));
    let recipients = match ready {
        Ok(recipients) if backup.is_continuous() => recipients,
        ready => {
            report_failure(
                member,
                Activity::Ship,
                ready.err().filter(|_| backup.is_continuous()),
            );
            started.send_replace(1);
            return;
        }
    };
    if building.is_some() {
        started.send_replace(1);
    }
    let mut shipper = Shipper {
        member,
        spec,
        targets,
        spool,
        recipients,
        started,
        building,
        unavailable: 0,
        skipped_ms: None,
        failing_ms: None,
    };
    loop {
        if let Err(failure) = shipper.follow().await {
            // Spool the received changes now: they matter most when etcd has just failed.
            if shipper
                .building
                .as_ref()
                .is_some_and(|building| building.builder.has_changes())
            {
                let _ = shipper.spool_segment().await;
            }
            let now_ms = time::boot_ms();
            if now_ms > *shipper.failing_ms.get_or_insert(now_ms) + TOLERATED_MS {
                report_failure(member, Activity::Ship, Some(failure));
            }
            time::pause(RETRY_EVERY).await;
        }
    }
}

fn require_version(etcd: &str) -> Result<(), AgentError> {
    let version: Vec<u32> = etcd
        .trim_start_matches('v')
        .split('.')
        .map_while(|part| part.parse().ok())
        .collect();
    if version.as_slice() >= ETCD_MIN_VERSION.as_slice() {
        return Ok(());
    }
    Err(AgentError::new(
        codes::BACKUP_FAILING,
        CONTEXT,
        format!("it requires etcd 3.5.16 or later, and the bundle has {etcd:?}"),
        "upgrade etcd. Until then, you can set `continuous` and `builtIn` to false in spec.backup: the targets still get \
         full backups, but restoring one also requires that etcd version",
    ))
}

impl Shipper<'_> {
    /// Follows one member until that fails. Returns without an error if the watch has to begin elsewhere.
    async fn follow(&mut self) -> Result<(), AgentError> {
        let failed = |error| host_error(CONTEXT, &error);
        let suspects = create::suspects(self.member);
        let (etcd, position) = create::trusted_etcd(CONTEXT, self.member)?
            .current_member()
            .await
            .map_err(failed)?;
        let (etcd_id, state) = (position.cluster_id, self.member.cluster.state());
        let past = lineage::derive(&self.member.cluster, &state, position);
        let is_own = lineage::is_own_etcd(&self.member.cluster, &etcd)
            .await
            .map_err(failed)?;
        let past = past
            .filter(|_| is_own)
            .ok_or_else(|| lineage::unsettled(CONTEXT))?;
        self.building
            .take_if(|left| !left.has_data_of(&past.lineage));
        if self.building.is_none() {
            self.begin(state, past, position).await;
        }
        let mut watch = etcd.watch(self.revision() + 1).await.map_err(failed)?;
        let mut marks = interval(MARK_EVERY);
        marks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut current_ms = time::boot_ms();
        let prefix = storage_prefix(self.spec);
        let mut pace = Pace::new(prefix.as_deref().unwrap_or("/registry/"), current_ms);
        // The watch before this one may have left changes.
        pace.expedite(current_ms);
        let mut last_full = None;
        loop {
            tokio::select! {
                watched = watch.next() => match watched.map_err(failed)? {
                    Watched::Changes(of, changes) if of == etcd_id => {
                        current_ms = time::boot_ms();
                        for change in &changes {
                            pace.note(&change.key, current_ms);
                        }
                        self.push(changes)?;
                    }
                    Watched::Changes(..) => return Ok(()),
                    Watched::Compacted(revision) => {
                        self.unavailable = revision;
                        return self.begin_again().await;
                    }
                },
                () = self.member.backup.refill.notified() => return self.begin_again().await,
                _ = marks.tick() => {
                    if create::suspects(self.member) != suspects {
                        return Ok(());
                    }
                    if self.mark(&etcd).await? {
                        current_ms = time::boot_ms();
                    }
                }
            }
            let now_ms = time::boot_ms();
            if now_ms > current_ms + STALL_MS {
                return Err(AgentError::new(
                    codes::HOST_ACTION_FAILED,
                    CONTEXT,
                    "etcd's watch has stalled",
                    "see `khactl logs etcd`",
                ));
            }
            let Some(Unshipped { builder, .. }) = &self.building else {
                return Ok(());
            };
            // A full backup is a range of its own until the segments have reached it.
            let state = self.member.cluster.state();
            let full_ms = state.backups.last_full.as_ref().map(|it| it.created_at_ms);
            if std::mem::replace(&mut last_full, full_ms) != full_ms {
                pace.expedite(now_ms);
            }
            if pace.is_due(now_ms) || builder.bytes() >= SEGMENT_BYTES {
                self.spool_segment().await?;
                pace.cut(now_ms);
                self.failing_ms = None;
                if self.skipped_ms <= last_full {
                    report_failure(self.member, Activity::Ship, None);
                }
            }
        }
    }

    /// Continues after the lowest revision that a target needs.
    async fn begin(&mut self, state: Arc<ClusterState>, past: lineage::Past, position: Position) {
        let available = std::mem::take(&mut self.unavailable)..=position.revision;
        let after = resume::after(
            self.member,
            self.targets,
            self.spool,
            &past.ancestry(),
            available,
        )
        .await;
        let builder = SegmentBuilder::new(
            &self.member.cluster.record.cluster_id,
            timeline(&state, position.cluster_id),
            after,
            time::wall_ms(),
        );
        *self.building = Some(Unshipped {
            etcd_id: position.cluster_id,
            builder,
            state,
            lineage: past.lineage,
            marked_ms: time::boot_ms(),
        });
        self.started.send_modify(|count| *count += 1);
    }

    /// Spools what has arrived, and lets the next watch begin where the targets need it.
    async fn begin_again(&mut self) -> Result<(), AgentError> {
        self.spool_segment().await?;
        *self.building = None;
        Ok(())
    }

    fn revision(&self) -> i64 {
        self.building
            .as_ref()
            .map_or(0, |building| building.builder.revision())
    }

    fn push(&mut self, changes: Vec<KeyChange>) -> Result<(), AgentError> {
        let changes = changes.into_iter().map(|change| Change {
            revision: change.revision,
            key: change.key,
            deleted: change.value.is_none(),
            value: change.value.unwrap_or_default(),
            leased: change.lease != 0,
        });
        let Some(Unshipped { builder, .. }) = self.building.as_mut() else {
            return Ok(());
        };
        builder
            .push(changes.collect())
            .map_err(|error| backup_error(CONTEXT, &error))
    }

    /// Records the current revision, and returns whether the watch has reached it. The clock is read after the revision, so a restore
    /// to that time contains no later change.
    async fn mark(&mut self, etcd: &EtcdClient) -> Result<bool, AgentError> {
        let position = etcd
            .position()
            .await
            .map_err(|error| host_error(CONTEXT, &error))?;
        let same_data = |building: &&mut Unshipped| {
            building.etcd_id == position.cluster_id
                && position.revision - building.builder.revision() < LAG_MAX
        };
        if let Some(building) = self.building.as_mut().filter(same_data) {
            let state = self.member.cluster.state();
            let timeline = timeline(&state, building.etcd_id);
            if building
                .lineage
                .current()
                .is_none_or(|last| last.timeline != timeline)
            {
                // A new key changes the timeline between two segments, and leaves no hole.
                let past = lineage::derive(&self.member.cluster, &state, position);
                let same = past.filter(|past| building.has_data_of(&past.lineage));
                building.lineage = same.ok_or_else(|| lineage::unsettled(CONTEXT))?.lineage;
                building.builder.set_timeline(timeline);
            }
            (building.state, building.marked_ms) = (state, time::boot_ms());
            building.builder.mark(Mark {
                at_ms: time::wall_ms(),
                revision: position.revision,
            });
        }
        Ok(self.revision() >= position.revision)
    }

    /// Reading the changes again would fail in the same way until etcd compacts them, so the next watch begins after them.
    fn skip_if_lasting(&mut self, error: &khactl_backup::Error) -> AgentError {
        if let khactl_backup::Error::Unsealable { first, last, .. } = error {
            (self.unavailable, self.skipped_ms) = (*last, Some(time::wall_ms()));
            for target in self.targets {
                report_gap(self.member, &target.id, first - 1, &error.to_string());
            }
            report_failure(
                self.member,
                Activity::Ship,
                Some(backup_error(CONTEXT, error)),
            );
        }
        backup_error(CONTEXT, error)
    }

    async fn spool_segment(&mut self) -> Result<(), AgentError> {
        // Put back only once the segment is spooled. After a failure or a cancellation, its changes are read from etcd again.
        let Some(mut building) = self.building.take() else {
            return Ok(());
        };
        if let Some(mut segment) = building.builder.cut() {
            segment.lineage = building.lineage.repeated();
            let path = segment.name().path(&self.member.cluster.record.cluster_id);
            let (state, spec) = (Arc::clone(&building.state), self.spec.clone());
            let sealing = self.member.cluster.sealing_keys.of(&state);
            let recipients = self.recipients.clone().with_cluster(sealing.bytes());
            let sealed = blocking(move || {
                let signer = Signer::derive(sealing.bytes());
                let former = sealing.until_active().iter().rev().skip(1);
                segment.endorsements = former
                    .take(ENDORSERS_MAX)
                    .flat_map(|key| Signer::derive(key).endorse(&signer))
                    .collect();
                segment.context = Some(context::of(&state, &sealing, &spec));
                segment.seal(&recipients, &signer)
            });
            let bytes = sealed.await.map_err(|error| self.skip_if_lasting(&error))?;
            self.spool.add(self.member, &path, bytes).await?;
            self.member.backup.spooled(building.builder.revision());
        }
        *self.building = Some(building);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn continuous_backup_needs_an_etcd_whose_watch_drops_nothing() {
        for (version, accepted) in [
            ("3.4.23", false),
            ("3.5.9", false),
            ("", false),
            ("3.5.16", true),
            ("v3.6.0", true),
        ] {
            assert_eq!(require_version(version).is_ok(), accepted, "{version}");
        }
    }
}
