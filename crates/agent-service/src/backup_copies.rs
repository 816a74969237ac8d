//! Keeps the copies of backups that the backup host sends. Only the spec says where: a caller names a target, never a directory.

use std::sync::Arc;
use std::time::Duration;

use khactl_agent_backup::backup_error;
use khactl_agent_backup::targets::{built_in_directory, open_directory};
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_backup::{Directory, Target};
use khactl_errors::codes;
use khactl_model::spec::{BUILT_IN, TargetSpec};
use khactl_proto::v1::{self, backup_copies_server::BackupCopies};
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};

const CONTEXT: &str = "keep a copy of a backup";
const CHUNKS_QUEUED: usize = 4;
const NAMES_PER_PAGE: usize = 5_000;
const STALL: Duration = Duration::from_mins(1);

#[derive(Debug)]
pub struct BackupCopiesService {
    cluster: Arc<Cluster>,
}

impl BackupCopiesService {
    pub fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster }
    }

    /// The directory of a target, if every one of `paths` is below this cluster's part of it.
    fn directory<'a>(
        &self,
        name: &str,
        paths: impl IntoIterator<Item = &'a String>,
    ) -> Result<Directory, Status> {
        let own = format!("{}/", self.cluster.record.cluster_id);
        if !paths.into_iter().all(|path| path.starts_with(&own)) {
            return Err(Status::invalid_argument(
                "the path is not one of this cluster's backups",
            ));
        }
        let spec = self.cluster.state().readable_spec();
        match spec
            .as_ref()
            .and_then(|spec| spec.backup.as_ref()?.targets.get(name))
        {
            Some(TargetSpec::Directory(target)) if target.all_hosts => {
                Ok(open_directory(&self.cluster, &target.directory, None))
            }
            None if name == BUILT_IN && self.cluster.state().has_built_in_backup() => {
                let directory = built_in_directory(&self.cluster);
                Ok(open_directory(&self.cluster, &directory, None))
            }
            _ => {
                let cause = format!("this host's spec has no target {name:?} on all hosts");
                Err(AgentError::new(
                    codes::TARGET_NOT_FOUND,
                    CONTEXT,
                    cause,
                    "wait until this host has caught up",
                )
                .into())
            }
        }
    }
}

#[tonic::async_trait]
impl BackupCopies for BackupCopiesService {
    type ListStream = tokio_stream::Iter<std::vec::IntoIter<Result<v1::CopyNames, Status>>>;

    async fn list(
        &self,
        request: Request<v1::ListCopiesRequest>,
    ) -> Result<Response<Self::ListStream>, Status> {
        let request = request.into_inner();
        let directory = self.directory(&request.target, [&request.directory])?;
        let mut found = Vec::new();
        let mut visit = |name: &str, size| found.push((name.to_owned(), size));
        let listed = directory
            .list(&request.directory, &request.after, &mut visit)
            .await;
        listed.map_err(|error| backup_error(CONTEXT, &error))?;
        let pages = found.chunks(NAMES_PER_PAGE).map(|page| {
            let sizes = page.iter().cloned().collect();
            Ok(v1::CopyNames { sizes })
        });
        Ok(Response::new(tokio_stream::iter(pages.collect::<Vec<_>>())))
    }

    async fn put(
        &self,
        request: Request<Streaming<v1::CopyChunk>>,
    ) -> Result<Response<v1::PutCopyResponse>, Status> {
        let mut chunks = request.into_inner();
        let first = next(&mut chunks).await?.unwrap_or_default();
        let directory = self.directory(&first.target, [&first.path])?;
        let (sender, received) = mpsc::channel(CHUNKS_QUEUED);
        let receive = async move {
            let mut data = Some(first.data);
            while let Some(bytes) = data
                && sender.send(bytes).await.is_ok()
            {
                data = next(&mut chunks).await?.map(|chunk| chunk.data);
            }
            Ok::<_, Status>(())
        };
        let stored = tokio::select! {
            stored = directory.put_chunks(&first.path, first.size, received) => stored,
            Err(status) = receive => return Err(status),
        };
        stored.map_err(|error| backup_error(CONTEXT, &error))?;
        Ok(Response::new(v1::PutCopyResponse {}))
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteCopiesRequest>,
    ) -> Result<Response<v1::DeleteCopiesResponse>, Status> {
        let request = request.into_inner();
        let directory = self.directory(&request.target, &request.paths)?;
        // A request without paths is a probe.
        let deleted = if request.paths.is_empty() {
            directory.probe(&self.cluster.record.cluster_id).await
        } else {
            directory.delete(&request.paths).await
        };
        deleted.map_err(|error| backup_error(CONTEXT, &error))?;
        Ok(Response::new(v1::DeleteCopiesResponse {}))
    }
}

async fn next(chunks: &mut Streaming<v1::CopyChunk>) -> Result<Option<v1::CopyChunk>, Status> {
    let chunk = tokio::time::timeout(STALL, chunks.message()).await;
    chunk.map_err(|_| Status::deadline_exceeded("the transfer stalled"))?
}
