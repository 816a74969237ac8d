//! Serves this host's bundles to members and nodes. Only the bundles of the spec and of an upgrade in progress are accessible.

use std::io::SeekFrom;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;

use khactl_agent_bundle::RequiredBundle;
use khactl_agent_lifecycle::membership::require_member;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_errors::{chain, codes};
use khactl_host::bundle::Manifest;
use khactl_host::digest;
use khactl_proto::v1::{self, bundle_server::Bundle};
use tokio::fs::File;
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _};
use tokio_stream::Stream;
use tonic::{Request, Response, Status};

const CONTEXT: &str = "send a bundle to another host";
/// Well below the message size limit. A binary takes a few hundred chunks.
const CHUNK: usize = 256 * 1024;

#[derive(Debug)]
pub struct BundleService {
    cluster: Arc<Cluster>,
}

impl BundleService {
    pub fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster }
    }

    /// The first bundle that fits, with its manifest.
    async fn find(
        &self,
        fits: impl Fn(&RequiredBundle, &[u8]) -> bool,
    ) -> Option<(RequiredBundle, Vec<u8>)> {
        for wanted in RequiredBundle::all(&self.cluster.state()) {
            let text = wanted.manifest().await.unwrap_or_default();
            if fits(&wanted, &text) {
                return Some((wanted, text));
            }
        }
        None
    }
}

#[tonic::async_trait]
impl Bundle for BundleService {
    async fn describe(
        &self,
        request: Request<v1::DescribeBundleRequest>,
    ) -> Result<Response<v1::DescribeBundleResponse>, Status> {
        require_member(&self.cluster, &request)?;
        let directory = request.into_inner().directory;
        let found = self
            .find(|wanted, _| directory.is_empty() || wanted.directory == Path::new(&directory))
            .await;
        let (_, manifest) = found.unzip();
        Ok(Response::new(v1::DescribeBundleResponse {
            manifest: manifest.unwrap_or_default().into(),
        }))
    }

    type PullStream = Pin<Box<dyn Stream<Item = Result<v1::ProgramChunk, Status>> + Send>>;

    async fn pull(
        &self,
        request: Request<v1::PullProgramRequest>,
    ) -> Result<Response<Self::PullStream>, Status> {
        let caller = require_member(&self.cluster, &request)?;
        let request = request.into_inner();
        let found = self
            .find(|_, text| digest::of_bytes(text) == request.digest)
            .await;
        let (wanted, text) =
            found.ok_or_else(|| unavailable("this host's bundle has changed or was removed"))?;
        let file = open_listed(&wanted, &text, &request).await?;
        tracing::info!(
            caller,
            program = request.program,
            offset = request.offset,
            "sending a binary of the bundle"
        );
        Ok(Response::new(Box::pin(chunks(file, &self.cluster))))
    }
}

pub(super) type NodeChunks = futures::stream::BoxStream<'static, Result<v1::ProgramChunk, Status>>;

/// The manifest of the node bundle with that digest. The caller has authorized the request.
pub(super) async fn describe_for_node(
    member: &Member,
    digest: &str,
) -> Result<v1::DescribeBundleResponse, Status> {
    let (_, text) = find_for_node(member, digest).await?;
    Ok(v1::DescribeBundleResponse {
        manifest: text.into(),
    })
}

/// One file of a node bundle. The caller has authorized the request.
pub(super) async fn pull_for_node(
    member: &Member,
    request: v1::PullProgramRequest,
) -> Result<NodeChunks, Status> {
    let (wanted, text) = find_for_node(member, &request.digest).await?;
    let file = open_listed(&wanted, &text, &request).await?;
    Ok(Box::pin(chunks(file, &member.cluster)))
}

async fn find_for_node(
    member: &Member,
    asked: &str,
) -> Result<(RequiredBundle, Vec<u8>), AgentError> {
    let bundles = RequiredBundle::of_nodes(&member.cluster.state());
    for wanted in bundles {
        let text = wanted.manifest().await.unwrap_or_default();
        if digest::of_bytes(&text) == asked
            && Manifest::parse(&text).is_ok_and(|manifest| manifest.is_for_nodes())
        {
            return Ok((wanted, text));
        }
    }
    Err(unavailable("this member does not have that node bundle"))
}

/// Opens the requested file, if the manifest `text` lists it.
async fn open_listed(
    bundle: &RequiredBundle,
    text: &[u8],
    request: &v1::PullProgramRequest,
) -> Result<File, AgentError> {
    let manifest = Manifest::parse(text).map_err(unavailable)?;
    let entry = manifest
        .programs
        .get(&request.program)
        .ok_or_else(|| unavailable("the bundle's manifest does not list that binary"))?;
    let path = bundle.directory.join(&entry.file);
    open(&path, request.offset)
        .await
        .map_err(|error| unavailable(chain(&error)))
}

async fn open(path: &Path, offset: u64) -> std::io::Result<File> {
    let mut file = File::open(path).await?;
    file.seek(SeekFrom::Start(offset)).await?;
    Ok(file)
}

fn chunks(
    file: File,
    cluster: &Cluster,
) -> impl Stream<Item = Result<v1::ProgramChunk, Status>> + Send + use<> {
    futures::stream::unfold(
        Some((file, cluster.own_load.begin())),
        |sending| async move {
            let (mut file, load) = sending?;
            let mut buffer = vec![0; CHUNK];
            match file.read(&mut buffer).await {
                Ok(0) => None,
                Ok(count) => {
                    buffer.truncate(count);
                    let chunk = v1::ProgramChunk {
                        data: buffer.into(),
                    };
                    Some((Ok(chunk), Some((file, load))))
                }
                Err(error) => Some((Err(unavailable(chain(&error)).into()), None)),
            }
        },
    )
}

fn unavailable(cause: impl std::fmt::Display) -> AgentError {
    AgentError::new(
        codes::BUNDLE_NOT_ON_HOST,
        CONTEXT,
        cause,
        "the requesting host tries another host automatically",
    )
}
