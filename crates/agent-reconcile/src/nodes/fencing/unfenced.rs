//! Keeps the stateful Pods of the hosts that were removed without a fence, and reports them. The
//! decisions are in `khactl_plan::nodes::unfenced`.

use khactl_agent_pki::issue;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_kube::ApiError;
use khactl_kube::fencing::Node;
use khactl_kube::fencing::unfenced::Pods;
use khactl_model::automation::kind;
use khactl_model::command::{Command, SealedSecret};
use khactl_model::status::Problem;
use khactl_plan::nodes::unfenced::{Risk, is_unfenced, names, note_name};

use super::{POLL_INTERVAL, client, propose, publish};
use crate::workloads::drains::list_pods;

const PASS_INTERVAL_MS: u64 = 5_000;

/// The entry that stores a host's note.
pub fn marking(member: &Member, name: &str) -> Result<Command, AgentError> {
    let (cluster, note) = (&member.cluster, note_name(name));
    let id = &cluster.record.cluster_id;
    issue::seal(&cluster.sealing(), id, &note, name.as_bytes()).map(Command::SetSecret)
}

/// The entry that deletes it.
pub fn clearing(name: &str) -> Command {
    Command::SetSecret(SealedSecret {
        name: note_name(name),
        sealed: Vec::new(),
        public_pem: String::new(),
    })
}

pub(super) async fn run(member: &Member) {
    let (mut known, mut next_ms) = (Vec::new(), 0);
    loop {
        time::tick(POLL_INTERVAL).await;
        let unfenced: Vec<_> = names(&member.cluster.state()).cloned().collect();
        if unfenced == known && time::boot_ms() < next_ms {
            continue;
        }
        let mut problems = Vec::new();
        for name in &unfenced {
            let Some(risk) = Box::pin(examine(member, name)).await else {
                propose(member, clearing(name)).await;
                continue;
            };
            let text = format!(
                "it was removed without a fence, so its stateful Pods are not replaced; {}",
                risk.describe(name)
            );
            problems.push(Problem::new(codes::REMOVED_UNFENCED, text).on(name));
        }
        publish(member, "unfenced", problems);
        (known, next_ms) = (unfenced, time::boot_ms() + PASS_INTERVAL_MS);
    }
}

/// `None` if the host's Node can be deleted.
async fn examine(member: &Member, name: &str) -> Option<Risk> {
    let task = format!("read the Node and the Pods of the removed host {name}");
    let pods = member.task_log.note(&task, keep(member, name).await);
    let pods = pods.map(|names| list_pods(&names));
    Risk::of(&member.cluster.state(), pods, false)
}

/// Returns the stateful Pods. There are none to keep once the operator has deleted the Node.
async fn keep(member: &Member, name: &str) -> Result<Vec<String>, ApiError> {
    let api = client(member).await?;
    let Some(node) = Node::find(&api, name).await? else {
        return Ok(Vec::new());
    };
    let pods = Pods::on(&api, name).await?;
    let evidence = "the host has been removed from the cluster";
    // A deposed leader could otherwise delete the Pods of a later host with this name.
    if member.cluster.barrier_once().await.is_ok()
        && is_unfenced(&member.cluster.state(), name)
        && let Some(permit) = member.permit(kind::CleanRemovedHost, name, evidence)
    {
        let task = format!("update the Node and the Pods of the removed host {name}");
        let outcome = pods.keep_stateful(&api, &node, &permit).await;
        member.task_log.note(&task, outcome);
    }
    Ok(pods.stateful())
}
