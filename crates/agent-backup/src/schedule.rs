//! Takes full backups when they are due, and for a target that lacks the newest or has a gap after it.

use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use khactl_agent_state::backup::Activity;
use khactl_agent_state::error::{AgentError, problem};
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_backup::{Catalog, FullKind};
use khactl_errors::codes;
use khactl_model::spec::{BackupSpec, Schedule, ValidSpec};
use khactl_model::state::BackupRecord;
use khactl_model::status::Problem;
use khactl_plan::maintenance::backup::{self, full_is_due};
use tokio::sync::{mpsc, watch};

use super::contents::{Contents, DIGEST_DIGITS};
use super::create::CONTEXT;
use super::full::{self, Uploads};
use super::lineage;
use super::resume::Refill;
use super::spool::Spool;
use super::targets::BackupTarget;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often the files that arguments name are read for changes.
const INPUTS_EVERY_MS: u64 = 30_000;
const FIRST_DELAY_MS: u64 = 5_000;
/// The maximum interval between listings of a healthy target.
const CHECK_MAX_MS: u64 = 5 * 60_000;
/// The maximum interval between listings of a failing target.
const RECHECK_MAX_MS: u64 = 30_000;
/// The maximum retry delay for a full backup. It is long because each attempt reads the whole database.
const RETRY_MAX_MS: u64 = 10 * 60_000;

/// Exponential backoff. The default value has already elapsed.
#[derive(Debug, Clone, Copy, Default)]
struct Backoff {
    until_ms: u64,
    delay_ms: u64,
}

impl Backoff {
    fn has_elapsed(self) -> bool {
        time::boot_ms() >= self.until_ms
    }

    fn wait(&mut self, max_ms: u64) {
        self.delay_ms = (self.delay_ms * 2).clamp(FIRST_DELAY_MS, max_ms);
        self.until_ms = time::boot_ms() + self.delay_ms;
    }
}

/// When a target is listed next, and the hole that is being filled.
#[derive(Debug, Clone, Copy, Default)]
struct Check {
    backoff: Backoff,
    refill: Refill,
}

/// Never returns. `starts` changes whenever the shipper has (re)started, which may have left a gap.
pub(super) async fn run(
    member: &Member,
    spec: &ValidSpec,
    backup: &BackupSpec,
    targets: &[BackupTarget],
    spool: &Spool,
    starts: watch::Receiver<u64>,
) {
    let (sender, mut started) = mpsc::channel(1);
    let finish_uploads = async {
        let mut running = Uploads::new();
        loop {
            tokio::select! {
                Some(uploads) = started.recv() => running.extend::<Uploads<'_>>(uploads),
                Some(_) = running.next() => {}
            }
        }
    };
    tokio::select! {
        () = finish_uploads => {}
        () = take_when_due(member, spec, backup, targets, spool, starts, &sender) => {}
    }
}

/// Never returns. Sends unfinished uploads to `background`.
async fn take_when_due<'a>(
    member: &'a Member,
    spec: &ValidSpec,
    backup: &'a BackupSpec,
    targets: &[BackupTarget],
    spool: &Spool,
    mut starts: watch::Receiver<u64>,
    background: &mpsc::Sender<Uploads<'a>>,
) {
    let _ = starts.wait_for(|count| *count > 0).await;
    let (mut retry, mut checks) = (Backoff::default(), vec![Check::default(); targets.len()]);
    let (mut inputs, mut inputs_due_ms) = (String::new(), 0);
    let mut admins = member.cluster.state().people.groups();
    loop {
        // A revocation must not wait for the next reading of the inputs.
        let former = std::mem::replace(&mut admins, member.cluster.state().people.groups());
        if !former.is_subset(&admins) {
            inputs_due_ms = 0;
        }
        if starts.has_changed().unwrap_or(false) {
            starts.mark_unchanged();
            check_now(&mut checks);
        }
        let is_due =
            |inputs: &str| full_is_due(backup, &member.cluster.state(), inputs, time::wall_ms());
        if time::boot_ms() >= inputs_due_ms || (retry.has_elapsed() && is_due(&inputs)) {
            inputs_due_ms = time::boot_ms() + INPUTS_EVERY_MS;
            // Unreadable files make a backup due, and its failure then reports the cause.
            let gathered = Contents::gather(CONTEXT, &member.cluster, spec).await;
            let warnings;
            (inputs, warnings) = gathered
                .map(|(contents, warnings)| (contents.inputs(), warnings))
                .unwrap_or_default();
            advise(member, warnings);
        }
        if !is_due(&inputs) {
            retry = Backoff::default();
            let needing_full = needing_full(member, backup, targets, spool, &mut checks).await;
            if needing_full.is_empty() {
                member.backup.note("", Activity::Full, None);
            }
            for kind in [FullKind::Counted, FullKind::Triggered] {
                let of_kind = needing_full.iter().filter(|(_, wanted)| *wanted == kind);
                let targets: Vec<_> = of_kind.map(|(target, _)| target.clone()).collect();
                if !targets.is_empty() {
                    take(member, backup, &targets, kind, false, background).await;
                }
            }
        } else if retry.has_elapsed() {
            let last = member.cluster.state().backups.last_full.clone();
            let kind = kind_of_due(&backup.schedule, last.as_ref(), &inputs, time::wall_ms());
            take(member, backup, targets, kind, true, background).await;
            check_now(&mut checks);
            // The backoff is reset as soon as no backup is due.
            retry.wait(RETRY_MAX_MS);
        }
        time::tick(POLL_INTERVAL).await;
    }
}

