//! The service on khanode's socket, which only root can reach.

use std::sync::{Arc, Mutex, PoisonError};

use khactl_proto::v1;
use khactl_proto::v1::node_agent_server::NodeAgent;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::credentials::{self, AGENT_KEY};
use crate::error::{Context, NodeError};
use crate::state::{Node, parse_desired};
use crate::{components, join, preflight, reset, trash};

pub(crate) struct Service {
    node: Arc<Node>,
    /// Changes run here, so that a client that disconnects does not interrupt them.
    changes: Mutex<JoinSet<()>>,
}

impl Service {
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self {
            node,
            changes: Mutex::default(),
        }
    }

    fn spawn(&self, change: impl Future<Output = ()> + Send + 'static) {
        let mut changes = self.changes.lock().unwrap_or_else(PoisonError::into_inner);
        while changes.try_join_next().is_some() {}
        changes.spawn(change);
    }

    async fn complete<T: Send + 'static>(
        &self,
        change: impl Future<Output = Result<T, NodeError>> + Send + 'static,
    ) -> Result<T, NodeError> {
        let (sender, outcome) = oneshot::channel();
        self.spawn(async move {
            let _ = sender.send(change.await);
        });
        outcome.await.context("complete the request")?
    }
}

#[tonic::async_trait]
impl NodeAgent for Service {
    type JoinStream = ReceiverStream<Result<v1::Progress, Status>>;
    type RestartStream = Self::JoinStream;
    type LogsStream = components::LogStream;

    async fn describe(
        &self,
        request: Request<v1::DescribeNodeRequest>,
    ) -> Result<Response<v1::DescribeNodeResponse>, Status> {
        let node = &self.node;
        if request.into_inner().create_key && credentials::key(node).is_err() {
            let _tasks = node.tasks.lock().await;
            let pem = credentials::key_or_new(node)?.pem();
            node.write(AGENT_KEY, &pem).await?;
        }
        let membership = node.current();
        Ok(Response::new(v1::DescribeNodeResponse {
            name: membership.name,
            key_pin: credentials::key(node)
                .map(|key| key.pin().to_hex())
                .unwrap_or_default(),
            cluster_id: membership.desired.trust.cluster_id,
            report_json: serde_json::to_vec(&node.local_report())
                .context("encode the report")?
                .into(),
            restored_at_ms: membership.desired.trust.restored_at_ms,
        }))
    }

    async fn preflight(
        &self,
        request: Request<v1::NodePreflightRequest>,
    ) -> Result<Response<v1::PreflightResponse>, Status> {
        let json = request.into_inner().desired_json;
        let desired = if json.is_empty() {
            None
        } else {
            Some(
                serde_json::from_slice::<khactl_model::nodes::Desired>(&json)
                    .context("read the request")?,
            )
        };
        let findings = preflight::run(&self.node.config, desired.as_ref()).await;
        Ok(Response::new(v1::PreflightResponse { findings }))
    }

    async fn join(
        &self,
        request: Request<v1::JoinClusterRequest>,
    ) -> Result<Response<Self::JoinStream>, Status> {
        let (node, request) = (Arc::clone(&self.node), request.into_inner());
        let (steps, stream) = mpsc::channel(16);
        self.spawn(async move {
            if let Err(error) = join::join(&node, &request, &steps).await {
                let _ = steps.send(Err(error.into())).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn attach(
        &self,
        request: Request<v1::AttachNodeRequest>,
    ) -> Result<Response<v1::AttachNodeResponse>, Status> {
        let (node, request) = (Arc::clone(&self.node), request.into_inner());
        let desired = parse_desired(&request.desired_json)?;
        self.complete(async move { Box::pin(join::attach(&node, request.name, desired)).await })
            .await?;
        Ok(Response::new(v1::AttachNodeResponse {}))
    }

    async fn reset(
        &self,
        request: Request<v1::ResetRequest>,
    ) -> Result<Response<v1::ResetResponse>, Status> {
        let (node, request) = (Arc::clone(&self.node), request.into_inner());
        let kept = self
            .complete(async move { Box::pin(reset::run(&node, request.force, request.logs)).await })
            .await?;
        Ok(Response::new(v1::ResetResponse { kept }))
    }

    async fn restart(
        &self,
        request: Request<v1::RestartRequest>,
    ) -> Result<Response<Self::RestartStream>, Status> {
        let (node, request) = (Arc::clone(&self.node), request.into_inner());
        let (steps, stream) = mpsc::channel(16);
        self.spawn(async move {
            if let Err(error) = components::restart(&node, &request, &steps).await {
                let _ = steps.send(Err(error.into())).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn trash(
        &self,
        request: Request<v1::TrashTask>,
    ) -> Result<Response<v1::NodeTrash>, Status> {
        let answer = trash::requests::execute(Arc::clone(&self.node), request.into_inner());
        Ok(Response::new(answer.await?))
    }

    async fn logs(
        &self,
        request: Request<v1::LogsRequest>,
    ) -> Result<Response<Self::LogsStream>, Status> {
        Ok(Response::new(
            components::logs(&self.node, request.get_ref()).await?,
        ))
    }
}
