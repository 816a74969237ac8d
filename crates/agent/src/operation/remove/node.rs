//! Removes a node. No quorum depends on it, so there is no journal: every step can be repeated, beside any operation.
//!
//! ```text
//! check ─ drain ─ stop ─ record
//! ```

use khactl_model::nodes::NodeStatus;
use khactl_model::state::{ClusterState, RecordCommand, TurnCommand};
use khactl_proto::v1;
use std::time::Duration;

use super::CONTEXT;
use crate::error::AgentError;
use crate::operation::drain::await_drained;
use crate::operation::progress::Progress;
use crate::operation::{LOG_TIMEOUT, applied};
use crate::state::member::Member;
use crate::status::nodes;

const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// Long enough for a connected node to receive the request.
const FORCED_STOP_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn run(
    member: &Member,
    actor: &str,
    request: &v1::RemoveHostRequest,
    progress: &Progress<'_>,
) -> Result<(), AgentError> {
    let (cluster, name) = (&member.cluster, &request.host);
    let graceful = !request.force && !is_silent(member, name).await;
    let is_running = |state: &ClusterState| {
        state
            .nodes
            .records
            .get(name)
            .is_some_and(|node| !node.stopping)
    };
    let is_gone = |state: &ClusterState| !state.nodes.records.contains_key(name);
    progress.finish("check").await;

    if graceful && is_running(&cluster.state()) {
        progress.begin("drain").await;
        let mark = TurnCommand::SetMaintenance {
            name: name.clone(),
            active: true,
        };
        cluster.propose(actor, mark.into()).await?;
        cluster.barrier().await?;
        await_drained(member, name).await.map_err(|error| AgentError {
            advice: format!(
                "fix the cause and run the command again, or add `--force` to skip the drain; to keep the node, run \
                 `khactl maintenance end {name}`"
            ),
            ..error
        })?;
        progress.finish("drain").await;
    }

    progress.begin("stop").await;
    if is_running(&cluster.state()) {
        cluster
            .propose(actor, RecordCommand::Stop { name: name.clone() }.into())
            .await?;
    }
    // The leader deletes the record as soon as the node reports that it has stopped.
    let timeout = if graceful {
        STOP_TIMEOUT
    } else {
        FORCED_STOP_TIMEOUT
    };
    let stopped = applied(cluster, CONTEXT, timeout, is_gone).await.is_ok();
    if !stopped {
        let text = format!(
            "{name} has not confirmed that it stopped, so its containers may run until it is reset or powered off"
        );
        progress.warn("stop", &text).await;
    }
    progress.finish("stop").await;

    progress.begin("record").await;
    if !stopped {
        cluster
            .propose(actor, RecordCommand::Remove { name: name.clone() }.into())
            .await?;
        applied(cluster, CONTEXT, LOG_TIMEOUT, is_gone).await?;
    }
    progress.finish("record").await;
    let text = format!(
        "node {name} is removed, and the leader deletes its Node object. Its kubelet's certificate stays valid until it expires or \
         the CA is rotated (`khactl certs rotate-ca kubernetes`). To reuse the machine, run `khactl reset` on it"
    );
    progress.done(&text).await;
    Ok(())
}

async fn is_silent(member: &Member, name: &str) -> bool {
    let json = nodes::list(member).await.unwrap_or_default().json;
    let listed: Vec<NodeStatus> = serde_json::from_str(&json).unwrap_or_default();
    listed
        .iter()
        .any(|node| node.name == name && node.state == "silent")
}
