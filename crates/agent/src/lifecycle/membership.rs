//! Checks whether a caller, or this host itself, is still a member of the cluster.
//!
//! A removed host keeps its certificate, log and processes, and may be unreachable when it is removed. The other hosts therefore reject
//! its calls based on the removal record. It learns of its removal from that rejection, and cleans up.
//!
//! ```text
//! member ──a host refuses it with KHA3021──▶ removed (see `post_removal`)
//! ```

use khactl_errors::codes;
use khactl_model::state::Host;
use khactl_proto::v1;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Status};

use crate::error::AgentError;
use crate::lifecycle::post_removal;
use crate::net;
use crate::state::agent::Agent;
use crate::state::node::Node;
use crate::state::removal::{REJOIN_ADVICE, RemovalRecord};
use crate::time;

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
pub(crate) fn require_member<T>(node: &Node, request: &Request<T>) -> Result<String, Status> {
    let name = net::require_host(request)?;
    let caller = net::caller(request);
    if caller.restored_at_ms != node.restored_at_ms {
        return Err(of_another_incarnation(node, &name, caller.restored_at_ms).into());
    }
    let key_pin = caller.key_pin.unwrap_or_default();
    let removed = node
        .machine
        .read(|machine| machine.state().removed_by_key(&key_pin).cloned());
    match removed {
        None => Ok(name),
        Some(host) => Err(AgentError::new(
            codes::HOST_REMOVED,
            "handle a request from another agent",
            format!(
                "{} was removed from cluster {} at {}",
                host.name,
                node.member.cluster_name,
                crate::time::wall_text(host.at_ms)
            ),
            REJOIN_ADVICE,
        )
        .into()),
    }
}

/// Rejects a call between the clusters from before and after a restore on a clean host. Only hosts of the earlier one get `REMOVED`.
fn of_another_incarnation(node: &Node, name: &str, restored_at_ms: i64) -> AgentError {
    let (context, cluster) = (
        "handle a request from another agent",
        &node.member.cluster_name,
    );
    let at = time::utc_text(restored_at_ms.max(node.restored_at_ms));
    if restored_at_ms < node.restored_at_ms {
        let cause = format!("cluster {cluster} was restored without {name} at {at}");
        return AgentError::new(codes::HOST_REMOVED, context, cause, REJOIN_ADVICE);
    }
    let cause =
        format!("this host belonged to cluster {cluster} before the cluster was restored at {at}");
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
pub(crate) async fn was_removed(node: &Node) -> Result<bool, AgentError> {
    let deadline = khactl_sys::clock::boottime() + ANSWER_TIMEOUT;
    loop {
        let answer = node.barrier().await;
        if node.membership.removed().is_some() {
            return Ok(true);
        }
        match answer {
            Ok(()) => return Ok(false),
            Err(error) if khactl_sys::clock::boottime() >= deadline => return Err(error),
            Err(_) => {
                node.membership.request_check();
                time::pause(RETRY_INTERVAL).await;
            }
        }
    }
}

/// Probes peers while this host has lost contact or is being removed, and starts the cleanup once it is removed. It also probes
/// periodically, because hosts that were removed together and return together are still in contact with each other.
pub(crate) fn spawn(agent: &Arc<Agent>, node: &Arc<Node>) {
    let stopping = agent.tasks.stopping();
    let (agent, node) = (Arc::clone(agent), Arc::clone(node));
    let tasks = Arc::clone(&agent);
    tasks
        .tasks
        .spawn("watch this host's membership", async move {
            let watch = async {
                let mut probes = 0_usize;
                for round in 0_usize.. {
                    if let Some(why) = node.membership.removed() {
                        post_removal::clean_up(&agent, RemovalRecord::of(&node.member, why)).await;
                    } else if round.is_multiple_of(UNCONDITIONAL_PROBE_TICKS)
                        || may_be_removed(&node)
                    {
                        probe_peer(&node, probes).await;
                        probes += 1;
                    }
                    time::pause(PROBE_INTERVAL).await;
                }
            };
            tokio::select! {
                () = watch => {}
                () = stopping => {}
            }
        });
}

/// A host that was removed from the Raft group sees no leader.
fn may_be_removed(node: &Node) -> bool {
    !node.membership.has_leader_contact()
        || node.raft.leader().is_none()
        || node.host().is_none_or(|host| host.removal.is_some())
}

/// Probes the peers round-robin, because the last known leader may be permanently lost.
async fn probe_peer(node: &Node, round: usize) {
    let state = node.state();
    let mut others: Vec<_> = state
        .hosts
        .values()
        .filter(|host| host.id != node.member.host_id)
        .map(Host::agent_address)
        .collect();
    if others.is_empty() {
        others = node.member.contacts.iter().map(|c| c.address).collect();
    }
    let Some(address) = others.get(round % others.len().max(1)) else {
        return;
    };
    let call = time::within(PROBE_TIMEOUT, v1::BarrierRequest {});
    if let Err(status) = node.peer(*address).barrier(call).await {
        node.membership.record_failure(&status);
    }
}
