//! The `Pools` service: tokens for a node pool, and moves between pools.

use khactl_agent_operation::pools;
use khactl_proto::v1::{self, pools_server::Pools};
use tonic::{Request, Response, Status};

use super::admin::AdminService;
use super::tokens;

#[tonic::async_trait]
impl Pools for AdminService {
    async fn create_token(
        &self,
        request: Request<v1::CreatePoolTokenRequest>,
    ) -> Result<Response<v1::CreateTokenResponse>, Status> {
        let (actor, member) = (self.actor(&request), self.member(tokens::CREATE)?);
        let v1::CreatePoolTokenRequest { token, pool } = request.into_inner();
        let created = tokens::create_in(&member, &actor, token.unwrap_or_default(), Some(pool));
        Ok(Response::new(created.await?))
    }

    async fn move_node(
        &self,
        request: Request<v1::MoveNodeRequest>,
    ) -> Result<Response<v1::MoveNodeResponse>, Status> {
        let (actor, member) = (self.actor(&request), self.member(pools::MOVE)?);
        let moved = pools::move_node(&member.cluster, &actor, request.get_ref());
        Ok(Response::new(moved.await?))
    }
}
