//! The latest report from each host. They exist only in the leader's memory, so a new leader collects them again (docs/internals/lease.md, M2).

use khactl_model::component::ComponentName;
use khactl_model::facts::{ComponentState, HostReport, VipMeasured};
use khactl_plan::REPORT_FRESH_MS;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// A lagging follower that still sends reports is stuck if its log has not advanced for this long.
const STUCK_MS: u64 = 10_000;
/// Longer than the interval of reports, and shorter than a follower waits for the leader's status.
const FIRST_REPORT_MS: u64 = 1_200;
/// How long a restarted agent waits for its first probes.
const FIRST_PROBE_MS: u64 = REPORT_FRESH_MS - 1_000;
/// The ages at which a report's successor is late, but may only be delayed by an agent's restart and its first probes.
pub(crate) const LATE_MS: Range<u64> = 2_000..REPORT_FRESH_MS + FIRST_PROBE_MS;

/// A follower that lacks entries of the leader's log.
#[derive(Debug, Clone, Copy)]
struct Lag {
    /// The last index that it holds.
    matched: u64,
    /// How many entries it lacks.
    behind: u64,
    /// Since when it has been at that index.
    since_ms: u64,
}

/// Reports by host id.
#[derive(Debug, Default)]
pub struct Reports {
    by_host: BTreeMap<u64, (HostReport, u64)>,
    /// The hosts whose Raft store is damaged, with the cause and the time of their last message.
    quarantined: BTreeMap<u64, (String, u64)>,
    /// The term in which this agent is the leader, and its start time.
    leading: Option<(u64, u64)>,
    /// The term and epoch for which a majority is fenced, and since when.
    min_epoch_majority: Option<((u64, u64), u64)>,
    /// The host that the rollout is updating, and since when.
    turn: Option<(u64, u64)>,
    /// The hosts that have never reported to this leader, and since when it has known of them.
    unheard: BTreeMap<u64, u64>,
    /// The followers that report and lack entries, by host id.
    lags: BTreeMap<u64, Lag>,
}

impl Reports {
    /// Stores a report received at boot time `now_ms`. Returns whether anything other than measurements has changed.
    pub fn insert(&mut self, report: HostReport, now_ms: u64) -> bool {
        let stable = without_measurements(&report);
        self.quarantined.remove(&report.host_id);
        let before = self.by_host.insert(report.host_id, (report, now_ms));
        before.is_none_or(|(before, _)| self::without_measurements(&before) != stable)
    }

    /// A host has no usable store, so its last report no longer holds. Without a cause it is about to rebuild the store.
    pub fn quarantine(&mut self, host_id: u64, cause: Option<String>, now_ms: u64) {
        self.by_host.remove(&host_id);
        self.quarantined.remove(&host_id);
        self.quarantined
            .extend(cause.map(|cause| (host_id, (cause, now_ms))));
    }

    /// The hosts that have reported a damaged store lately, with the cause.
    pub fn quarantined(&self, now_ms: u64) -> BTreeMap<u64, String> {
        self.quarantined
            .iter()
            .filter(|(_, (_, at_ms))| now_ms.saturating_sub(*at_ms) <= REPORT_FRESH_MS)
            .map(|(id, (cause, _))| (*id, cause.clone()))
            .collect()
    }

    /// Sets the term in which this agent is the leader, if any. Data from another term is dropped, even if the loss of leadership in
    /// between was never observed (M2).
    pub fn lead(&mut self, term: Option<u64>, now_ms: u64) {
        if term != self.leading.map(|(known, _)| known) {
            *self = Self {
                leading: term.map(|term| (term, now_ms)),
                ..Self::default()
            };
        }
    }

    /// Tracks since when a majority has reported the current epoch as its fence. A new term or epoch restarts the timer, because
    /// earlier observations do not apply to it.
    pub fn note_min_epoch(&mut self, majority: bool, (term, epoch): (u64, u64), now_ms: u64) {
        self.min_epoch_majority = match (majority, self.min_epoch_majority) {
            (true, Some((of, since))) if of == (term, epoch) => Some((of, since)),
            (true, _) => Some(((term, epoch), now_ms)),
            (false, _) => None,
        };
    }

