//! The `ManifestSets` service.

use std::pin::Pin;

use khactl_agent_operation::manifests::{self, preview};
use khactl_proto::v1::{self, manifest_sets_server::ManifestSets};
use tokio_stream::Stream;
use tonic::{Request, Response, Status};

use super::admin::AdminService;

#[tonic::async_trait]
impl ManifestSets for AdminService {
    type PreviewStream =
        Pin<Box<dyn Stream<Item = Result<v1::PreviewManifestsResponse, Status>> + Send>>;

    async fn preview(
        &self,
        request: Request<v1::PreviewManifestsRequest>,
    ) -> Result<Response<Self::PreviewStream>, Status> {
        let member = self.member(preview::CONTEXT)?;
        let messages = Box::pin(preview::run(&member, request.into_inner())).await?;
        let stream: Self::PreviewStream =
            Box::pin(tokio_stream::iter(messages.into_iter().map(Ok)));
        Ok(Response::new(stream))
    }

    async fn get(
        &self,
        request: Request<v1::GetManifestsRequest>,
    ) -> Result<Response<v1::GetManifestsResponse>, Status> {
        let member = self.member(manifests::GET)?;
        let name = request.into_inner().name;
        Ok(Response::new(manifests::get(&member.cluster, &name).await?))
    }

    async fn pause(
        &self,
        request: Request<v1::PauseManifestsRequest>,
    ) -> Result<Response<v1::ChangeManifestsResponse>, Status> {
        let actor = self.actor(&request);
        let member = self.member(manifests::PAUSE)?;
        Ok(Response::new(
            manifests::pause(&member.cluster, &actor, request.into_inner()).await?,
        ))
    }

    async fn release(
        &self,
        request: Request<v1::ReleaseManifestsRequest>,
    ) -> Result<Response<v1::ReleaseManifestsResponse>, Status> {
        let actor = self.actor(&request);
        let member = self.member(manifests::DELETE)?;
        Ok(Response::new(
            manifests::release(&member.cluster, &actor, request.into_inner()).await?,
        ))
    }
}
