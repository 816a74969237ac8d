//! The `Backups` service.

use khactl_agent_backup::{create, drill, histories, key_file};
use khactl_agent_operation::{backup, restore};
use khactl_net as net;
use khactl_proto::v1::{self, backups_server::Backups};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::access;
use super::admin::{AdminService, ProgressStream};

/// Events that wait for a slow caller. Each holds at most 256 KiB.
const EVENTS_QUEUED: usize = 16;

#[tonic::async_trait]
impl Backups for AdminService {
    type CreateStream = ReceiverStream<Result<v1::BackupEvent, Status>>;

    async fn create(
        &self,
        request: Request<v1::CreateBackupRequest>,
    ) -> Result<Response<Self::CreateStream>, Status> {
        let actor = self.actor(&request);
        access::check_backup(&self.agent, &net::caller(&request), request.get_ref()).await?;
        let (member, request) = (self.member(create::CONTEXT)?, request.into_inner());
        tracing::info!(actor, request.stream, request.unencrypted, recipients = ?request.recipients, "a backup was requested");
        let (sender, events) = mpsc::channel(EVENTS_QUEUED);
        let stopping = self.agent.tasks.stopping();
        self.agent.tasks.spawn("take a backup", async move {
            tokio::select! {
                outcome = backup::create(&member, &request, &sender) => if let Err(error) = outcome {
                    let _ = sender.send(Err(error.into())).await;
                },
                () = stopping => {}
            }
        });
        Ok(Response::new(ReceiverStream::new(events)))
    }

    async fn list(
        &self,
        request: Request<v1::ListBackupsRequest>,
    ) -> Result<Response<v1::ListBackupsResponse>, Status> {
        let listings = backup::list(&self.member("list the backups")?.cluster).await?;
        let json = serde_json::to_string(&listings)
            .map_err(|error| Status::internal(error.to_string()))?;
        let json = self.redacted_json(&request, json);
        Ok(Response::new(v1::ListBackupsResponse { json }))
    }

    type RestoreStream = ProgressStream;

    async fn restore(
        &self,
        request: Request<v1::RestoreRequest>,
    ) -> Result<Response<Self::RestoreStream>, Status> {
        Ok(self.spawn_operation(request, "restore", |call| async move {
            restore::run(
                &call.agent,
                &call.actor,
                &call.request,
                false,
                &call.progress,
            )
            .await
        }))
    }

    type RehearseStream = ProgressStream;

    async fn rehearse(
        &self,
        request: Request<v1::RestoreRequest>,
    ) -> Result<Response<Self::RehearseStream>, Status> {
        Ok(self.spawn_operation(request, "restore", |call| async move {
            restore::run(
                &call.agent,
                &call.actor,
                &call.request,
                true,
                &call.progress,
            )
            .await
        }))
    }

    type DrillStream = ProgressStream;

    async fn drill(
        &self,
        request: Request<v1::DrillRequest>,
    ) -> Result<Response<Self::DrillStream>, Status> {
        let member = self.member(drill::CONTEXT)?;
        Ok(self.spawn_operation(request, "drill", |call| async move {
            Box::pin(backup::drill(
                &call.agent,
                &member,
                &call.request.target,
                &call.progress,
            ))
            .await
        }))
    }

    async fn delete_history(
        &self,
        request: Request<v1::DeleteHistoryRequest>,
    ) -> Result<Response<v1::DeleteHistoryResponse>, Status> {
        let (actor, member) = (self.actor(&request), self.member(histories::CONTEXT)?);
        let lines = backup::delete_history(&member.cluster, request.get_ref()).await?;
        tracing::info!(actor, ?lines, "a foreign backup history was deleted");
        Ok(Response::new(v1::DeleteHistoryResponse { lines }))
    }

    async fn key(
        &self,
        request: Request<v1::BackupKeyRequest>,
    ) -> Result<Response<v1::BackupKeyResponse>, Status> {
        let (actor, member) = (self.actor(&request), self.member("read the backups' key")?);
        let key_file = key_file::text(&member.cluster).await?.to_string();
        tracing::info!(actor, "the key file of the backups was requested");
        Ok(Response::new(v1::BackupKeyResponse { key_file }))
    }

    async fn set_credentials(
        &self,
        request: Request<v1::SetCredentialsRequest>,
    ) -> Result<Response<v1::SetCredentialsResponse>, Status> {
        let (actor, member) = (self.actor(&request), self.member("store credentials")?);
        backup::set_credentials(&member.cluster, &actor, request.get_ref()).await?;
        Ok(Response::new(v1::SetCredentialsResponse {}))
    }
}
