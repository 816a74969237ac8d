//! Planned downtime: maintenance, and a reboot in the host's turn. It shows in the status, but raises no alerts.

use khactl_errors::problem::Known;
use khactl_errors::{codes, counted};
use khactl_model::state::ClusterState;
use khactl_model::status::states;
use khactl_model::status::{ClusterStatus, Problem};

/// A host that takes longer to reboot or update has failed.
const TURN_MS: i64 = 15 * 60_000;
const NAMES_MAX: usize = 10;

/// Whether the host has been told to reboot or update, and is not overdue.
pub(super) fn is_in_turn(state: &ClusterState, name: &str, wall_ms: i64) -> bool {
    state
        .node_turn(name)
        .is_some_and(|turn| turn.started && wall_ms - turn.since_ms < TURN_MS)
}

pub fn is_rebooting(state: &ClusterState, name: &str, wall_ms: i64) -> bool {
    state.reboot_from(name).is_some() && is_in_turn(state, name, wall_ms)
}

pub fn is_planned(state: &ClusterState, name: &str, wall_ms: i64) -> bool {
    state.nodes.maintenance.contains_key(name) || is_rebooting(state, name, wall_ms)
}

/// Whether the problem stays out of the alerts. Failing backups and diverged data concern the cluster, whichever host they name.
pub fn mutes(state: &ClusterState, problem: &Problem, wall_ms: i64) -> bool {
    is_planned(state, &problem.host, wall_ms)
        && !matches!(problem.declared().known, Known::Backups | Known::Hashes)
}

/// Adds the advisory about maintenance, and the redundancy that planned downtime costs.
pub fn describe(status: &mut ClusterStatus, state: &ClusterState, wall_ms: i64) {
    let marked = &state.nodes.maintenance;
    if !marked.is_empty() {
        let mut names: Vec<String> = marked.keys().take(NAMES_MAX).cloned().collect();
        if marked.len() > NAMES_MAX {
            names.push(format!("and {} more", marked.len() - NAMES_MAX));
        }
        let text = format!(
            "in maintenance, and excluded from alerts: {}",
            names.join(", ")
        );
        status
            .advisories
            .push(Problem::new(codes::NODE_STATUS_MAINTENANCE, text));
    }
    let voters = status
        .hosts
        .iter()
        .filter(|host| host.raft == states::VOTER);
    let total = voters.clone().count();
    let ready = voters
        .clone()
        .filter(|host| host.state == states::READY)
        .count();
    let spare = counted(
        ready.saturating_sub(total / 2 + 1),
        "more failure",
        "more failures",
    );
    for host in voters {
        if matches!(host.state.as_str(), states::SILENT | states::DEGRADED)
            && is_planned(state, &host.name, wall_ms)
        {
            let text = format!(
                "during its planned downtime, {ready} of {total} voters are ready: the cluster \
                 tolerates {spare}"
            );
            status
                .problems
                .push(Problem::new(codes::NODE_STATUS_REDUNDANCY, text).on(&host.name));
        }
    }
}