fn check_now(checks: &mut [Check]) {
    for check in checks {
        check.backoff = Backoff::default();
    }
}

/// Why a full backup is due, given the digest of what it would hold.
fn kind_of_due(
    schedule: &Schedule,
    last: Option<&BackupRecord>,
    inputs: &str,
    now_ms: i64,
) -> FullKind {
    match last {
        Some(last) if backup::is_due(schedule, last.created_at_ms, now_ms) => FullKind::Counted,
        Some(last) if last.inputs.get(2 * DIGEST_DIGITS..) != inputs.get(2 * DIGEST_DIGITS..) => {
            FullKind::Milestone
        }
        Some(last) if last.inputs.get(..DIGEST_DIGITS) == inputs.get(..DIGEST_DIGITS) => {
            FullKind::Tokens
        }
        _ => FullKind::Triggered,
    }
}

async fn take<'a>(
    member: &'a Member,
    backup: &'a BackupSpec,
    targets: &[BackupTarget],
    kind: FullKind,
    record: bool,
    background: &mpsc::Sender<Uploads<'a>>,
) {
    let started = full::start(member, backup, targets, kind, record, &|_, _| {}).await;
    // Each failing target has a problem of its own.
    report_failure(member, Activity::Full, started.as_ref().err().cloned());
    if let Ok(started) = started {
        for warning in &started.warnings {
            tracing::warn!("{warning}");
        }
        let _ = background.send(started.uploads).await;
    }
}

/// Shows in `status` which files the backups lack.
fn advise(member: &Member, warnings: Vec<String>) {
    let advisories = warnings.into_iter().map(|text| {
        Problem::new(codes::FILE_NOT_BACKED_UP, text).on(&member.cluster.record.host_name)
    });
    member.backup.advise(advisories.collect());
}

/// Sets or clears the problem that a backup cannot be taken from etcd.
pub(super) fn report_failure(member: &Member, activity: Activity, failure: Option<AgentError>) {
    let found = failure.map(|mut failure| {
        codes::BACKUP_FAILING.clone_into(&mut failure.code);
        problem(&member.cluster.record.host_name, &failure)
    });
    member.backup.note("", activity, found);
}

/// Returns the targets that need a full backup, and its kind, among those due for a check.
async fn needing_full(
    member: &Member,
    backup: &BackupSpec,
    targets: &[BackupTarget],
    spool: &Spool,
    checks: &mut [Check],
) -> Vec<(BackupTarget, FullKind)> {
    // A target that fails its probe could not take a backup, and listing it could delay the next one.
    let is_due = |target: &BackupTarget, check: &Check| {
        check.backoff.has_elapsed()
            && !target.is_uploading()
            && !member.backup.is_failing(&target.id, Activity::Probe)
    };
    if !targets
        .iter()
        .zip(&*checks)
        .any(|(target, check)| is_due(target, check))
    {
        return Vec::new();
    }
    lineage::update(&member.cluster).await;
    let (ancestry, true) = &lineage::known(&member.cluster).await else {
        return Vec::new();
    };
    let timeline = ancestry.records.last().map(|record| record.timeline);
    let newest_ms = member
        .cluster
        .state()
        .backups
        .last_full
        .as_ref()
        .map_or(0, |last| last.created_at_ms);
    let mut listings = Vec::new();
    for (target, check) in targets
        .iter()
        .zip(checks)
        .filter(|(target, check)| is_due(target, check))
    {
        listings.push(async move {
            let catching_up = spool.has_backlog(target);
            let cluster_id = &member.cluster.record.cluster_id;
            let read = target.with(|backend| async move {
                Catalog::read_recent(&*backend, cluster_id, ancestry).await
            });
            let catalog = read.await;
            target.set_problem(member, Activity::List, catalog.as_ref().err());
            let Ok(catalog) = catalog else {
                check.backoff.wait(RECHECK_MAX_MS);
                return None;
            };
            let tail = catalog.tail(ancestry);
            let holes = catalog.holes(ancestry, backup.retention.count.min(2) as usize);
            // Segments may yet fill a hole.
            let is_filling = !holes.is_empty()
                && target.is_continuous
                && (catching_up || check.refill.advance(member, &target.id, &holes));
            let tail = tail.filter(|tail| Some(tail.full.timeline) == timeline);
            let lacks = tail.is_none_or(|tail| {
                tail.full.created_at_ms < newest_ms || (tail.gap && !is_filling)
            });
            if !lacks {
                target.set_problem(member, Activity::Full, None);
            }
            check
                .backoff
                .wait(match (lacks, is_filling && !catching_up) {
                    (true, _) => RETRY_MAX_MS,
                    (false, true) => FIRST_DELAY_MS,
                    (false, false) => CHECK_MAX_MS,
                });
            // Otherwise nothing would ever expire in a target that keeps missing the scheduled backups.
            let missed_counted = FullKind::of(newest_ms) == Some(FullKind::Counted)
                && tail.is_some_and(|tail| tail.full.created_at_ms < newest_ms);
            let kind = if missed_counted {
                FullKind::Counted
            } else {
                FullKind::Triggered
            };
            lacks.then(|| (target.clone(), kind))
        });
    }
    join_all(listings).await.into_iter().flatten().collect()
}
