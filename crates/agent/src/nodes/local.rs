//! The client of the node agent on this host.

use hyper_util::rt::TokioIo;
use khactl_errors::codes;
use khactl_model::nodes::NODE_SOCKET;
use khactl_proto::v1::{self, node_agent_client::NodeAgentClient};
use std::time::Duration;
use tokio::net::UnixStream;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use crate::config::Config;
use crate::error::AgentError;
use crate::net;
use crate::time;

/// A reset stops every container.
const CALL_TIMEOUT: Duration = Duration::from_mins(3);
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn client(config: &Config) -> NodeAgentClient<Channel> {
    let path = config.run_dir.join(NODE_SOCKET);
    let connect = tower::service_fn(move |_| {
        let path = path.clone();
        async move { UnixStream::connect(path).await.map(TokioIo::new) }
    });
    let endpoint = Endpoint::from_static("http://khanode").timeout(CALL_TIMEOUT);
    NodeAgentClient::new(endpoint.connect_with_connector_lazy(connect))
}

pub(crate) async fn describe(
    khanode: &mut NodeAgentClient<Channel>,
    create_key: bool,
) -> Result<v1::DescribeNodeResponse, Status> {
    let request = time::within(DESCRIBE_TIMEOUT, v1::DescribeNodeRequest { create_key });
    Ok(khanode.describe(request).await?.into_inner())
}

pub(crate) fn error(context: &str, status: &Status) -> AgentError {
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
pub(crate) async fn reset(config: &Config, cluster_id: &str) -> Result<(), AgentError> {
    let mut khanode = client(config);
    if describe(&mut khanode, false)
        .await
        .is_ok_and(|node| node.cluster_id == cluster_id)
    {
        let outcome = khanode
            .reset(v1::ResetRequest {
                force: true,
                logs: false,
            })
            .await;
        outcome.map_err(|status| error("reset a removed host's node agent", &status))?;
    }
    Ok(())
}
