//! The `Keys` service: certificate renewal, key rotation and encryption status.

use khactl_proto::v1::{self, keys_server::Keys};
use tonic::{Request, Response, Status};

use super::admin::{AdminService, ProgressStream};
use crate::operation::rotate::{self, CONTEXT};
use crate::status::encryption;

#[tonic::async_trait]
impl Keys for AdminService {
    type RotateStream = ProgressStream;

    async fn rotate(
        &self,
        request: Request<v1::RotateRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let (actor, member) = (self.actor(&request), self.member(CONTEXT)?);
        Ok(self.spawn_operation("rotate", |agent, sender| async move {
            rotate::run(&agent, &member, &actor, request.get_ref(), &sender).await
        }))
    }

    type ResumeStream = ProgressStream;

    async fn resume(
        &self,
        request: Request<v1::ResumeRotationRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let (actor, member) = (self.actor(&request), self.member(CONTEXT)?);
        Ok(self.spawn_operation("resume", |_, sender| async move {
            rotate::resume(&member, &actor, request.get_ref().drop, &sender).await
        }))
    }

    type RenewStream = ProgressStream;

    async fn renew(
        &self,
        request: Request<v1::RenewRequest>,
    ) -> Result<Response<ProgressStream>, Status> {
        let (actor, member) = (self.actor(&request), self.member(CONTEXT)?);
        Ok(self.spawn_operation_for(
            &crate::net::caller(&request),
            "renew",
            |_, sender| async move { rotate::renew(&member, &actor, &sender).await },
        ))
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
