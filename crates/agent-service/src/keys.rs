//! The `Keys` service: certificate renewal, key rotation and encryption status.

use khactl_agent_operation::rotate::{self, CONTEXT};
use khactl_agent_operation::{company_ca, init};
use khactl_agent_status::encryption;
use khactl_proto::v1::{self, keys_server::Keys};
use tonic::{Request, Response, Status};

use super::admin::{AdminService, ProgressStream};

#[tonic::async_trait]
impl Keys for AdminService {
    type RotateStream = ProgressStream;

    async fn rotate(
        &self,
        request: Request<v1::RotateRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let member = self.member(CONTEXT)?;
        Ok(self.spawn_operation(request, "rotate", |call| async move {
            rotate::run(
                &call.agent,
                &member,
                &call.actor,
                &call.request,
                &call.progress,
            )
            .await
        }))
    }

    async fn request_ca(
        &self,
        request: Request<v1::RequestCaRequest>,
    ) -> Result<Response<v1::RequestCaResponse>, Status> {
        let (actor, member) = (self.actor(&request), self.member(company_ca::REQUEST)?);
        Ok(Response::new(
            company_ca::request(&member.cluster, &actor, request.into_inner()).await?,
        ))
    }

    type InstallCaStream = ProgressStream;

    async fn install_ca(
        &self,
        request: Request<v1::InstallCaRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let member = self.member(company_ca::INSTALL)?;
        Ok(self.spawn_operation(request, "rotate", |call| async move {
            company_ca::install(&member, &call.actor, &call.request, &call.progress).await
        }))
    }

    type InitWithCaStream = ProgressStream;

    async fn init_with_ca(
        &self,
        request: Request<v1::InitWithCaRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        Ok(self.spawn_operation(request, "init", |call| async move {
            let key_pem = zeroize::Zeroizing::new(call.request.key_pem);
            let request = v1::InitRequest {
                spec_yaml: call.request.spec_yaml,
                file: call.request.file,
                ..Default::default()
            };
            let ca = Some((call.request.chain_pem.as_str(), key_pem.as_str()));
            Box::pin(init::run(
                &call.agent,
                &call.actor,
                &request,
                ca,
                &call.progress,
            ))
            .await
        }))
    }

    type ResumeStream = ProgressStream;

    async fn resume(
        &self,
        request: Request<v1::ResumeRotationRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let member = self.member(CONTEXT)?;
        Ok(self.spawn_operation(request, "resume", |call| async move {
            rotate::resume(&member, &call.actor, call.request.drop, &call.progress).await
        }))
    }

    type RenewStream = ProgressStream;

    async fn renew(
        &self,
        request: Request<v1::RenewRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let member = self.member(CONTEXT)?;
        Ok(self.spawn_operation(request, "renew", |call| async move {
            rotate::renew(&member, &call.actor, &call.progress).await
        }))
    }

    async fn encryption(
        &self,
        _request: Request<v1::EncryptionRequest>,
    ) -> Result<Response<v1::EncryptionResponse>, Status> {
        Ok(Response::new(
            encryption::describe(&self.member(encryption::CONTEXT)?.cluster).await?,
        ))
    }
}