    /// Tracks which host the rollout is updating, and since when.
    pub fn in_turn(&mut self, host_id: Option<u64>, now_ms: u64) {
        let known = self.turn.filter(|(known, _)| Some(*known) == host_id);
        self.turn = known.or(host_id.map(|host_id| (host_id, now_ms)));
    }

    /// Records each member's replication progress toward `last_log`. Lag time counts only while a host sends reports and has disk
    /// space, because a host that is down or full is reported separately.
    pub fn replicated(&mut self, matched: &BTreeMap<u64, u64>, last_log: u64, now_ms: u64) {
        let able = |id: &u64| {
            self.by_host.get(id).is_some_and(|(report, at_ms)| {
                !report.full && now_ms.saturating_sub(*at_ms) <= REPORT_FRESH_MS
            })
        };
        self.lags = matched
            .iter()
            .filter(|(id, matched)| **matched < last_log && able(id))
            .map(|(id, &matched)| {
                let unmoved = self.lags.get(id).filter(|lag| lag.matched == matched);
                let lag = Lag {
                    matched,
                    behind: last_log - matched,
                    since_ms: unmoved.map_or(now_ms, |lag| lag.since_ms),
                };
                (*id, lag)
            })
            .collect();
    }

    /// The followers whose replication is stuck, with the number of entries that each lacks.
    pub fn stuck_followers(&self, now_ms: u64) -> BTreeMap<u64, u64> {
        self.lags
            .iter()
            .filter(|(_, lag)| now_ms.saturating_sub(lag.since_ms) >= STUCK_MS)
            .map(|(id, lag)| (*id, lag.behind))
            .collect()
    }

    /// Of these hosts, those that have never reported to this leader, each with how long it has known of them.
    pub fn unheard(&mut self, hosts: impl Iterator<Item = u64>, now_ms: u64) -> BTreeMap<u64, u64> {
        let unheard = hosts.filter(|id| !self.by_host.contains_key(id));
        self.unheard = unheard
            .map(|id| (id, self.unheard.get(&id).copied().unwrap_or(now_ms)))
            .collect();
        self.unheard
            .iter()
            .map(|(id, since_ms)| (*id, now_ms.saturating_sub(*since_ms)))
            .collect()
    }

    /// When the rollout reached the host that it is updating.
    pub fn turn_since_ms(&self) -> Option<u64> {
        self.turn.map(|(_, since)| since)
    }

    /// When this agent became the leader.
    pub fn leading_since_ms(&self) -> Option<u64> {
        self.leading.map(|(_, since_ms)| since_ms)
    }

    /// Whether this leader is so new that the first report of one of these hosts may still be on its way.
    pub fn is_collecting(&self, mut hosts: impl Iterator<Item = u64>, now_ms: u64) -> bool {
        self.leading_since_ms()
            .is_some_and(|since_ms| now_ms < since_ms + FIRST_REPORT_MS)
            && hosts.any(|id| !self.by_host.contains_key(&id))
    }

    /// Whether a host has stopped reporting so recently that its agent may only be restarting.
    pub fn has_late_host(&self, now_ms: u64) -> bool {
        self.by_host
            .values()
            .any(|(_, at_ms)| LATE_MS.contains(&now_ms.saturating_sub(*at_ms)))
    }

    /// Since when a majority has reported the present epoch as its fence.
    pub fn min_epoch_majority_since_ms(&self) -> Option<u64> {
        self.min_epoch_majority.map(|(_, since)| since)
    }

    /// The hosts that recently reported that their API server fails its readiness probe.
    pub fn unready(&self, now_ms: u64) -> BTreeSet<u64> {
        self.by_host
            .iter()
            .filter(|(_, (_, at_ms))| now_ms.saturating_sub(*at_ms) <= REPORT_FRESH_MS)
            .filter(|(_, (report, _))| report.unready)
            .map(|(id, _)| *id)
            .collect()
    }

    /// The latest time up to which any host knows that changes have been backed up.
    pub fn shipped_until_ms(&self) -> Option<i64> {
        self.by_host
            .values()
            .filter_map(|(report, _)| report.shipped_until_ms)
            .max()
    }

