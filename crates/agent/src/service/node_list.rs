//! The `Nodes` service, which users call.

use khactl_proto::v1::{self, nodes_server};
use tonic::{Request, Response, Status};

use super::admin::{AdminService, ProgressStream};
use crate::net;
use crate::nodes::fence_command::CHECK_CONTEXT;
use crate::operation::fence;
use crate::reconcile::nodes::fencing::CONTEXT;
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

    type FenceStream = ProgressStream;

    async fn fence(
        &self,
        request: Request<v1::FenceNodeRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let (actor, member) = (self.actor(&request), self.member(CONTEXT)?);
        let caller = net::caller(&request);
        Ok(
            self.spawn_operation(&caller, "fence", |_, sender| async move {
                Box::pin(fence::run(
                    &member,
                    &actor,
                    &request.get_ref().node,
                    &sender,
                ))
                .await
            }),
        )
    }

    type CheckFencingStream = ProgressStream;

    async fn check_fencing(
        &self,
        request: Request<v1::CheckFencingRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let (caller, member) = (net::caller(&request), self.member(CHECK_CONTEXT)?);
        Ok(
            self.spawn_operation(&caller, "check-fencing", |_, sender| async move {
                Box::pin(fence::check(&member, &request.get_ref().node, &sender)).await
            }),
        )
    }
}
