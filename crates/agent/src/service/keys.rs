//! The `Keys` service: certificate renewal, key rotation and encryption status.

use khactl_proto::v1::{self, keys_server::Keys};
use tonic::{Request, Response, Status};

use super::admin::{AdminService, ProgressStream};
use crate::net;
use crate::operation::rotate::{self, CONTEXT};
use crate::operation::{company_ca, init};
use crate::status::encryption;

#[tonic::async_trait]
impl Keys for AdminService {
    type RotateStream = ProgressStream;

    async fn rotate(
        &self,
        request: Request<v1::RotateRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let caller = net::caller(&request);
        let (actor, member) = (self.actor(&request), self.member(CONTEXT)?);
        Ok(
            self.spawn_operation(&caller, "rotate", |agent, sender| async move {
                rotate::run(&agent, &member, &actor, request.get_ref(), &sender).await
            }),
        )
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
        let caller = net::caller(&request);
        let (actor, member) = (self.actor(&request), self.member(company_ca::INSTALL)?);
        Ok(
            self.spawn_operation(&caller, "rotate", |_, sender| async move {
                company_ca::install(&member, &actor, request.get_ref(), &sender).await
            }),
        )
    }

    type InitWithCaStream = ProgressStream;

    async fn init_with_ca(
        &self,
        request: Request<v1::InitWithCaRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let caller = net::caller(&request);
        let actor = self.actor(&request);
        let v1::InitWithCaRequest {
            spec_yaml,
            file,
            chain_pem,
            key_pem,
        } = request.into_inner();
        let key_pem = zeroize::Zeroizing::new(key_pem);
        let request = v1::InitRequest {
            spec_yaml,
            file,
            ..Default::default()
        };
        Ok(
            self.spawn_operation(&caller, "init", |agent, sender| async move {
                let ca = Some((chain_pem.as_str(), key_pem.as_str()));
                Box::pin(init::run(&agent, &actor, &request, ca, &sender)).await
            }),
        )
    }

    type ResumeStream = ProgressStream;

    async fn resume(
        &self,
        request: Request<v1::ResumeRotationRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let caller = net::caller(&request);
        let (actor, member) = (self.actor(&request), self.member(CONTEXT)?);
        Ok(
            self.spawn_operation(&caller, "resume", |_, sender| async move {
                rotate::resume(&member, &actor, request.get_ref().drop, &sender).await
            }),
        )
    }

    type RenewStream = ProgressStream;

    async fn renew(
        &self,
        request: Request<v1::RenewRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let (actor, member) = (self.actor(&request), self.member(CONTEXT)?);
        Ok(
            self.spawn_operation(&net::caller(&request), "renew", |_, sender| async move {
                rotate::renew(&member, &actor, &sender).await
            }),
        )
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
