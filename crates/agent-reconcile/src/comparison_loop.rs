//! Compares etcd's members periodically. Keeps the comparison current while the leader needs one, and on any host that has found a difference.

use std::time::Duration;

use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::etcd_hashes;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_errors::problem::Known;
use khactl_plan::cluster::agreement::{self, Comparison};
use khactl_plan::cluster::periodic_comparison::Timer;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The minimum pause between two comparisons of the same members: in milliseconds, and as a multiple of the last one's duration.
const REPEAT: (u64, u64) = (10_000, 20);
/// Like `REPEAT`, after a comparison that missed a running member.
const RETRY: (u64, u64) = (500, 2);

/// Never returns.
pub(super) async fn run(member: &Member) {
    let (mut compared, mut due_ms) = (None, 0);
    let (mut timer, mut spec) = (Timer::new(time::boot_ms()), CurrentSpec::default());
    loop {
        time::tick(CHECK_INTERVAL).await;
        compare_if_due(member, &mut timer, &mut spec).await;
        let (state, now_ms) = (member.cluster.state(), time::boot_ms());
        let reports = member.cluster.reports().aged(now_ms);
        let suspicious = |found: &Comparison| !found.suspects().is_empty();
        let mut needed =
            state.runs_etcd() && agreement::is_needed(&state, &reports, &member.health.current());
        // The leader that found the difference may have restarted since, so that only its alert is left.
        needed |= member.cluster.raft_view().leading
            && !state.restore_stops_api()
            && member.monitoring.alerts.borrow().is_firing(Known::Hashes);
        member.views.etcd.send_if_modified(|view| {
            needed |= view.comparison.as_ref().is_some_and(suspicious);
            view.comparison.take_if(|_| !needed).is_some()
        });
        if !needed {
            compared = None;
            continue;
        }
        let responds = |id: &u64| {
            let report = reports.get(id);
            report.is_some_and(|(report, age_ms)| {
                *age_ms <= khactl_plan::REPORT_FRESH_MS && report.etcd.is_some()
            })
        };
        let voters = agreement::generations(&state);
        let running: Vec<u64> = voters.iter().map(|(id, _)| *id).filter(responds).collect();
        let logged = agreement::startup_hashes(&state, &reports);
        let inputs = Some((voters, running.clone(), logged));
        if inputs == compared && now_ms < due_ms {
            continue;
        }
        let found = etcd_hashes::compare(member).await;
        let complete = running.iter().all(|id| found.hashes.contains_key(id));
        let (min_ms, factor) = if complete { REPEAT } else { RETRY };
        due_ms = found.at_ms + min_ms.max(factor * (found.at_ms - now_ms));
        compared = inputs;
    }
}

async fn compare_if_due(member: &Member, timer: &mut Timer, spec: &mut CurrentSpec) {
    let (state, now_ms) = (member.cluster.state(), time::boot_ms());
    let is_leading = member.cluster.raft_view().leading;
    let spec = spec.active(&state);
    if spec.is_some_and(|spec| timer.is_due(&spec, &state, is_leading, now_ms)) {
        let found = etcd_hashes::compare(member).await;
        if !timer.finish(&found) {
            tracing::warn!(
                "not every etcd member could be hashed, so the comparison will be repeated"
            );
        }
        tracing::info!(
            compared = found.hashes.len(),
            differ = found.differs(),
            took_ms = found.at_ms - now_ms,
            "the periodic comparison of etcd's members has finished"
        );
    }
}
