//! The `Hosts` service: reboots and maintenance of members and nodes.

use khactl_agent_operation::{drain, reboot};
use khactl_proto::v1::{self, hosts_server::Hosts};
use tonic::{Request, Response, Status};

use super::admin::{AdminService, ProgressStream};

#[tonic::async_trait]
impl Hosts for AdminService {
    type RebootStream = ProgressStream;

    async fn reboot(
        &self,
        request: Request<v1::RebootRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let member = self.member(reboot::CONTEXT)?;
        Ok(self.spawn_operation(request, "reboot", |call| async move {
            reboot::run(&member, &call.actor, &call.request, &call.progress).await
        }))
    }

    async fn plan_reboot(
        &self,
        request: Request<v1::RebootRequest>,
    ) -> Result<Response<v1::RebootPlan>, Status> {
        let member = self.member(reboot::CONTEXT)?;
        let plan = reboot::plan(&member, request.get_ref()).await?;
        Ok(Response::new(plan))
    }

    type SetMaintenanceStream = ProgressStream;

    async fn set_maintenance(
        &self,
        request: Request<v1::SetMaintenanceRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let member = self.member(drain::CONTEXT)?;
        Ok(
            self.spawn_operation(request, "maintenance", |call| async move {
                drain::set_maintenance(&member, &call.actor, &call.request, &call.progress).await
            }),
        )
    }
}
