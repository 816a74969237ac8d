//! The fake agent's `Hosts` service, which only plans a reboot.

use khactl_proto::v1::hosts_server::Hosts;
use khactl_proto::v1::{Progress, RebootPlan, RebootRequest, SetMaintenanceRequest};
use tokio_stream::Empty;
use tonic::{Request, Response, Status};

use super::Fake;

type Steps = Empty<Result<Progress, Status>>;

#[tonic::async_trait]
impl Hosts for Fake {
    type RebootStream = Steps;
    type SetMaintenanceStream = Steps;

    async fn reboot(&self, _: Request<RebootRequest>) -> Result<Response<Steps>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn plan_reboot(
        &self,
        request: Request<RebootRequest>,
    ) -> Result<Response<RebootPlan>, Status> {
        Ok(Response::new(RebootPlan {
            hosts: request.into_inner().hosts,
            ..RebootPlan::default()
        }))
    }

    async fn set_maintenance(
        &self,
        _: Request<SetMaintenanceRequest>,
    ) -> Result<Response<Steps>, Status> {
        Err(Status::unimplemented(""))
    }
}
