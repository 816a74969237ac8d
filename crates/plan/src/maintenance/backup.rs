//! Decisions about backups: which host takes them, when one is due, what `status` shows, and the revision after a restore. Times are
//! milliseconds since the Unix epoch.

pub mod restore;
pub mod segments;

use khactl_errors::codes;
use khactl_model::component::ComponentName;
use khactl_model::facts::{ComponentState, Facts, HostReport};
use khactl_model::rehearsal;
use khactl_model::spec::{BUILT_IN, BackupSpec, Schedule, TargetSpec};
use khactl_model::state::{ClusterState, DrillResult, Host, Role};
use khactl_model::status::{BackupStatus, ClusterStatus, Problem};
use std::collections::BTreeMap;

use crate::cluster::cx::REPORT_FRESH_MS;
use crate::version::numbers;

/// How long a full backup may take to reach a target before it is overdue.
const GRACE_MS: i64 = 15 * 60_000;
const HOUR_MS: i64 = 3_600_000;
/// More revisions than a cluster can have served beyond the highest that is known.
const MIN_BUMP: i64 = 1_000_000_000;

/// The host that takes the backups: the leader, unless it is a witness, which lacks the API server's files.
pub fn backup_host(
    state: &ClusterState,
    reports: &BTreeMap<u64, (HostReport, u64)>,
    leader_id: u64,
) -> Option<u64> {
    let able = |host: &&Host| {
        let report = reports
            .get(&host.id)
            .filter(|(_, age_ms)| *age_ms <= REPORT_FRESH_MS);
        host.role == Role::ControlPlane
            && host.removal.is_none()
            && (host.id == leader_id || report.is_some())
    };
    let serves = |host: &Host| {
        let mut components = reports
            .get(&host.id)
            .into_iter()
            .flat_map(|(report, _)| &report.components);
        components
            .any(|found| found.name == ComponentName::Etcd && found.state == ComponentState::Ready)
    };
    let hosts = state.hosts.values().filter(able);
    hosts
        .min_by_key(|host| (host.id != leader_id, !serves(host), host.id))
        .map(|host| host.id)
}

/// Whether something that last ran at `last_ms` is due. Missed runs add up to one. A last run in the future means that a clock
/// was wrong, and must not suspend the schedule.
pub fn is_due(schedule: &Schedule, last_ms: i64, now_ms: i64) -> bool {
    last_ms > now_ms + GRACE_MS
        || schedule
            .next_after(last_ms)
            .is_some_and(|next| next <= now_ms)
}

/// Whether a full backup is due in every target. `inputs` is the digest of what it would hold besides etcd's data.
pub fn full_is_due(spec: &BackupSpec, state: &ClusterState, inputs: &str, now_ms: i64) -> bool {
    state.backups.last_full.as_ref().is_none_or(|last| {
        last.inputs != inputs || is_due(&spec.schedule, last.created_at_ms, now_ms)
    })
}

/// Whether the built-in backup needs a full backup of its own, because the spec's schedule has given
/// it none for longer than the default schedule would.
pub fn built_in_is_due(last_ms: i64, now_ms: i64) -> bool {
    now_ms - last_ms > 6 * HOUR_MS + GRACE_MS
}

/// Whether it is a problem that the bound of the built-in backup leaves only so much history.
pub fn is_short_history(history_ms: i64) -> bool {
    history_ms < 24 * HOUR_MS
}

/// Whether a restore on a clean host is so recent that an original which still runs may have stored no full backup since.
pub fn is_recent_restore(spec: &BackupSpec, restored_at_ms: i64, now_ms: i64) -> bool {
    let due_ms = spec.schedule.next_after(restored_at_ms);
    due_ms.is_some_and(|due_ms| now_ms <= due_ms + GRACE_MS)
}

/// Whether the scheduled drill is due. The first one follows the first backup.
pub fn drill_is_due(spec: &BackupSpec, state: &ClusterState, now_ms: i64) -> bool {
    let last = state.backups.last_drill.as_ref();
    state.backups.last_full.is_some()
        && spec.drill_schedule.as_ref().is_some_and(|schedule| {
            last.is_none_or(|last| is_due(schedule, last.started_at_ms, now_ms))
        })
}

