//! Evicts a host's Pods before its removal, which stops their containers without regard to budgets or grace periods.

use std::time::Duration;

use khactl_agent_reconcile::workloads::drains::list_pods;
use khactl_agent_state::cancellation;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_status::cluster_status;
use khactl_errors::codes;
use khactl_model::status::states;
use khactl_plan::nodes::has_kubelet;

use super::{RemovalRequest, stateful};
use crate::drain::{await_drained, mark_for_removal};
use crate::fence;
use crate::local_volumes;
use crate::progress::Progress;

/// `--force` cannot skip a member's drain, because every removal from three healthy members needs that flag.
const FORCED_DRAIN_TIMEOUT: Duration = Duration::from_secs(90);

impl RemovalRequest {
    /// Starts a member's removal, after a drain if khactl runs its kubelet.
    pub(crate) async fn drain_and_submit(
        &self,
        member: &Member,
        actor: &str,
        powered_off: bool,
        progress: &Progress<'_>,
    ) -> Result<u64, AgentError> {
        local_volumes::warn(member, &self.host_name, "check", progress).await;
        let (state, name) = (member.cluster.state(), &self.host_name);
        let runs_pods = state.staying().any(|host| host.name == *name)
            && state
                .readable_spec()
                .is_some_and(|spec| has_kubelet(&spec, &state, name));
        if !runs_pods {
            if powered_off {
                // This may resume a removal that began without the flag.
                stateful::record(member, actor, name, None).await?;
            }
            return self.submit(member, actor).await;
        }
        // A removal that is refused must evict nothing.
        cancellation::preparing(Box::pin(self.dry_run(member, actor))).await?;
        if fence::before_removal(member, actor, name, powered_off, progress).await? {
            progress.begin("check").await;
            stateful::record(member, actor, name, None).await?;
            return self.submit(member, actor).await;
        }
        let hosts = cluster_status::of_cluster(member).await.hosts;
        // The replacement of a lost member must not depend on the Kubernetes API or on a budget.
        if hosts
            .iter()
            .any(|host| host.name == *name && host.state == states::SILENT)
        {
            let text = format!(
                "{name} is silent and is not drained, so its containers may run until it is reset or powered off"
            );
            progress.warn("check", &text).await;
            return self.submit_unfenced(member, actor, true, progress).await;
        }
        progress.finish("check").await;
        let draining = Box::pin(drain(member, actor, name, progress));
        if self.force {
            match tokio::time::timeout(FORCED_DRAIN_TIMEOUT, draining).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) if error.code == codes::HOST_MAINTENANCE_ENDED => return Err(error),
                _ => {
                    let text = format!(
                        "the drain of {name} is incomplete; the removal stops its remaining Pods"
                    );
                    progress.warn("drain", &text).await;
                    progress.finish("drain").await;
                }
            }
        } else {
            draining.await?;
        }
        progress.begin("check").await;
        self.submit_unfenced(member, actor, false, progress)
            .await
            .map_err(|error| with_way_back(error, name))
    }

    /// A removed member cannot confirm that it has stopped, so any stateful Pod on it counts.
    async fn submit_unfenced(
        &self,
        member: &Member,
        actor: &str,
        is_silent: bool,
        progress: &Progress<'_>,
    ) -> Result<u64, AgentError> {
        let name = &self.host_name;
        let risk = stateful::check(member, name, self.force, is_silent).await?;
        stateful::record(member, actor, name, risk.as_ref()).await?;
        let operation = self.submit(member, actor).await?;
        stateful::warn(name, risk.as_ref(), "check", progress).await;
        Ok(operation)
    }
}

/// Puts the host into maintenance, which its removal ends, and waits until it has no Pod left to evict. If its kubelet is down, the
/// step ends with a warning instead.
pub(super) async fn drain(
    member: &Member,
    actor: &str,
    name: &str,
    progress: &Progress<'_>,
) -> Result<(), AgentError> {
    progress.begin("drain").await;
    mark_for_removal(member, actor, name).await?;
    let stranded = await_drained(member, name, progress)
        .await
        .map_err(|error| {
            let advice =
                "fix the cause and run the command again, or add `--force` to proceed anyway"
                    .to_owned();
            with_way_back(AgentError { advice, ..error }, name)
        })?;
    if stranded.is_empty() {
        progress.finish("drain").await;
    } else {
        let text = format!(
            "{name} has not stopped these Pods: {}",
            list_pods(&stranded)
        );
        progress.warn("drain", &text).await;
    }
    Ok(())
}

fn with_way_back(error: AgentError, name: &str) -> AgentError {
    AgentError {
        advice: format!(
            "{}; to keep {name} in service, run `khactl maintenance end {name}`",
            error.advice
        ),
        ..error
    }
}
