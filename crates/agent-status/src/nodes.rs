//! The leader's list of nodes, and what this host's own node agent says.

use std::collections::BTreeSet;
use std::time::Duration;

use khactl_agent_nodes::local;
use khactl_agent_state::config::Config;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_model::nodes::{NodeFacts, NodeReport, NodeStatus};
use khactl_model::spec::ClusterSpec;
use khactl_model::state::ClusterState;
use khactl_model::status::states;
use khactl_plan::monitoring::nodes::NodesView;
use khactl_proto::v1;

pub const CONTEXT: &str = "list the nodes";
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
const LOCAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The view is meaningful only on the leader.
pub fn view<'a>(
    spec: &'a ClusterSpec,
    state: &'a ClusterState,
    facts: &'a NodeFacts,
) -> NodesView<'a> {
    NodesView {
        spec,
        state,
        facts,
        boot_ms: time::boot_ms(),
        wall_ms: time::wall_ms(),
    }
}

pub async fn list(member: &Member) -> Result<v1::ListNodesResponse, AgentError> {
    let Some(leader) = member.cluster.leader_address() else {
        return list_here(member);
    };
    let request = time::within(LEADER_TIMEOUT, v1::ListNodesRequest {});
    match member.cluster.peer(leader).list_nodes(request).await {
        Ok(answer) => Ok(answer.into_inner()),
        Err(status) => Err(AgentError::from_status(CONTEXT, &status)),
    }
}

pub fn list_here(member: &Member) -> Result<v1::ListNodesResponse, AgentError> {
    if !member.cluster.raft_view().leading {
        return Err(AgentError::new(
            codes::NO_LEADER,
            CONTEXT,
            "nodes report to the leader, and the agents have none",
            "try again, and see `khactl status`; `kubectl get nodes` does not need the agents",
        ));
    }
    let state = member.cluster.state();
    let nodes = state
        .readable_spec()
        .map(|spec| view(&spec, &state, &member.nodes.borrow()).list());
    Ok(response(&nodes.unwrap_or_default()))
}

fn response(nodes: &[NodeStatus]) -> v1::ListNodesResponse {
    v1::ListNodesResponse {
        json: serde_json::to_string(nodes).expect("it has only text keys"),
    }
}

/// `None` if this host has no node agent that answers.
pub(super) async fn describe_local(
    config: &Config,
) -> Option<(v1::DescribeNodeResponse, NodeReport)> {
    let mut client = local::client(config);
    let call = local::describe(&mut client, false);
    let node = tokio::time::timeout(LOCAL_TIMEOUT, call).await.ok()?.ok()?;
    let report = serde_json::from_slice(&node.report_json).unwrap_or_default();
    Some((node, report))
}

/// On a node, rewords the error that this host is no member. Scripts depend on its code.
pub async fn explain(config: &Config, mut error: AgentError) -> AgentError {
    if error.code == codes::NOT_A_MEMBER
        && let Some((node, report)) = describe_local(config).await
        && !node.cluster_id.is_empty()
    {
        let health = match (report.stopped, report.healthy) {
            (true, _) => "stopped",
            (false, true) => "healthy",
            (false, false) => "not healthy",
        };
        let mut lines = vec![format!(
            "this host is a node, not a member: {} of cluster {} is {health}",
            node.name, node.cluster_id
        )];
        lines.extend(
            report
                .problems
                .iter()
                .map(|found| format!("{} ({}); {}", found.text, found.code, found.advice)),
        );
        error.cause = lines.join("\n");
        "run this command on a control-plane host; `journalctl -u khanode` shows this node's log"
            .clone_into(&mut error.advice);
    }
    error
}

/// The nodes whose agents do not report to the leader; none if the leader does not answer.
pub async fn silent(member: &Member) -> BTreeSet<String> {
    let json = list(member).await.unwrap_or_default().json;
    let listed: Vec<khactl_model::nodes::NodeStatus> =
        serde_json::from_str(&json).unwrap_or_default();
    let silent = listed
        .into_iter()
        .filter(|node| node.state == states::SILENT);
    silent.map(|node| node.name).collect()
}
