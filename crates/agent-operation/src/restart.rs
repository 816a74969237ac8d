//! `khactl restart`: the leader validates and begins it, and this host follows it.

use khactl_agent_reconcile::leader_loop;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::new_leader::wait_for_reports;
use khactl_errors::codes;
use khactl_model::command::OperationKind;
use khactl_model::component::ComponentName;
use khactl_plan::operation::{RestartVerdict, begin_restart, check_restart};
use khactl_proto::v1;

use super::follow::Follower;
use super::progress::Progress;
use super::{LOG_TIMEOUT, ProgressSender, applied, no_host, on_leader};

pub const CONTEXT: &str = "restart a component";

/// Runs a restart, or follows an identical one in progress.
///
/// # Errors
/// It is refused, has failed or was aborted.
pub async fn run(
    member: &Member,
    actor: &str,
    request: &v1::RestartRequest,
    sender: &ProgressSender,
) -> Result<(), AgentError> {
    let progress = Progress::new(sender);
    let component = component_of(request)?;
    member.cluster.barrier_for(CONTEXT).await?;
    let earlier = member
        .cluster
        .state()
        .running(OperationKind::Restart)
        .map(|(id, _)| id);
    let message = v1::BeginRestartRequest {
        restart: Some(request.clone()),
        actor: actor.to_owned(),
    };
    let id =
        on_leader(
            &member.cluster,
            CONTEXT,
            || begin(member, actor, request),
            &message,
            |mut leader, call| async move {
                Ok(leader.begin_restart(call).await?.into_inner().operation)
            },
        )
        .await?;
    applied(&member.cluster, CONTEXT, LOG_TIMEOUT, |state| {
        state.operations.contains_key(&id)
    })
    .await?;
    Follower::new(member, &progress, id, earlier == Some(id))
        .per_host_steps()
        .await?;
    let hosts = if request.host.is_empty() {
        "every host"
    } else {
        &request.host
    };
    progress
        .done(&format!("{component} has restarted on {hosts}"))
        .await;
    Ok(())
}

/// Validates a restart and begins it. On the leader only.
///
/// # Errors
/// It is refused, or this host does not lead.
pub async fn begin(
    member: &Member,
    actor: &str,
    request: &v1::RestartRequest,
) -> Result<u64, AgentError> {
    let component = component_of(request)?;
    wait_for_reports(&member.cluster).await;
    let state = member.cluster.state();
    if !request.host.is_empty() && !state.hosts.contains_key(&request.host) {
        return Err(no_host(CONTEXT, &request.host));
    }
    // A running restart was validated when it began, and the state machine rejects a second one.
    if state.running(OperationKind::Restart).is_none() {
        match leader_loop::with_cluster_cx(member, CONTEXT, |cx| {
            check_restart(cx, component, &request.host)
        })? {
            RestartVerdict::Unsafe(why) => {
                let advice = "nothing was restarted; wait until `khactl status` shows all hosts ready and no operation, or select a \
                 single host with `--host`";
                return Err(AgentError::new(codes::RESTART_UNSAFE, CONTEXT, why, advice));
            }
            RestartVerdict::Interrupts(why) if !request.accept_interruption => {
                return Err(AgentError::new(
                    codes::INTERRUPTION_NOT_CONFIRMED,
                    CONTEXT,
                    why,
                    "run the command again with `--yes`",
                ));
            }
            RestartVerdict::Safe | RestartVerdict::Interrupts(_) => {}
        }
    }
    let begun = member
        .cluster
        .propose_here(actor, begin_restart(component, &request.host))
        .await;
    begun.map_err(|r| r.with_context(CONTEXT))
}

fn component_of(request: &v1::RestartRequest) -> Result<ComponentName, AgentError> {
    let name = request.component.as_str();
    if khactl_model::nodes::NODE_COMPONENTS.contains(&name) {
        return Err(AgentError::new(
            codes::RESTART_COMPONENT_UNKNOWN,
            CONTEXT,
            format!("a node's {name} can be restarted only on that node"),
            format!("run `khactl restart {name}` on a host that `khactl node list` shows"),
        ));
    }
    ComponentName::parse(name).ok_or_else(|| {
        let known = ComponentName::ALL.map(ComponentName::as_str).join(", ");
        AgentError::new(
            codes::RESTART_COMPONENT_UNKNOWN,
            CONTEXT,
            format!("there is no component {:?}", request.component),
            format!("use one of {known}"),
        )
    })
}