/// By how much to raise a snapshot's revision so that it passes every revision ever served. `highest` is the highest that is
/// known. The clock in microseconds covers those that are not, such as the ones after an earlier restore of the same backup.
pub fn revision_bump(snapshot_revision: i64, highest: i64, now_ms: i64) -> i64 {
    let floor = highest.max(snapshot_revision).saturating_add(MIN_BUMP);
    floor.max(now_ms.saturating_mul(1000)) - snapshot_revision
}

/// A warning if etcd `ours` has a lower minor version than `theirs`, which wrote a snapshot.
pub fn older_etcd(theirs: &str, ours: &str) -> Option<String> {
    let minor = |version| numbers(version).map(|(major, minor, _)| (major, minor));
    (minor(ours)? < minor(theirs)?).then(|| {
        format!(
            "the snapshot is from etcd {theirs}, and the bundle's {ours} may not read it: use a bundle with the same minor version of etcd"
        )
    })
}

/// When the next full backup is due. The first one is due at once.
pub fn full_due_ms(spec: &BackupSpec, state: &ClusterState) -> Option<i64> {
    match &state.backups.last_full {
        Some(last) => spec.schedule.next_after(last.created_at_ms),
        None => state.specs.last().map(|spec| spec.at_ms),
    }
}

/// Adds backups to a status. `backup` comes with the signer, the host and how far changes have been shipped.
pub fn describe(
    status: &mut ClusterStatus,
    mut backup: BackupStatus,
    spec: Option<&BackupSpec>,
    state: &ClusterState,
    now_ms: i64,
) {
    let backups = &state.backups;
    backup.last_full.clone_from(&backups.last_full);
    backup.last_drill.clone_from(&backups.last_drill);
    // The advice below is wrong for a copy: its former hosts are still in service.
    if rehearsal::is_rehearsal(state) {
        status.advisories.insert(0, rehearsal::advisory());
        status.backup = Some(BackupStatus {
            host: None,
            ..backup
        });
        return;
    }
    if let Some(spec) = spec {
        let due_ms = full_due_ms(spec, state);
        backup.next_full_at_ms = due_ms;
        backup.targets = targets(spec, backup.host.as_deref());
        let is_on_hosts = |target: &TargetSpec| matches!(target, TargetSpec::Directory(directory) if directory.all_hosts);
        if spec.targets.values().all(is_on_hosts) {
            let text = "the backups are only on the control-plane hosts, and would be lost with \
                their disks";
            status
                .advisories
                .push(Problem::new(codes::NO_SCHEDULED_BACKUPS, text));
        }
        if let Some(due_ms) = due_ms.filter(|due_ms| now_ms > due_ms + GRACE_MS) {
            let text = format!(
                "a full backup has been overdue for {} minutes",
                (now_ms - due_ms) / 60_000
            );
            status
                .problems
                .push(Problem::new(codes::BACKUP_OVERDUE, text));
        }
        if let Some(drill) = &backups.last_drill {
            let text = format!(
                "the last backup drill {}: {}",
                drill.result.as_str(),
                drill.text
            );
            match drill.result {
                DrillResult::Passed => {}
                DrillResult::Failed => status
                    .problems
                    .push(Problem::new(codes::LAST_DRILL_FAILED, text).on(&drill.host_name)),
                DrillResult::Skipped => {
                    let text = format!("the last backup drill was skipped: {}", drill.text);
                    status
                        .advisories
                        .push(Problem::new(codes::LAST_DRILL_SKIPPED, text).on(&drill.host_name));
                }
            }
        }
    } else {
        backup.host = None;
        let text = "the cluster has no scheduled backups";
        status
            .advisories
            .push(Problem::new(codes::NO_SCHEDULED_BACKUPS, text).with_advice(
                "remove `builtIn: false` from `spec.backup`, or add a target; below feature level \
                 7, run `khactl upgrade features`",
            ));
    }
    if let Some(origin) = &backups.origin {
        let former = origin
            .former_hosts
            .keys()
            .cloned()
            .collect::<Vec<_>>()
            .join(", ");
        let mut text = format!(
            "the cluster was restored on a clean host. If a majority of its former hosts ({former}) returns, it can claim the \
             VIP, and their Kubernetes credentials stay valid until the CAs are rotated"
        );
        for reuse in state
            .hosts
            .values()
            .filter_map(|host| reused_address(state, host))
        {
            text = format!("{text}; {reuse}");
        }
        status
            .advisories
            .push(Problem::new(codes::CLUSTER_RESTORED, text));
    }
    status.backup = Some(backup);
}

