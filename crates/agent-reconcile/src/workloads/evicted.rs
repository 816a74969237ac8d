//! On the leader: tells the planner whether the workloads that a turn has evicted are as ready as before.

use khactl_agent_pki::api_client::api;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_kube::drain::workloads;
use khactl_model::command::OperationKind;
use khactl_plan::operation::evicted;

use super::drains::RETRY_INTERVAL;

pub(super) async fn run(member: &Member) {
    loop {
        time::tick(RETRY_INTERVAL).await;
        for (name, operation) in unsettled(member) {
            let Ok(client) = api(member).await else { break };
            let task = format!("check the workloads that were evicted from {name}");
            let seen = member
                .task_log
                .note(&task, workloads::shortfall(&client, &name).await);
            let seen = seen.map(|shortfall| (operation, shortfall));
            // An old shortfall must not pause an operation while the API does not answer.
            member.nodes.send_if_modified(|facts| {
                let changed = facts.shortfalls.remove(&name) != seen;
                facts.shortfalls.extend(seen.map(|seen| (name, seen)));
                changed
            });
        }
    }
}

/// The awaited hosts whose workloads this leader has not seen recover, each with the operation of its turn.
fn unsettled(member: &Member) -> Vec<(String, u64)> {
    let state = member.cluster.state();
    let facts = member.nodes.borrow();
    [OperationKind::NodeRollout, OperationKind::Reboot]
        .into_iter()
        .filter_map(|kind| state.running(kind))
        .flat_map(|(id, _)| evicted::awaited(&state, id, time::wall_ms()))
        .filter(|(name, turn)| facts.shortfalls.get(*name) != Some(&(turn.operation, None)))
        .map(|(name, turn)| (name.to_owned(), turn.operation))
        .collect()
}
