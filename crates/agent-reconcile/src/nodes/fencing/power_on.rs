//! Powers fenced nodes on again with `spec.nodes.fencing.powerOnCommand`. The fence stays, so the new boot runs no Pods before its release.

use std::time::Duration;

use khactl_agent_nodes::fence_command::Job;
use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_kube::ApiError;
use khactl_kube::fencing::{Node, Pods};
use khactl_model::automation::{Permit, kind};
use khactl_model::spec::ClusterSpec;
use khactl_plan::nodes::fencing::Remains;
use khactl_plan::operation::conflicts::{Wanted, conflicts};

use super::{POLL_INTERVAL, client, next_pass, propose, with_view};

const EVIDENCE: &str = "it was fenced automatically, and its Pods are deleted";
/// The time in which a removal that has waited for the fence records that the node must stay off.
const OFF_TIME: Duration = Duration::from_secs(5);

pub(super) async fn run(member: &Member) {
    let mut current = CurrentSpec::default();
    loop {
        let spec = next_pass(member, &mut current).await;
        let due: Vec<(String, u64)> = with_view(member, &spec, |view| {
            let names = view.state.nodes.fencing.fences.keys();
            names
                .filter_map(|name| Some((name.clone(), view.awaits_power(name, time::wall_ms())?)))
                .collect()
        });
        if !due.is_empty() {
            time::pause(OFF_TIME).await;
        }
        for (name, id) in due {
            let spec = next_pass(member, &mut current).await;
            if let Ok(remains) = Box::pin(read_remains(member, &name)).await {
                Box::pin(attempt(member, &spec, &name, id, remains)).await;
            }
        }
    }
}

async fn read_remains(member: &Member, name: &str) -> Result<Remains, ApiError> {
    let api = client(member).await?;
    let (node, pods) = (Node::find(&api, name).await?, Pods::on(&api, name).await?);
    Ok(Remains {
        tainted: node.as_ref().is_none_or(Node::is_tainted),
        pods: pods.leaving.len(),
        ..Remains::default()
    })
}

/// `id` is the fence's ID from before `remains` was read.
async fn attempt(member: &Member, spec: &ClusterSpec, name: &str, id: u64, remains: Remains) {
    let wanted = with_view(member, spec, |view| {
        let is_current = view.state.nodes.fencing.fences.get(name)?.id == id;
        let is_blocked = conflicts(view.state, Wanted::AutomaticFence)
            .next()
            .is_some();
        let command = view.power_on(name, remains, time::wall_ms());
        command.filter(|_| is_current && !is_blocked)
    });
    let Some(command) = wanted else { return };
    let Some(permit) = member.permit(kind::PowerOnNode, name, EVIDENCE) else {
        return;
    };
    let job = Job::power_on(spec, &member.cluster.state(), name, &permit);
    if let Some(job) = job
        && propose(member, command).await
    {
        power_on(member, name, &job, permit).await;
    }
}

async fn power_on(member: &Member, name: &str, job: &Job, permit: Permit<kind::PowerOnNode>) {
    let wants_power = || member.cluster.state().wants_power(name);
    let unwanted = async {
        while wants_power() {
            time::pause(POLL_INTERVAL / 5).await;
        }
    };
    let message = tokio::select! {
        biased;
        () = unwanted => format!("the power-on command for {name} was ended, because the node is back or must stay off"),
        outcome = job.run() => match outcome.failure.as_str() {
            "" => format!("{name} is powered on again"),
            failure => format!("the power-on command for {name} failed ({failure})"),
        },
    };
    tracing::warn!(node = name, "{message}");
    member.acted(permit, name, message);
}
