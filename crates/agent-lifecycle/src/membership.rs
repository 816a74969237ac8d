//! Checks whether a caller, or this host itself, is still a member of the cluster.
//!
//! A removed host keeps its certificate, log and processes, and may be unreachable when it is removed. The other hosts therefore reject
//! its calls based on the removal record. It learns of its removal from that rejection, and cleans up.
//!
//! ```text
//! member ──a host refuses it with KHA3021──▶ removed (see `post_removal`)
//! ```

use std::sync::Arc;
use std::time::Duration;

use khactl_agent_state::agent::Agent;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::removal::RemovalRecord;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_model::state::Host;
use khactl_net as net;
use khactl_proto::v1;
use tonic::{Request, Status};

use crate::post_removal;

/// How often a host that has lost contact probes one of its peers.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A host that is in contact still probes once in this many intervals.
const UNCONDITIONAL_PROBE_TICKS: usize = 10;
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Long enough for an election, followed by a probe of each peer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the calling host's name, unless it was removed. An unknown host is accepted, because the local state may be behind.
///
/// # Errors
/// `PermissionDenied` if the caller is not a host; KHA3021 if it was removed.
pub fn require_member<T>(cluster: &Cluster, request: &Request<T>) -> Result<String, Status> {
    let name = net::require_host(request)?;
    let caller = net::caller(request);
    if caller.restored_at_ms != cluster.restored_at_ms {
        return Err(of_another_incarnation(cluster, &name, caller.restored_at_ms).into());
    }
    let key_pin = caller.key_pin.unwrap_or_default();
    let removed = cluster
        .replica
        .read(|machine| machine.state().removed_by_key(&key_pin).cloned());
    match removed {
        None => Ok(name),
        Some(host) => Err(AgentError::new(
            codes::HOST_REMOVED,
            "handle a request from another agent",
            format!(
                "{} was removed from cluster {} at {}",
                host.name,
                cluster.record.cluster_name,
                khactl_agent_state::time::wall_text(host.at_ms)
            ),
            codes::declared(codes::HOST_REMOVED).plain_advice(),
        )
        .into()),
    }
}

/// Rejects a call between the clusters from before and after a restore on a clean host. Only hosts of the earlier one get `REMOVED`.
fn of_another_incarnation(cluster: &Cluster, name: &str, restored_at_ms: i64) -> AgentError {
    let (context, cluster_name) = (
        "handle a request from another agent",
        &cluster.record.cluster_name,
    );
    let at = time::utc_text(restored_at_ms.max(cluster.restored_at_ms));
    if restored_at_ms < cluster.restored_at_ms {
        let cause = format!("cluster {cluster_name} was restored without {name} at {at}");
        let advice = codes::declared(codes::HOST_REMOVED).plain_advice();
        return AgentError::new(codes::HOST_REMOVED, context, cause, advice);
    }
    let cause = format!(
        "this host belonged to cluster {cluster_name} before the cluster was restored at {at}"
    );
    AgentError::new(
        codes::CALLER_NOT_MEMBER,
        context,
        cause,
        "shut down the former host",
    )
}

/// Determines whether this host was removed, from a quorum read or a peer's rejection.
///
/// # Errors
/// Neither happened within 15 seconds.
pub async fn was_removed(member: &Member) -> Result<bool, AgentError> {
    let deadline = khactl_sys::clock::boottime() + ANSWER_TIMEOUT;
    loop {
        let answer = member.cluster.barrier_once().await;
        if member.membership.removed().is_some() {
            return Ok(true);
        }
        match answer {
            Ok(()) => return Ok(false),
            Err(error) if khactl_sys::clock::boottime() >= deadline => return Err(error),
            Err(_) => {
                member.membership.request_check();
                time::pause(RETRY_INTERVAL).await;
            }
        }
    }
}

/// Probes peers while this host has lost contact or is being removed, and starts the cleanup once it is removed. It also probes
/// periodically, because hosts that were removed together and return together are still in contact with each other.
pub async fn run(agent: Arc<Agent>, member: Arc<Member>) {
    let mut probes = 0_usize;
    for round in 0_usize.. {
        if let Some(why) = member.membership.removed() {
            post_removal::clean_up(&agent, RemovalRecord::of(&member.cluster.record, why)).await;
        } else if round.is_multiple_of(UNCONDITIONAL_PROBE_TICKS) || may_be_removed(&member) {
            probe_peer(&member, probes).await;
            probes += 1;
        }
        time::pause(PROBE_INTERVAL).await;
    }
}

/// A host that was removed from the Raft group sees no leader.
fn may_be_removed(member: &Member) -> bool {
    !member.membership.has_leader_contact()
        || member.cluster.raft.leader().is_none()
        || member
            .cluster
            .host()
            .is_none_or(|host| host.removal.is_some())
}

/// Probes the peers round-robin, because the last known leader may be permanently lost.
async fn probe_peer(member: &Member, round: usize) {
    let state = member.cluster.state();
    let mut others: Vec<_> = state
        .hosts_except(member.cluster.record.host_id)
        .map(Host::agent_address)
        .collect();
    if others.is_empty() {
        others = member
            .cluster
            .record
            .contacts
            .iter()
            .map(|c| c.address)
            .collect();
    }
    let Some(address) = others.get(round % others.len().max(1)) else {
        return;
    };
    let call = time::within(PROBE_TIMEOUT, v1::BarrierRequest {});
    if let Err(status) = member.cluster.peer(*address).barrier(call).await {
        member.membership.record_failure(&status);
    }
}