/// Says of each target where it keeps the backups. `host` is the one that takes them.
fn targets(spec: &BackupSpec, host: Option<&str>) -> Vec<String> {
    const EVERYWHERE: &str = "on every control-plane host";
    let built_in = spec.built_in.then(|| format!("{BUILT_IN} ({EVERYWHERE})"));
    let named = spec.targets.iter().map(|(name, target)| {
        let (location, host) = (target.location(), host.unwrap_or("one host"));
        match target {
            TargetSpec::S3(_) => format!("{name} ({location})"),
            _ if target.is_share() => {
                format!("{name} ({location}, only on {host} unless it is a network share)")
            }
            TargetSpec::Directory(_) => format!("{name} ({location} {EVERYWHERE})"),
        }
    });
    built_in.into_iter().chain(named).collect()
}

/// A warning if a host has the address of one that the restored backup knew.
pub fn reused_address(state: &ClusterState, host: &Host) -> Option<String> {
    let mut former = state.backups.origin.as_ref()?.former_hosts.iter();
    let (name, address) = former.find(|(_, address)| **address == host.address)?;
    Some(format!(
        "{} reuses {address}, the address of the former host {name}, which would conflict with it if it returned",
        host.name
    ))
}

/// Advisories about what a restore or a recovery has left on a host.
pub fn host_advisories(host: &str, facts: &Facts) -> Vec<Problem> {
    let sized = facts.etcd_replaced.iter().zip(&facts.etcd_replaced_bytes);
    let replaced = sized.map(|(path, bytes)| {
        let mib = bytes.div_ceil(1 << 20);
        let name = path.rsplit('/').next().unwrap_or_default();
        if name.starts_with("staged-") {
            let text =
                format!("{path} ({mib} MiB) holds etcd data that a restore or a recovery prepared");
            let advice = "delete it if it remains when no restore or recovery is running";
            return Problem::new(codes::REPLACED_DATA, text)
                .on(host)
                .with_advice(advice);
        }
        let text = format!(
            "{path} ({mib} MiB) holds etcd data that a restore, a recovery or a repair set aside"
        );
        Problem::new(codes::REPLACED_DATA, text)
            .on(host)
            .fact("DIRECTORY", path)
    });
    let not_bumped = facts.etcd_recovery.iter().filter_map(|recovery| {
        let text = format!(
            "the last recovery could not raise etcd's revision, so resource versions may have gone \
             backwards: {}",
            recovery.not_bumped.as_ref()?
        );
        Some(Problem::new(codes::REVISION_NOT_BUMPED, text).on(host))
    });
    let without_log = facts.etcd_recovery.iter().filter_map(|recovery| {
        let loss = loss_without_log(recovery.revision, recovery.log_fault.as_ref()?);
        let text = format!("in the last recovery, {loss}");
        Some(Problem::new(codes::RECOVERED_WITHOUT_LOG, text).on(host))
    });
    replaced.chain(not_bumped).chain(without_log).collect()
}

/// What is lost when data comes from etcd's database file alone. `fault` may quote a log, so it comes last.
pub fn loss_without_log(revision: i64, fault: &str) -> String {
    format!(
        "etcd could not replay its log, so the data comes from its database file, which ends at revision {revision}. Later writes, \
         usually those of the last second, may be lost. The original files are kept. The cause: {fault}"
    )
}