    /// The last revision that the continuous backup has queued for every target. For a moment, two hosts can report one.
    pub fn spooled_revision(&self, now_ms: u64) -> Option<i64> {
        let reports = self.by_host.values();
        let fresh = reports
            .filter(|(_, at_ms)| now_ms.saturating_sub(*at_ms) <= khactl_plan::REPORT_FRESH_MS);
        fresh
            .filter_map(|(report, _)| report.spooled_revision)
            .min()
    }

    /// Every report with its age in milliseconds.
    pub fn aged(&self, now_ms: u64) -> BTreeMap<u64, (HostReport, u64)> {
        self.by_host
            .iter()
            .map(|(id, (report, at_ms))| (*id, (report.clone(), now_ms.saturating_sub(*at_ms))))
            .collect()
    }
}

/// Whether an agent that has been running for `running_ms` may still be waiting for the first answer of a process that it has adopted.
/// It holds such a report back, or the leader would take a host that has served all along out of every quorum.
pub fn is_premature(report: &HostReport, running_ms: u64) -> bool {
    let mut adopted = report
        .components
        .iter()
        .filter(|found| found.ran_ms > running_ms)
        // A khavip that has answered is not ready while it waits for its replacement.
        .filter(|found| found.name != ComponentName::Khavip || report.vip.is_none());
    running_ms < FIRST_PROBE_MS
        && adopted.any(|found| {
            found.state != ComponentState::Ready
                || (found.name == ComponentName::Etcd && report.etcd.is_none())
        })
}

