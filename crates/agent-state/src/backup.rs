//! What this host's backup tasks share with its reports and with commands.

use khactl_errors::codes;
use khactl_model::status::Problem;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// How long a host keeps taking backups without confirmation from a leader. Longer than an election.
const ASSIGNMENT_TTL_MS: u64 = 10_000;

/// What a problem is about. Each is cleared by the next success of the same activity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Activity {
    /// Uploading spooled segments, which any host may still have to do.
    Upload,
    /// Taking or storing a full backup.
    Full,
    /// Listing a target.
    List,
    /// Checking that a target responds and has free space.
    Probe,
    /// Deleting old backups.
    Prune,
    /// Looking for backups that another cluster wrote.
    History,
    /// Looking for backups that a restore has passed over.
    Newer,
    /// Following etcd's changes.
    Ship,
    /// Keeping this host's built-in backup within its bound.
    Bound,
    /// Checking how much history that bound leaves.
    Range,
}

impl Activity {
    /// Whether other hosts than the backup host do it too.
    pub fn is_on_every_host(self) -> bool {
        matches!(self, Self::Upload | Self::Bound | Self::Range)
    }
}

#[derive(Debug, Default)]
pub struct BackupView {
    /// Held while this host takes a full backup for the targets.
    pub full: tokio::sync::Mutex<()>,
    /// Held during a drill.
    pub drill: tokio::sync::Mutex<()>,
    /// Asks the shipper to read the changes that a target lacks from etcd again.
    pub refill: tokio::sync::Notify,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// The backup host's id, and when the leader last named it.
    assignment: Option<(u64, u64)>,
    shipped_until_ms: Option<i64>,
    spooled_revision: Option<i64>,
    /// By target, or under the empty name.
    problems: BTreeMap<(String, Activity), Problem>,
    advisories: Vec<Problem>,
    /// The activities without a first result, each with the code of its problem; `None` unless this host takes the backups.
    pending: Option<BTreeMap<(String, Activity), &'static str>>,
}

impl BackupView {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The leader has named the host that takes the backups.
    pub fn learn_host(&self, host_id: Option<u64>, now_ms: u64) {
        self.inner().assignment = host_id.map(|id| (id, now_ms));
    }

    /// The backup host, if the leader has confirmed it recently.
    pub fn host(&self, now_ms: u64) -> Option<u64> {
        let (id, at_ms) = self.inner().assignment?;
        (now_ms.saturating_sub(at_ms) <= ASSIGNMENT_TTL_MS).then_some(id)
    }

    /// Changes up to that time have reached a target.
    pub fn shipped(&self, until_ms: i64) {
        let mut inner = self.inner();
        inner.shipped_until_ms = inner.shipped_until_ms.max(Some(until_ms));
    }

    /// The time up to which changes have reached a target.
    pub fn shipped_until_ms(&self) -> Option<i64> {
        self.inner().shipped_until_ms
    }

    /// The changes up to this revision are queued for every target.
    pub fn spooled(&self, revision: i64) {
        self.inner().spooled_revision = Some(revision);
    }

    /// `None` unless this host runs the continuous backup.
    pub fn spooled_revision(&self) -> Option<i64> {
        self.inner().spooled_revision
    }

    /// This host starts to take the backups for these targets.
    pub fn begin(&self, targets: &[&str]) {
        let mut pending =
            BTreeMap::from([((String::new(), Activity::Full), codes::BACKUP_FAILING)]);
        for target in targets {
            for (activity, code) in [
                (Activity::Probe, codes::TARGET_FAILING),
                (Activity::Full, codes::TARGET_FAILING),
                (Activity::Prune, codes::PRUNING_FAILED),
                (Activity::History, codes::FOREIGN_HISTORY),
                (Activity::Newer, codes::NEWER_BACKUPS),
            ] {
                pending.insert(((*target).to_owned(), activity), code);
            }
        }
        self.inner().pending = Some(pending);
    }

    /// The problems that have not been looked for since [`Self::begin`], as code and target.
    pub fn pending(&self) -> Option<Vec<(&'static str, String)>> {
        let pending = self.inner().pending.clone()?.into_iter();
        Some(pending.map(|((target, _), code)| (code, target)).collect())
    }

    /// Sets or clears the problem of an activity.
    pub fn note(&self, target: &str, activity: Activity, problem: Option<Problem>) {
        let (key, mut inner) = ((target.to_owned(), activity), self.inner());
        if let Some(pending) = &mut inner.pending {
            pending.remove(&key);
        }
        let Some(problem) = problem else {
            inner.problems.remove(&key);
            return;
        };
        if !inner.problems.contains_key(&key) && !is_of_absent_host(&problem) {
            tracing::warn!(code = problem.code, "{}", problem.text);
        }
        inner.problems.insert(key, problem);
    }

    /// Whether an activity has a problem in a target.
    pub fn is_failing(&self, target: &str, activity: Activity) -> bool {
        let key = (target.to_owned(), activity);
        self.inner().problems.contains_key(&key)
    }

    /// Clears the problems of the activities that have stopped.
    pub fn forget(&self, stopped: impl Fn(Activity) -> bool) {
        let mut inner = self.inner();
        inner
            .problems
            .retain(|(_, activity), _| !stopped(*activity));
        inner.spooled_revision.take_if(|_| stopped(Activity::Ship));
        if stopped(Activity::Full) {
            inner.advisories.clear();
            inner.pending = None;
        }
    }

    /// Replaces the advisories about what full backups lack.
    pub fn advise(&self, advisories: Vec<Problem>) {
        self.inner().advisories = advisories;
    }

    pub fn advisories(&self) -> Vec<Problem> {
        self.inner().advisories.clone()
    }

    /// One problem for each target and code.
    pub fn problems(&self) -> Vec<Problem> {
        let inner = self.inner();
        let all = inner.problems.iter().rev();
        let unique: BTreeMap<_, _> = all
            .filter(|(_, found)| !is_of_absent_host(found))
            .map(|((target, _), found)| ((target, &found.code), found))
            .collect();
        unique.into_values().cloned().collect()
    }
}

/// Whether a copy of the built-in backup fails only because its host does not answer. The status
/// names that host already, and the copy catches up when it returns.
fn is_of_absent_host(problem: &Problem) -> bool {
    problem.code == codes::TARGET_UNRESPONSIVE
}
