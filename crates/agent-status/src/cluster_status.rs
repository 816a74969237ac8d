//! Gathers the cluster's status: from the leader where one answers, and otherwise from this host.

use std::time::Duration;

use khactl_agent_state::agent::Agent;
use khactl_agent_state::error::{AgentError, problem};
use khactl_agent_state::leader_status;
use khactl_agent_state::member::Member;
use khactl_agent_state::new_leader::{COLLECT_MS, await_first_reports};
use khactl_agent_state::time;
use khactl_backup::Signer;
use khactl_errors::codes;
use khactl_model::command::OperationKind;
use khactl_model::status::states;
use khactl_model::status::{BackupStatus, ClusterStatus, Problem};
use khactl_plan::monitoring::downtime;
use khactl_plan::monitoring::nodes::Coverage;

use crate::overview::{View, overview};
use crate::{keys, nodes, workloads};

/// The status as this host sees it; on the leader that is the cluster's.
pub fn local(member: &Member) -> ClusterStatus {
    with_coverage(member).0
}

/// Like [`local`], with what that status cannot show of the nodes.
pub fn with_coverage(member: &Member) -> (ClusterStatus, Coverage) {
    let state = member.cluster.state();
    let raft = member.cluster.raft_view();
    let now_ms = time::boot_ms();
    let (mut reports, stuck) = {
        let memory = member.cluster.reports();
        (memory.aged(now_ms), memory.stuck_followers(now_ms))
    };
    if let Some(own) = member.views.host.borrow().report.clone() {
        reports.insert(member.cluster.record.host_id, (own, 0));
    }
    let spec = state.readable_spec();
    let (vip, lease_ms) = spec
        .as_ref()
        .map(|spec| {
            let addresses = spec.vip.addresses.iter().map(ToString::to_string).collect();
            ((addresses, spec.balancer.port), spec.vip.lease_ms())
        })
        .unwrap_or_default();
    let mut leader_view = member.views.leader.borrow().clone();
    let task = member.views.rotation_task.borrow().clone();
    if let Some((id, _)) = state
        .running(OperationKind::Rotate)
        .filter(|_| !task.is_empty())
    {
        leader_view.operations.insert(id, task);
    }
    let health = member.health.current();
    let mut status = overview(&View {
        state: &state,
        raft: &raft,
        health: &health,
        reports: &reports,
        stuck: &stuck,
        vip,
        lease_ms,
        seen_by: &member.cluster.record.host_name,
        waiting: leader_view.waiting,
        operations: &leader_view.operations,
        problems: leader_view.problems,
    });
    if let Some(spec) = &spec {
        workloads::complete(&mut status, member, spec);
        khactl_plan::health::describe(&mut status, &health, &state, spec);
        let version = spec
            .control_plane
            .kubernetes_version
            .filter(|_| state.runs_etcd());
        status.kubernetes_version = version
            .map(|version| version.to_string())
            .unwrap_or_default();
        status.advisories.extend(version.and_then(|version| {
            khactl_plan::preflight::support::advisory(version, time::wall_ms())
        }));
        status.keys = keys::list(&state);
        keys::describe_chain(&mut status, &state, time::now_s());
        khactl_plan::maintenance::keys::describe(&mut status, &state);
        khactl_plan::spec::defaults::describe(&mut status, spec, state.feature_level);
        khactl_plan::maintenance::keys::requested::describe(&mut status, &state, time::wall_ms());
        khactl_plan::maintenance::upgrade::describe(&mut status, &state);
        if state.runs_etcd() {
            khactl_plan::preflight::etcd_timing::describe(
                &mut status,
                spec.control_plane.etcd.profile,
                &reports,
            );
        }
    }
    let advisories = reports
        .values()
        .flat_map(|(report, _)| report.advisories.clone());
    status.advisories.extend(advisories);
    status.advisories.extend(member.pause_advisory());
    let expiring = super::people::advisories(&state, time::wall_ms());
    status.advisories.extend(expiring);
    if state.runs_etcd() {
        let host = member
            .cluster
            .choose_backup_host(now_ms)
            .and_then(|id| state.host_by_id(id));
        let backup = BackupStatus {
            signer: Signer::derive(member.cluster.sealing().bytes()).fingerprint(),
            host: host.map(|host| host.name.clone()),
            shipped_until_ms: reports
                .values()
                .filter_map(|(report, _)| report.shipped_until_ms)
                .max(),
            ..BackupStatus::default()
        };
        let spec = state.readable_spec();
        let spec = spec.and_then(|spec| state.backups_under(&spec));
        khactl_plan::maintenance::backup::describe(
            &mut status,
            backup,
            spec.as_ref(),
            &state,
            time::wall_ms(),
        );
    }
    let coverage = spec
        .filter(|_| raft.leading)
        .map(|spec| nodes::view(&spec, &state, &member.nodes.borrow()).describe(&mut status));
    downtime::describe(&mut status, &state, time::wall_ms());
    health.hide_clock_symptoms(&mut status, &state);
    khactl_plan::monitoring::causes::sort(&mut status.problems);
    (status, coverage.unwrap_or_default())
}

/// The status of a host that cannot run as a member.
pub async fn of_damaged(agent: &Agent, damage: &AgentError) -> ClusterStatus {
    let record = agent.store.member_record().await.ok().flatten();
    let (cluster, cluster_id) = record
        .map(|m| (m.cluster_name, m.cluster_id))
        .unwrap_or_default();
    ClusterStatus {
        cluster,
        cluster_id,
        problems: vec![problem(&agent.config.host_name, damage)],
        seen_by: agent.config.host_name.clone(),
        ..ClusterStatus::default()
    }
}

/// The cluster's status, for decisions. A new leader has no reports yet, so silent hosts get the time to send one.
pub async fn of_cluster(member: &Member) -> ClusterStatus {
    let deadline_ms = time::boot_ms() + COLLECT_MS;
    loop {
        let last = time::boot_ms() >= deadline_ms;
        let read = leader_status::read(&member.cluster).await;
        let status = read.unwrap_or_else(|| local(member));
        if last || status.hosts.iter().all(|host| host.state != states::SILENT) {
            return status;
        }
        time::pause(Duration::from_millis(100)).await;
    }
}

/// The cluster's status, for `khactl status`. It keeps the fields that only a newer leader knows.
///
/// # Errors
/// As [`to_json`].
pub async fn json_of_cluster(member: &Member) -> Result<String, AgentError> {
    match leader_status::json(&member.cluster).await {
        Some(json) => Ok(json),
        None => local_json(member).await,
    }
}

/// This host's view, as it is sent. A new leader does not show healthy hosts as silent.
pub async fn local_json(member: &Member) -> Result<String, AgentError> {
    await_first_reports(member).await;
    to_json(&local_instead(member))
}

/// This host's view in place of the leader's. It says so, because the absence of problems in it proves nothing.
fn local_instead(member: &Member) -> ClusterStatus {
    let mut status = local(member);
    if let Some(leader) = status
        .leader
        .as_ref()
        .filter(|leader| **leader != status.seen_by)
    {
        let text = format!(
            "the leader {leader} does not answer, so this status lacks the other hosts' reports"
        );
        status
            .problems
            .push(Problem::new(codes::STATUS_PARTIAL, text).on(&status.seen_by));
    }
    status
}

/// # Errors
/// None in practice: the status has no foreign types.
pub fn to_json(status: &ClusterStatus) -> Result<String, AgentError> {
    serde_json::to_string(status).map_err(|error| {
        AgentError::new(
            codes::STATUS_NOT_ENCODED,
            "show the status",
            error,
            "report this as a bug",
        )
    })
}
