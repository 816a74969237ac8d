//! The client of the node agent on this host.

use std::time::Duration;

use hyper_util::rt::TokioIo;
use khactl_agent_state::config::Config;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_model::nodes::NODE_SOCKET;
use khactl_net as net;
use khactl_proto::v1::{self, node_agent_client::NodeAgentClient};
use tokio::net::UnixStream;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

/// A reset stops every container.
const CALL_TIMEOUT: Duration = Duration::from_mins(3);
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

pub fn client(config: &Config) -> NodeAgentClient<Channel> {
    let path = config.run_dir.join(NODE_SOCKET);
    let connect = tower::service_fn(move |_| {
        let path = path.clone();
        async move { UnixStream::connect(path).await.map(TokioIo::new) }
    });
    let endpoint = Endpoint::from_static("http://khanode").timeout(CALL_TIMEOUT);
    NodeAgentClient::new(endpoint.connect_with_connector_lazy(connect))
}

pub async fn describe(
    khanode: &mut NodeAgentClient<Channel>,
    create_key: bool,
) -> Result<v1::DescribeNodeResponse, Status> {
    let request = time::within(DESCRIBE_TIMEOUT, v1::DescribeNodeRequest { create_key });
    Ok(khanode.describe(request).await?.into_inner())
}

pub fn error(context: &str, status: &Status) -> AgentError {
    if net::refusal(status).is_some() {
        return AgentError::from_status(context, status);
    }
    AgentError::new(
        codes::NODE_SERVICE_NO_LOCAL_AGENT,
        context,
        format!("khanode does not answer: {}", status.message()),
        "run `systemctl enable --now khanode` on that host, and see `journalctl -u khanode -e`",
    )
}

/// Resets the node agent if it belongs to that cluster. One that is not running is left to `khactl reset`.
pub async fn reset(config: &Config, cluster_id: &str) -> Result<(), AgentError> {
    let mut khanode = client(config);
    if describe(&mut khanode, false)
        .await
        .is_ok_and(|node| node.cluster_id == cluster_id)
    {
        let outcome = khanode
            .reset(v1::ResetRequest {
                force: true,
                ..Default::default()
            })
            .await;
        outcome.map_err(|status| error("reset a removed host's node agent", &status))?;
    }
    Ok(())
}

/// Keeps a node from becoming a member, unless it has the `allowed` cluster id and name. Hosts need not run khanode.
pub async fn refuse_node(
    context: &str,
    config: &Config,
    allowed: Option<(&str, &str)>,
) -> Result<(), AgentError> {
    let mut khanode = client(config);
    let node = Box::pin(describe(&mut khanode, false))
        .await
        .unwrap_or_default();
    refuse_joined(context, &node, allowed)
}

pub fn refuse_joined(
    context: &str,
    node: &v1::DescribeNodeResponse,
    allowed: Option<(&str, &str)>,
) -> Result<(), AgentError> {
    if node.cluster_id.is_empty() || allowed == Some((node.cluster_id.as_str(), node.name.as_str()))
    {
        return Ok(());
    }
    Err(AgentError::new(
        codes::NODE_HOST_JOINED,
        context,
        format!(
            "this host is the node {} of cluster {}",
            node.name, node.cluster_id
        ),
        "remove it from that cluster, then run `khactl reset` here; on a control-plane host, stop khanode and run \
         `khanode reset --force` instead",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_becomes_a_member_only_as_itself() {
        assert!(refuse_joined("", &v1::DescribeNodeResponse::default(), None).is_ok());
        let node = v1::DescribeNodeResponse {
            cluster_id: "a".into(),
            name: "n1".into(),
            ..Default::default()
        };
        assert!(refuse_joined("", &node, Some(("a", "n1"))).is_ok());
        for allowed in [None, Some(("b", "n1")), Some(("a", "cp1"))] {
            assert!(refuse_joined("", &node, allowed).is_err(), "{allowed:?}");
        }
    }
}