/// The report without the fields that change every time.
fn without_measurements(report: &HostReport) -> HostReport {
    let mut stable = report.clone();
    (stable.shipped_until_ms, stable.spooled_revision) = (None, None);
    (stable.etcd_free_bytes, stable.etcd_data_bytes) = (None, None);
    if let Some(etcd) = &mut stable.etcd {
        (etcd.index, etcd.db_bytes, etcd.used_bytes, etcd.free_bytes) = (0, 0, 0, 0);
        etcd.fsync_p99_us = None;
    }
    for component in &mut stable.components {
        component.ran_ms = 0;
    }
    if let Some(vip) = &mut stable.vip {
        vip.measured = VipMeasured::default();
        vip.reason.clear();
    }
    stable
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(host_id: u64) -> HostReport {
        HostReport {
            host_id,
            version: "1".into(),
            ..HostReport::default()
        }
    }

    #[test]
    fn a_report_waits_only_for_an_adopted_process_and_only_briefly() {
        use ComponentState::{Ready, Starting};
        for (state, ran_ms, running_ms, premature) in [
            (Starting, 60_000, 10, true),
            (Ready, 60_000, 10, false),
            (Starting, 5, 10, false),
            (Starting, 60_000, FIRST_PROBE_MS, false),
        ] {
            let mut report = report(1);
            report
                .components
                .push(khactl_model::facts::ComponentReport {
                    name: ComponentName::KubeApiserver,
                    state,
                    detail: String::new(),
                    pid: Some(7),
                    quick_exits: 0,
                    ran_ms,
                    crash: None,
                    unexpected_exits: khactl_model::facts::UnexpectedExits::default(),
                });
            assert_eq!(is_premature(&report, running_ms), premature, "{report:?}");
        }
    }

    #[test]
    fn only_a_new_leader_waits_for_a_missing_report() {
        let mut reports = Reports::default();
        assert!(!reports.is_collecting(1..=2, 0));
        reports.lead(Some(3), 10);
        reports.insert(report(1), 15);
        assert!(reports.is_collecting(1..=2, 20));
        assert!(!reports.is_collecting(1..=2, 10 + FIRST_REPORT_MS));
        reports.insert(report(2), 25);
        assert!(!reports.is_collecting(1..=2, 30));
    }

    #[test]
    fn a_host_is_late_from_before_its_report_expires_until_a_restart_would_be_over() {
        let mut reports = Reports::default();
        reports.insert(report(1), 0);
        let ages = [1_000, REPORT_FRESH_MS, REPORT_FRESH_MS + 2_000, 10_000];
        let late = ages.map(|now_ms| reports.has_late_host(now_ms));
        assert_eq!(late, [false, true, true, false]);
        reports.insert(report(1), 5_000);
        assert!(!reports.has_late_host(5_000));
    }

    #[test]
    fn a_new_leader_collects_afresh() {
        let mut reports = Reports::default();
        reports.insert(report(1), 5);
        reports.lead(Some(3), 10);
        assert!(reports.aged(20).is_empty());
        reports.insert(report(2), 12);
        reports.lead(Some(3), 15);
        assert_eq!(reports.aged(20)[&2].1, 8);
        assert_eq!(reports.leading_since_ms(), Some(10));
        // Leadership was lost and regained between two calls.
        reports.note_min_epoch(true, (3, 1), 25);
        reports.lead(Some(5), 28);
        assert!(reports.aged(30).is_empty());
        assert_eq!(reports.min_epoch_majority_since_ms(), None);
        assert_eq!(reports.leading_since_ms(), Some(28));
        reports.lead(None, 30);
        assert_eq!(reports.leading_since_ms(), None);
    }

    #[test]
    fn host_is_unready_only_while_it_reports_so() {
        let mut reports = Reports::default();
        let unready = |host_id| HostReport {
            unready: true,
            ..report(host_id)
        };
        reports.insert(unready(1), 0);
        reports.insert(unready(2), 1_000);
        reports.insert(report(3), 1_000);
        assert_eq!(reports.unready(1_000), BTreeSet::from([1, 2]));
        // Host 1's report is stale, so the state of its API server is unknown.
        assert_eq!(reports.unready(REPORT_FRESH_MS + 1), BTreeSet::from([2]));
        reports.insert(report(2), 2_000);
        assert_eq!(reports.unready(2_000), BTreeSet::from([1]));
    }

    #[test]
    fn a_follower_is_stuck_if_it_reports_and_its_log_does_not_advance() {
        let mut reports = Reports::default();
        for second in 0..=10 {
            let now_ms = second * 1_000;
            // Host 1 has everything, 2 is stuck, 3 catches up, and 4 has only just come back.
            for id in [1, 2, 3].into_iter().chain((second == 10).then_some(4)) {
                reports.insert(report(id), now_ms);
            }
            let matched = BTreeMap::from([(1, 50), (2, 47), (3, second), (4, 5)]);
            reports.replicated(&matched, 50, now_ms);
            assert_eq!(reports.stuck_followers(now_ms).is_empty(), second < 10);
        }
        assert_eq!(reports.stuck_followers(10_000), BTreeMap::from([(2, 3)]));
        reports.replicated(&BTreeMap::from([(2, 50)]), 50, 10_100);
        assert!(reports.stuck_followers(10_100).is_empty());
    }

    #[test]
    fn rollout_timer_starts_when_the_host_is_first_seen() {
        let mut reports = Reports::default();
        reports.lead(Some(1), 0);
        reports.in_turn(None, 5);
        assert_eq!(reports.turn_since_ms(), None);
        reports.in_turn(Some(1), 10);
        reports.in_turn(Some(1), 20);
        assert_eq!(reports.turn_since_ms(), Some(10));
        reports.in_turn(Some(2), 30);
        assert_eq!(reports.turn_since_ms(), Some(30));
        reports.lead(Some(2), 40);
        assert_eq!(reports.turn_since_ms(), None);
    }

    #[test]
    fn the_fence_counts_from_when_the_majority_was_first_seen() {
        let mut reports = Reports::default();
        reports.lead(Some(1), 0);
        reports.note_min_epoch(true, (1, 1), 10);
        reports.note_min_epoch(true, (1, 1), 20);
        assert_eq!(reports.min_epoch_majority_since_ms(), Some(10));
        reports.note_min_epoch(false, (1, 1), 30);
        reports.note_min_epoch(true, (1, 1), 40);
        assert_eq!(reports.min_epoch_majority_since_ms(), Some(40));
        // A new epoch restarts the timer, even though the majority was never seen to be lost.
        reports.note_min_epoch(true, (1, 2), 50);
        assert_eq!(reports.min_epoch_majority_since_ms(), Some(50));
        reports.note_min_epoch(true, (2, 2), 60);
        assert_eq!(reports.min_epoch_majority_since_ms(), Some(60));
    }
}
