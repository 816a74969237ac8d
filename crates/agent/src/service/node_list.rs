//! The `Nodes` service, which users call.

use khactl_proto::v1::{self, nodes_server};
use tonic::{Request, Response, Status};

use super::admin::AdminService;
use crate::status::nodes;

#[tonic::async_trait]
impl nodes_server::Nodes for AdminService {
    async fn list(
        &self,
        _request: Request<v1::ListNodesRequest>,
    ) -> Result<Response<v1::ListNodesResponse>, Status> {
        let member = match self.member(nodes::CONTEXT) {
            Ok(member) => member,
            Err(error) => return Err(nodes::explain(&self.agent.config, error).await.into()),
        };
        Ok(Response::new(nodes::list(&member).await?))
    }
}
