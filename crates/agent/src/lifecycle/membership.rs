//! Who is a host of this cluster: whether a caller still is one, and whether this host is.
//!
//! A host that was removed keeps its certificate, its log and its processes, and nobody may be
//! able to tell it. So the others refuse it by the record that its removal left, and it takes that
//! refusal for the news, and departs.
//!
//! ```text
//! member ──a host refuses it with KHA3021──▶ removed (see `departure`)
//! ```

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
use crate::state::removal::{AGAIN, REMOVED, RemovalRecord};
use crate::time;

/// A host that is out of touch asks one of the others so often.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// Every how many times also without a doubt.
const ASK_ANYWAY: usize = 10;
/// How long one of them may take.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// An election, and a question to each of the others after it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// Between two tries to get that answer.
const TRY_EVERY: Duration = Duration::from_millis(200);

/// The calling host's name, unless it was removed. A host that this one has not heard of yet may
/// call: it may be ahead.
///
/// # Errors
/// `PermissionDenied` for who is no host; KHA3021 for one that was removed.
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
            REMOVED,
            "handle a request from another agent",
            format!(
                "{} was removed from cluster {} at {}",
                host.name,
                node.member.cluster_name,
                crate::time::wall_text(host.at_ms)
            ),
            AGAIN,
        )
        .into()),
    }
}

/// A restore on a clean host has replaced the hosts of the earlier cluster. Only these are told to leave.
fn of_another_incarnation(node: &Node, name: &str, restored_at_ms: i64) -> AgentError {
    let (doing, cluster) = (
        "handle a request from another agent",
        &node.member.cluster_name,
    );
    let at = time::utc_text(restored_at_ms.max(node.restored_at_ms));
    if restored_at_ms < node.restored_at_ms {
        let wrong = format!("cluster {cluster} was restored without {name} at {at}");
        return AgentError::new(REMOVED, doing, wrong, AGAIN);
    }
    let wrong =
        format!("this host belonged to cluster {cluster} before the cluster was restored at {at}");
    AgentError::new("KHA3020", doing, wrong, "shut down the former host")
}

/// Asks through a quorum, or hears from any of the others that this host is none of theirs any more.
///
/// # Errors
/// Nobody could tell in a quarter of a minute.
pub(crate) async fn was_removed(node: &Node) -> Result<bool, AgentError> {
    let deadline = khactl_sys::clock::boottime() + ANSWER_TIMEOUT;
    loop {
        let answer = node.barrier().await;
        if node.membership.removed().is_some() {
            return Ok(true);
        }
        match answer {
            Ok(()) => return Ok(false),
            Err(refused) if khactl_sys::clock::boottime() >= deadline => return Err(refused),
            Err(_) => {
                node.membership.doubt();
                time::pause(TRY_EVERY).await;
            }
        }
    }
}

/// Asks the others while this host is out of touch or on its way out, and now and then in any case: hosts that were given up
/// together and come back together are in touch with each other. Departs once it is removed.
pub(crate) fn spawn(agent: &Arc<Agent>, node: &Arc<Node>) {
    let stopping = agent.tasks.stopping();
    let (agent, node) = (Arc::clone(agent), Arc::clone(node));
    let tasks = Arc::clone(&agent);
    tasks
        .tasks
        .spawn("watch this host's membership", async move {
            let watch = async {
                let mut asked = 0_usize;
                for turn in 0_usize.. {
                    if let Some(why) = node.membership.removed() {
                        post_removal::clean_up(&agent, RemovalRecord::of(&node.member, why)).await;
                    } else if turn.is_multiple_of(ASK_ANYWAY) || is_in_doubt(&node) {
                        ask(&node, asked).await;
                        asked += 1;
                    }
                    time::pause(ASK_EVERY).await;
                }
            };
            tokio::select! {
                () = watch => {}
                () = stopping => {}
            }
        });
}

/// A host that is not in consensus any more hears of no leader.
fn is_in_doubt(node: &Node) -> bool {
    !node.membership.is_in_touch()
        || node.raft.leader().is_none()
        || node.host().is_none_or(|host| host.removal.is_some())
}

/// One after the other: the leader that this host remembers may be gone for good.
async fn ask(node: &Node, turn: usize) {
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
    let Some(address) = others.get(turn % others.len().max(1)) else {
        return;
    };
    let call = time::within(ASK_TIMEOUT, v1::BarrierRequest {});
    if let Err(status) = node.peer(*address).barrier(call).await {
        node.membership.missed(&status);
    }
}
