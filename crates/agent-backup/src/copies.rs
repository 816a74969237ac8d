//! Another host's directory as a backup target. `service::backup_copies` is the server side.

use std::path::Path;
use std::time::Duration;

use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_backup::{Error, Target};
use khactl_errors::codes;
use khactl_model::spec::BUILT_IN;
use khactl_model::state::Host;
use khactl_proto::v1::{self, backup_copies_client::BackupCopiesClient};
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::Channel;

const CHUNK_BYTES: u64 = 256 << 10;
const PATHS_PER_CALL: usize = 1_000;
/// A transfer is aborted only after this long without progress.
const STALL_TIMEOUT: Duration = Duration::from_mins(1);

/// The copies that one host keeps for one target.
#[derive(Debug)]
pub(super) struct PeerCopies {
    client: BackupCopiesClient<Channel>,
    host: String,
    target: String,
}

impl PeerCopies {
    pub(super) fn new(cluster: &Cluster, host: &Host, target: &str) -> Self {
        Self {
            client: BackupCopiesClient::new(cluster.peers.dedicated_channel(host.agent_address())),
            host: host.name.clone(),
            target: target.to_owned(),
        }
    }

    async fn step<T>(&self, call: impl Future<Output = Result<T, Status>>) -> Result<T, Error> {
        let answer = tokio::time::timeout(STALL_TIMEOUT, call).await;
        answer
            .unwrap_or_else(|_| Err(stalled()))
            .map_err(|status| self.failed(&status))
    }

    fn failed(&self, status: &Status) -> Error {
        let error = AgentError::from_status("", status);
        let cause = format!("{}: {}", self.host, error.cause);
        match error.code.as_str() {
            codes::TARGET_NOT_MOUNTED => Error::NotMounted { cause },
            codes::TARGET_FULL => Error::TargetFull { cause },
            codes::PEER_CALL_FAILED | codes::TARGET_NOT_FOUND | codes::HOST_REMOVED
                if self.target == BUILT_IN =>
            {
                Error::HostUnavailable { cause }
            }
            _ => Error::target(&self.host, error.cause),
        }
    }

    fn unreadable<T>(&self) -> Result<T, Error> {
        Err(Error::target(
            &self.host,
            "its copies can be read only on that host",
        ))
    }
}

fn stalled() -> Status {
    Status::deadline_exceeded("the transfer stalled")
}

#[tonic::async_trait]
impl Target for PeerCopies {
    async fn list(
        &self,
        directory: &str,
        after: &str,
        visit: &mut (dyn for<'a> FnMut(&'a str, u64) + Send),
    ) -> Result<(), Error> {
        let request = v1::ListCopiesRequest {
            target: self.target.clone(),
            directory: directory.to_owned(),
            after: after.to_owned(),
        };
        let mut pages = self
            .step(self.client.clone().list(request))
            .await?
            .into_inner();
        while let Some(page) = self.step(pages.message()).await? {
            for (name, size) in &page.sizes {
                visit(name, *size);
            }
        }
        Ok(())
    }

    async fn put(&self, path: &str, file: &Path) -> Result<(), Error> {
        let read_error =
            |error: std::io::Error| Status::internal(format!("{}: {error}", file.display()));
        let (sender, chunks) = mpsc::channel(2);
        let send = async move {
            let mut source = tokio::fs::File::open(file).await.map_err(read_error)?;
            let mut chunk = v1::CopyChunk {
                target: self.target.clone(),
                path: path.to_owned(),
                size: source.metadata().await.map_err(read_error)?.len(),
                ..Default::default()
            };
            loop {
                let mut data = Vec::new();
                (&mut source)
                    .take(CHUNK_BYTES)
                    .read_to_end(&mut data)
                    .await
                    .map_err(read_error)?;
                if data.is_empty() {
                    break;
                }
                chunk.data = data.into();
                let sent =
                    tokio::time::timeout(STALL_TIMEOUT, sender.send(std::mem::take(&mut chunk)))
                        .await;
                if sent.map_err(|_| stalled())?.is_err() {
                    break;
                }
            }
            drop(sender);
            // All data is sent, so the stall timeout now applies to the response.
            tokio::time::sleep(STALL_TIMEOUT).await;
            Err(stalled())
        };
        let mut client = self.client.clone();
        let outcome = tokio::select! {
            answer = client.put(ReceiverStream::new(chunks)) => answer.map(drop),
            failure = send => failure,
        };
        outcome.map_err(|status| self.failed(&status))
    }

    async fn delete(&self, paths: &[String]) -> Result<(), Error> {
        for paths in paths.chunks(PATHS_PER_CALL) {
            let request = v1::DeleteCopiesRequest {
                target: self.target.clone(),
                paths: paths.to_vec(),
            };
            self.step(self.client.clone().delete(request)).await?;
        }
        Ok(())
    }

    /// The server treats an empty delete request as a probe.
    async fn probe(&self, _: &str) -> Result<(), Error> {
        let request = v1::DeleteCopiesRequest {
            target: self.target.clone(),
            paths: Vec::new(),
        };
        let answer = self.step(self.client.clone().delete(request)).await;
        answer.map(drop)
    }

    async fn clusters(&self) -> Result<Vec<String>, Error> {
        self.unreadable()
    }

    async fn get(&self, _: &str, _: &Path, _: &(dyn Fn(u64) + Send + Sync)) -> Result<(), Error> {
        self.unreadable()
    }

    async fn read(&self, _: &str) -> Result<Vec<u8>, Error> {
        self.unreadable()
    }
}
