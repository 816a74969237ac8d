//! The loops that work through the Kubernetes API. All but one run only on the leader, and none runs in external mode.

pub(crate) mod builtin;
mod checks;
mod sets;

use std::sync::Arc;
use std::time::Duration;

use crate::state::agent::Agent;
use crate::state::node::Node;
use crate::state::workloads::WorkloadView;
use crate::time;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) fn spawn(agent: &Arc<Agent>, node: &Arc<Node>) {
    let node = Arc::clone(node);
    let stopping = agent.tasks.stopping();
    agent.tasks.spawn("workloads", async move {
        tokio::select! {
            () = follow_leadership(&node) => {}
            () = checks::reach_services(&node) => {}
            () = stopping => {}
        }
    });
}

async fn follow_leadership(node: &Node) {
    // A leader that has lost its quorum stops too: a majority may have changed the sets.
    let term = || {
        let raft = node.raft_view();
        (raft.leading && node.state().runs_etcd()).then_some(raft.term)
    };
    loop {
        time::pause(POLL_INTERVAL).await;
        let Some(led) = term() else { continue };
        if node.barrier().await.is_err() {
            continue;
        }
        let deposed = async {
            while term() == Some(led) {
                time::pause(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = deposed => {}
            () = sets::run(node) => {}
            () = builtin::run(node) => {}
            () = checks::approve_certificates(node) => {}
            () = checks::survey(node) => {}
        }
        node.workloads.leader.send_replace(WorkloadView::default());
    }
}

/// The revisions of the spec, the manifests and the keys.
fn revisions(node: &Node) -> (u64, u64, u64) {
    let state = node.state();
    (
        state.specs.last().map_or(0, |spec| spec.revision),
        state.manifests.revision,
        state.keys.revision,
    )
}

/// Waits until [`revisions`] differs from `seen`.
async fn changed(node: &Node, seen: (u64, u64, u64)) {
    let mut applied = node.raft.applied();
    while revisions(node) == seen {
        if applied.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

fn actor(node: &Node) -> String {
    format!("host:{}", node.member.host_name)
}
