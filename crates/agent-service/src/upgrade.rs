//! The `Upgrades` service.

use khactl_agent_operation::upgrade::{self, CONTEXT};
use khactl_proto::v1::{self, upgrades_server::Upgrades};
use tonic::{Request, Response, Status};

use super::admin::{AdminService, ProgressStream};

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
        let member = self.member(CONTEXT)?;
        Ok(self.spawn_operation(request, "apply", |call| async move {
            Box::pin(upgrade::apply(
                &call.agent,
                &member,
                &call.actor,
                &call.request,
                &call.progress,
            ))
            .await
        }))
    }

    type RollBackStream = ProgressStream;

    async fn roll_back(
        &self,
        request: Request<v1::RollBackUpgradeRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let member = self.member(CONTEXT)?;
        Ok(
            self.spawn_operation(request, "roll_back", |call| async move {
                upgrade::roll_back(&member, &call.actor, &call.progress).await
            }),
        )
    }

    type FinalizeStream = ProgressStream;

    async fn finalize(
        &self,
        request: Request<v1::FinalizeUpgradeRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let member = self.member(CONTEXT)?;
        Ok(
            self.spawn_operation(request, "finalize", |call| async move {
                let allowed = call.request.allow_removed_apis.unwrap_or(true);
                Box::pin(upgrade::finalize(
                    &member,
                    &call.actor,
                    allowed,
                    &call.progress,
                ))
                .await
            }),
        )
    }
}
