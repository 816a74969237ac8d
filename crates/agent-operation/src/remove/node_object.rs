//! Follows the leader's deletion of a removed host's Node. Until then, its kubelet keeps its Pods and their Secrets.

use std::time::Duration;

use khactl_agent_pki::api_client::api;
use khactl_agent_reconcile::workloads::drains::list_pods as list_names;
use khactl_agent_state::member::Member;
use khactl_kube::managed_node::ManagedNode;
use khactl_kube::{Api, ApiError, removed_nodes};
use khactl_model::state::ClusterState;
use khactl_plan::nodes::is_settled;
use khactl_plan::nodes::unfenced::is_unfenced;

use super::CONTEXT;
use crate::applied;
use crate::progress::Progress;

const STEP: &str = "record";
/// A removal must not depend on the Kubernetes API, so both waits are short.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
const DELETE_TIMEOUT: Duration = Duration::from_secs(20);

async fn read<T, F>(member: &Member, call: impl FnOnce(Api) -> F) -> Option<T>
where
    F: Future<Output = Result<T, ApiError>>,
{
    let call = Box::pin(call(api(member).await.ok()?));
    tokio::time::timeout(READ_TIMEOUT, call).await.ok()?.ok()
}

/// `None` also if the API does not answer.
async fn find(member: &Member, name: &str) -> Option<ManagedNode> {
    let node = read(
        member,
        |api| async move { ManagedNode::find(&api, name).await },
    );
    node.await.flatten()
}

/// Names the finalizers that the leader is going to clear, because their controllers then get no chance to clean up.
pub(super) async fn warn_of_finalizers(member: &Member, name: &str, progress: &Progress<'_>) {
    if let Some(node) = find(member, name).await
        && !node.finalizers().is_empty()
    {
        let text = format!(
            "the removal clears these finalizers of the Node {name}, without waiting for their controllers: {}",
            list_names(node.finalizers())
        );
        progress.warn("check", &text).await;
    }
}

/// Waits for the leader, and returns a sentence about the Node's state.
pub(super) async fn await_deletion(member: &Member, name: &str, progress: &Progress<'_>) -> String {
    let is_handled =
        |state: &ClusterState| !state.nodes.removed.contains(name) || is_settled(state, name);
    let handled = applied(&member.cluster, CONTEXT, DELETE_TIMEOUT, is_handled).await;
    if is_unfenced(&member.cluster.state(), name) {
        if handled.is_err() {
            let text = format!("the admission policy for removed nodes does not list {name} yet");
            progress.warn(STEP, &text).await;
        }
        return "Its Node object stays while it may run stateful Pods".to_owned();
    }
    if handled.is_err() {
        let text = format!(
            "the leader has not deleted the Node {name} yet, so its kubelet may still have access. The leader keeps trying, and \
             `khactl status` shows why it fails"
        );
        progress.warn(STEP, &text).await;
        return "The deletion of its Node object is still pending".to_owned();
    }
    if find(member, name).await.is_some() {
        return format!("A Node object of that name remains until `kubectl delete node {name}`");
    }
    let barred = read(member, |api| async move {
        removed_nodes::is_barred(&api, name).await
    });
    if barred.await == Some(false) {
        let text = format!(
            "the admission policy for removed nodes does not list {name}, so its kubelet can register again. That policy needs \
             Kubernetes 1.30; otherwise see the leader's log"
        );
        progress.warn(STEP, &text).await;
    }
    "Its Node object is deleted".to_owned()
}
