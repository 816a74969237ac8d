//! The `Maintenance` service: repairs and etcd maintenance.

use khactl_agent_lifecycle::reset;
use khactl_agent_operation::{import, maintenance, recover};
use khactl_proto::v1::{self, begin_maintenance_request::Work, maintenance_server::Maintenance};
use tonic::{Request, Response, Status};

use super::admin::{AdminService, ProgressStream};

impl AdminService {
    fn maintain(&self, request: Request<Work>) -> Result<Response<ProgressStream>, Status> {
        let (context, kind, _) = maintenance::describe(request.get_ref());
        let member = self.member(context)?;
        Ok(
            self.spawn_operation(request, kind.as_str(), |call| async move {
                maintenance::run(&member, &call.actor, &call.request, &call.progress).await
            }),
        )
    }
}

#[tonic::async_trait]
impl Maintenance for AdminService {
    type RepairStream = ProgressStream;

    async fn repair(
        &self,
        request: Request<v1::RepairRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        self.maintain(request.map(Work::Repair))
    }

    type DefragmentStream = ProgressStream;

    async fn defragment(
        &self,
        request: Request<v1::DefragmentRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        self.maintain(request.map(Work::Defragment))
    }

    async fn disarm(
        &self,
        request: Request<v1::DisarmRequest>,
    ) -> Result<Response<v1::DisarmResponse>, Status> {
        let actor = self.actor(&request);
        maintenance::disarm(&self.member(maintenance::DISARMING)?.cluster).await?;
        tracing::info!(actor, "etcd's alarms were disarmed");
        Ok(Response::new(v1::DisarmResponse {}))
    }

    async fn plan_import(
        &self,
        request: Request<v1::PlanImportRequest>,
    ) -> Result<Response<v1::PlanImportResponse>, Status> {
        let json = Box::pin(import::dry_run::run(&self.agent, request.get_ref())).await?;
        Ok(Response::new(v1::PlanImportResponse { json }))
    }

    type CheckRecoveryStream = ProgressStream;

    async fn check_recovery(
        &self,
        request: Request<v1::RecoverRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        Ok(self.spawn_operation(request, "recover", |call| async move {
            recover::run(&call.agent, &call.actor, true, &call.progress).await
        }))
    }

    async fn check_reset(
        &self,
        _: Request<v1::CheckResetRequest>,
    ) -> Result<Response<v1::CheckResetResponse>, Status> {
        let warning = reset::warning(&self.agent).await.unwrap_or_default();
        Ok(Response::new(v1::CheckResetResponse { warning }))
    }
}
