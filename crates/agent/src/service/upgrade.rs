//! The `Upgrades` service.

use khactl_proto::v1::{self, upgrades_server::Upgrades};
use tonic::{Request, Response, Status};

use super::admin::{AdminService, ProgressStream};
use crate::net;
use crate::operation::upgrade::{self, CONTEXT};

#[tonic::async_trait]
impl Upgrades for AdminService {
    async fn plan(
        &self,
        request: Request<v1::UpgradeRequest>,
    ) -> Result<Response<v1::UpgradePlanResponse>, Status> {
        let plan = upgrade::plan(&self.agent, &*self.member(CONTEXT)?, request.get_ref()).await?;
        let json = serde_json::to_string(&plan).expect("a plan has text keys alone");
        Ok(Response::new(v1::UpgradePlanResponse { json }))
    }

    type ApplyStream = ProgressStream;

    async fn apply(
        &self,
        request: Request<v1::UpgradeRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let caller = net::caller(&request);
        let (actor, member) = (self.actor(&request), self.member(CONTEXT)?);
        Ok(
            self.spawn_operation(&caller, "apply", |agent, sender| async move {
                Box::pin(upgrade::apply(
                    &agent,
                    &member,
                    &actor,
                    request.get_ref(),
                    &sender,
                ))
                .await
            }),
        )
    }

    type RollBackStream = ProgressStream;

    async fn roll_back(
        &self,
        request: Request<v1::RollBackUpgradeRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let caller = net::caller(&request);
        let (actor, member) = (self.actor(&request), self.member(CONTEXT)?);
        Ok(
            self.spawn_operation(&caller, "roll_back", |_, sender| async move {
                upgrade::roll_back(&member, &actor, &sender).await
            }),
        )
    }

    type FinalizeStream = ProgressStream;

    async fn finalize(
        &self,
        request: Request<v1::FinalizeUpgradeRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let caller = net::caller(&request);
        let (actor, member) = (self.actor(&request), self.member(CONTEXT)?);
        Ok(
            self.spawn_operation(&caller, "finalize", |_, sender| async move {
                let allowed = request.get_ref().allow_removed_apis.unwrap_or(true);
                Box::pin(upgrade::finalize(&member, &actor, allowed, &sender)).await
            }),
        )
    }
}
