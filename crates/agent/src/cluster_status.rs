//! Gathers the cluster's status: from the leader where one answers, and otherwise from this host.

use khactl_model::status::ClusterStatus;
use khactl_plan::features::{SUPPORTED_LEVEL, advisories};
use khactl_proto::v1;
use std::time::Duration;

use crate::node::Node;
use crate::overview::{View, overview};
use crate::refused::Refused;
use crate::time;

const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// The status as this host sees it; on the leader that is the cluster's.
pub fn local(node: &Node) -> ClusterStatus {
    let state = node.state();
    let raft = node.raft_view();
    let now_ms = time::boot_ms();
    let (mut reports, stuck) = {
        let memory = node.reports();
        (memory.aged(now_ms), memory.stuck_followers(now_ms))
    };
    if let Some(own) = node.host_view.borrow().report.clone() {
        reports.insert(node.member.host_id, (own, 0));
    }
    let (vip, lease_ms) = state
        .readable_spec()
        .map(|spec| {
            let addresses = spec.vip.addresses.iter().map(ToString::to_string).collect();
            ((addresses, spec.balancer.port), spec.vip.lease_ms())
        })
        .unwrap_or_default();
    let leader_view = node.leader_view.borrow().clone();
    overview(&View {
        state: &state,
        raft: &raft,
        reports: &reports,
        stuck: &stuck,
        vip,
        lease_ms,
        seen_by: &node.member.host_name,
        waiting: leader_view.waiting,
        problems: leader_view.problems,
    })
}

/// The cluster's status, for decisions.
pub async fn of_cluster(node: &Node) -> ClusterStatus {
    let asked = ask_leader(node).await;
    let read = asked.and_then(|json| serde_json::from_str(&json).ok());
    read.unwrap_or_else(|| local(node))
}

/// The cluster's status, for `khactl status`. It keeps the fields that only a newer leader knows.
///
/// # Errors
/// As [`to_json`].
pub async fn json_of_cluster(node: &Node) -> Result<String, Refused> {
    match ask_leader(node).await {
        Some(json) => Ok(json),
        None => to_json(&local(node)),
    }
}

/// The status as it is sent.
///
/// # Errors
/// None in practice: the status has no foreign types.
pub fn to_json(status: &ClusterStatus) -> Result<String, Refused> {
    serde_json::to_string(status)
        .map_err(|error| Refused::new("KHA3051", "show the status", error, "report this as a bug"))
}

async fn ask_leader(node: &Node) -> Option<String> {
    let mut leader = node.peer(node.leader_address()?);
    let request = time::within(LEADER_TIMEOUT, v1::StatusRequest {});
    let answer = leader.status(request).await.inspect_err(|error| {
        tracing::debug!(%error, "the leader did not answer; using this host's view");
    });
    let json = answer.ok()?.into_inner().json;
    Some(complete_level_0(&json).unwrap_or(json))
}

/// Adds what a leader of level 0 does not know to its status; `None` if the leader is newer. Such a leader drops the levels from
/// the hosts' reports, but passes their versions on.
fn complete_level_0(json: &str) -> Option<String> {
    let tree: serde_json::Value = serde_json::from_str(json).ok()?;
    if tree.get("feature_level").is_some() {
        return None;
    }
    let mut status: ClusterStatus = serde_json::from_value(tree).ok()?;
    for host in &mut status.hosts {
        host.feature_level = match host.version.as_str() {
            "" => None,
            env!("CARGO_PKG_VERSION") => Some(SUPPORTED_LEVEL),
            _ => Some(0),
        };
    }
    status.advisories = advisories(&status);
    to_json(&status).ok()
}
