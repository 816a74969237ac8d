//! Takes full backups when they are due, and for a target that lacks the newest or has a gap after it.

use futures::future::join_all;
use khactl_backup::Catalog;
use khactl_model::spec::{BackupSpec, ValidSpec};
use khactl_plan::backup::full_is_due;
use khactl_plan::problem::BACKUP_FAILING;
use std::time::Duration;
use tokio::sync::watch;

use super::contents::Contents;
use super::create::{self, DOING};
use super::full;
use super::spool::Spool;
use super::targets::Place;
use crate::refused::{Refused, problem};
use crate::state::backup::Activity;
use crate::state::node::Node;
use crate::time;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How often the files that arguments name are read for changes.
const INPUTS_EVERY_MS: u64 = 30_000;
const FIRST_DELAY_MS: u64 = 5_000;
/// Between two listings of a healthy target.
const CHECK_MAX_MS: u64 = 5 * 60_000;
/// Between two listings of a failing one.
const RECHECK_MAX_MS: u64 = 30_000;
/// Between two full backups that fail: each reads the whole database.
const RETRY_MAX_MS: u64 = 10 * 60_000;

/// A delay that doubles. The default is over.
#[derive(Debug, Clone, Copy, Default)]
struct Backoff {
    until_ms: u64,
    delay_ms: u64,
}

impl Backoff {
    fn is_over(self) -> bool {
        time::boot_ms() >= self.until_ms
    }

    fn wait(&mut self, most_ms: u64) {
        self.delay_ms = (self.delay_ms * 2).clamp(FIRST_DELAY_MS, most_ms);
        self.until_ms = time::boot_ms() + self.delay_ms;
    }
}

/// Never returns. `starts` changes whenever the shipper has (re)started, which may have left a gap.
pub(super) async fn run(
    node: &Node,
    spec: &ValidSpec,
    backup: &BackupSpec,
    places: &[Place],
    spool: &Spool,
    mut starts: watch::Receiver<u64>,
) {
    let _ = starts.wait_for(|count| *count > 0).await;
    let (mut retry, mut checks) = (Backoff::default(), vec![Backoff::default(); places.len()]);
    let (mut inputs, mut inputs_due_ms) = (String::new(), 0);
    loop {
        if starts.has_changed().unwrap_or(false) {
            starts.mark_unchanged();
            checks.fill(Backoff::default());
        }
        let is_due = |inputs: &str| full_is_due(backup, &node.state(), inputs, time::wall_ms());
        if time::boot_ms() >= inputs_due_ms || (retry.is_over() && is_due(&inputs)) {
            inputs_due_ms = time::boot_ms() + INPUTS_EVERY_MS;
            // Files that cannot be read make a backup due, whose failure then says why.
            let gathered = Contents::gather(DOING, node, spec).await;
            inputs = gathered
                .map(|(contents, _)| contents.inputs())
                .unwrap_or_default();
        }
        if !is_due(&inputs) {
            retry = Backoff::default();
            let lacking = lacking(node, places, spool, &mut checks).await;
            if lacking.is_empty() {
                node.backup.note("", Activity::Full, None);
            } else {
                take(node, backup, &lacking, false).await;
            }
        } else if retry.is_over() {
            take(node, backup, places, true).await;
            checks.fill(Backoff::default());
            // Forgotten as soon as no backup is due.
            retry.wait(RETRY_MAX_MS);
        }
        time::pause(LOOK_EVERY).await;
    }
}

async fn take(node: &Node, backup: &BackupSpec, places: &[Place], record: bool) {
    let stored = full::store(node, backup, places, record, &|_, _| {}).await;
    for warning in stored.iter().flat_map(|stored| &stored.warnings) {
        tracing::warn!("{warning}");
    }
    // Each failing target has a problem of its own.
    let failure = stored
        .err()
        .filter(|failure| !failure.wrong.starts_with("target "));
    note_failure(node, Activity::Full, failure);
}

/// Sets or clears the problem that a backup cannot be taken from etcd.
pub(super) fn note_failure(node: &Node, activity: Activity, failure: Option<Refused>) {
    let found = failure.map(|mut failure| {
        BACKUP_FAILING.clone_into(&mut failure.code);
        problem(&node.member.host_name, &failure)
    });
    node.backup.note("", activity, found);
}

/// Lists the places whose turn it is, and gives those that need a full backup.
async fn lacking(
    node: &Node,
    places: &[Place],
    spool: &Spool,
    checks: &mut [Backoff],
) -> Vec<Place> {
    if !checks.iter().any(|check| check.is_over()) {
        return Vec::new();
    }
    let position = async { create::etcd(DOING, node).ok()?.position().await.ok() };
    let Some(position) = position.await else {
        return Vec::new();
    };
    let timeline = create::timeline(&node.state(), position.cluster_id);
    let newest_ms = node
        .state()
        .backups
        .last_full
        .as_ref()
        .map_or(0, |last| last.created_at_ms);
    let mut looks = Vec::new();
    for (place, check) in places
        .iter()
        .zip(checks)
        .filter(|(_, check)| check.is_over())
    {
        looks.push(async move {
            let catching_up = spool.has_backlog(place);
            let cluster_id = &node.member.cluster_id;
            let read = place.with(|target| async move {
                Catalog::read_tail(&*target, cluster_id, timeline).await
            });
            let catalog = read.await;
            place.note(node, Activity::List, catalog.as_ref().err());
            let Ok(catalog) = catalog else {
                check.wait(RECHECK_MAX_MS);
                return None;
            };
            let tail = catalog.tail(timeline);
            let lacks = tail.is_none_or(|tail| {
                tail.full.created_at_ms < newest_ms || (tail.gap && !catching_up)
            });
            if !lacks {
                place.note(node, Activity::Full, None);
            }
            check.wait(if lacks { RETRY_MAX_MS } else { CHECK_MAX_MS });
            lacks.then(|| place.clone())
        });
    }
    join_all(looks).await.into_iter().flatten().collect()
}
