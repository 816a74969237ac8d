//! Keeps commands that some agent could not decode out of the Raft log, and raises the feature level.

use khactl_errors::codes;
use khactl_model::command::Command;
use khactl_model::status::{ClusterStatus, HostStatus};
use khactl_plan::REPORT_FRESH_MS;
use khactl_plan::spec::features::{
    Requirement, SUPPORTED_LEVEL, hosts_below, requirement, steps_to,
};
use khactl_proto::v1;

use crate::cluster::Cluster;
use crate::error::AgentError;
use crate::leader_status;
use crate::new_leader::wait_for_reports;
use crate::time;

const RAISE: &str = "raise the cluster's feature level";

/// Checks a command before it is proposed. The leader checks again what it is forwarded, because it
/// has the hosts' reports.
///
/// # Errors
/// The command needs a higher level than the cluster has, or raises the level above what a host supports.
pub async fn check(cluster: &Cluster, context: &str, command: &Command) -> Result<(), AgentError> {
    match command {
        Command::RaiseFeatureLevel { level, .. } => check_hosts(cluster, *level).await,
        command => require(cluster, context, requirement(command)).await,
    }
}

/// Refuses a feature above the cluster's level.
///
/// # Errors
/// The feature, the hosts to upgrade and the command to run.
pub async fn require(
    cluster: &Cluster,
    context: &str,
    requirement: Option<Requirement>,
) -> Result<(), AgentError> {
    let present = cluster.state().feature_level;
    let Some(Requirement { level, feature }) = requirement.filter(|needs| needs.level > present)
    else {
        return Ok(());
    };
    Err(AgentError::new(
        codes::FEATURE_LEVEL_TOO_LOW,
        context,
        format!("{feature} requires feature level {level}, and the cluster is at level {present}"),
        steps_to(&host_levels(cluster).await, level),
    ))
}

async fn check_hosts(cluster: &Cluster, level: u32) -> Result<(), AgentError> {
    if cluster.state().feature_level >= level {
        return Ok(());
    }
    let status = host_levels(cluster).await;
    let below = hosts_below(&status, level);
    if below.is_empty() {
        return Ok(());
    }
    Err(AgentError::new(
        codes::FEATURE_LEVEL_UNSUPPORTED,
        RAISE,
        format!(
            "not every host is known to support feature level {level}: {}",
            below.join(", ")
        ),
        format!(
            "{}; remove any permanently lost host with `khactl remove`",
            steps_to(&status, level)
        ),
    ))
}

/// A status with at least the hosts' versions and levels: the leader's, or one made of the reports that this host has.
async fn host_levels(cluster: &Cluster) -> ClusterStatus {
    // `init` and a restore set the level before there is any host that could report.
    if !cluster.state().hosts.is_empty() {
        wait_for_reports(cluster).await;
    }
    if let Some(status) = leader_status::read(cluster).await {
        return status;
    }
    let reports = cluster.reports().aged(time::boot_ms());
    let state = cluster.state();
    let hosts = state.hosts.values().map(|host| {
        let fresh = reports
            .get(&host.id)
            .filter(|(_, age_ms)| *age_ms <= REPORT_FRESH_MS);
        HostStatus {
            name: host.name.clone(),
            version: fresh
                .map(|(report, _)| report.version.clone())
                .unwrap_or_default(),
            feature_level: fresh.map(|(report, _)| report.feature_level),
            ..HostStatus::default()
        }
    });
    ClusterStatus {
        hosts: hosts.collect(),
        ..ClusterStatus::default()
    }
}

/// `khactl upgrade features`: raises the cluster to the level that this agent supports.
///
/// # Errors
/// No quorum, or a host is older or does not report.
pub async fn upgrade(
    cluster: &Cluster,
    actor: &str,
    dry_run: bool,
) -> Result<v1::UpgradeFeaturesResponse, AgentError> {
    cluster.barrier_for(RAISE).await?;
    let previous_level = cluster.state().feature_level;
    if dry_run {
        check_hosts(cluster, SUPPORTED_LEVEL).await?;
    } else if previous_level < SUPPORTED_LEVEL {
        raise(cluster, actor).await?;
    }
    Ok(v1::UpgradeFeaturesResponse {
        previous_level,
        level: previous_level.max(SUPPORTED_LEVEL),
    })
}

/// Proposes the level that this agent supports, for the hosts on record now.
///
/// # Errors
/// As [`upgrade`].
pub async fn raise(cluster: &Cluster, actor: &str) -> Result<(), AgentError> {
    let command = Command::RaiseFeatureLevel {
        level: SUPPORTED_LEVEL,
        host_ids: cluster.state().hosts.values().map(|host| host.id).collect(),
    };
    let raised = cluster.propose(actor, command).await;
    raised.map(drop).map_err(|r| r.with_context(RAISE))
}
