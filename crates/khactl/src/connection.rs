//! Connects to an agent: through its Unix socket, or on port 9443 with an identity file.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use khactl_errors::{chain, codes};
use khactl_proto::v1::admin_client::AdminClient;
use khactl_proto::v1::backups_client::BackupsClient;
use khactl_proto::v1::keys_client::KeysClient;
use khactl_proto::v1::maintenance_client::MaintenanceClient;
use khactl_proto::v1::monitoring_client::MonitoringClient;
use khactl_proto::v1::upgrades_client::UpgradesClient;
use khactl_proto::v1::users_client::UsersClient;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

use crate::cli::Cli;
use crate::failure::Failure;
use crate::identity;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Far larger than any log chunk or status.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// Which agent to ask.
#[derive(Debug, Clone)]
pub(crate) enum Agent {
    Socket(PathBuf),
    Network {
        endpoint: String,
        config: Arc<ClientConfig>,
    },
}

impl fmt::Display for Agent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Socket(path) => write!(f, "{}", path.display()),
            Self::Network { endpoint, .. } => f.write_str(endpoint),
        }
    }
}

impl Agent {
    /// The agent that the command line selects.
    pub(crate) fn of(cli: &Cli) -> Result<Self, Failure> {
        match (&cli.endpoint, &cli.identity) {
            (None, None) => Ok(Self::Socket(cli.socket.clone())),
            (Some(endpoint), Some(file)) => Ok(Self::Network {
                endpoint: endpoint.clone(),
                config: identity::client_config(file)?,
            }),
            _ => Err(Failure::usage(
                "--endpoint and --identity must be used together",
            )),
        }
    }

    pub(crate) async fn connect(&self) -> Result<AdminClient<Channel>, Failure> {
        Ok(AdminClient::new(self.channel().await?).max_decoding_message_size(ANSWER_BYTES_MAX))
    }

    pub(crate) async fn backups(&self) -> Result<BackupsClient<Channel>, Failure> {
        Ok(BackupsClient::new(self.channel().await?).max_decoding_message_size(ANSWER_BYTES_MAX))
    }

    pub(crate) async fn maintenance(&self) -> Result<MaintenanceClient<Channel>, Failure> {
        Ok(MaintenanceClient::new(self.channel().await?))
    }

    pub(crate) async fn upgrades(&self) -> Result<UpgradesClient<Channel>, Failure> {
        Ok(UpgradesClient::new(self.channel().await?))
    }

    pub(crate) async fn keys(&self) -> Result<KeysClient<Channel>, Failure> {
        Ok(KeysClient::new(self.channel().await?))
    }

    pub(crate) async fn monitoring(&self) -> Result<MonitoringClient<Channel>, Failure> {
        Ok(
            MonitoringClient::new(self.channel().await?)
                .max_decoding_message_size(ANSWER_BYTES_MAX),
        )
    }

    pub(crate) async fn users(&self) -> Result<UsersClient<Channel>, Failure> {
        Ok(UsersClient::new(self.channel().await?))
    }

    async fn channel(&self) -> Result<Channel, Failure> {
        match self {
            Self::Socket(path) => socket_channel(path.clone()).await,
            Self::Network { endpoint, config } => {
                network_channel(endpoint.clone(), Arc::clone(config)).await
            }
        }
    }
}

async fn socket_channel(path: PathBuf) -> Result<Channel, Failure> {
    let context = format!("connect to the agent at {}", path.display());
    let first = UnixStream::connect(&path)
        .await
        .map_err(|error| match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => Failure::new(
                codes::AGENT_NOT_RUNNING,
                &context,
                "no agent is listening on this socket",
                "run `systemctl start khad`; if khad exits again, see `journalctl -u khad -e`",
            ),
            io::ErrorKind::PermissionDenied => Failure::new(
                codes::SOCKET_NEEDS_ROOT,
                &context,
                "permission denied",
                "run khactl as root (sudo)",
            ),
            _ => Failure::new(
                codes::AGENT_NOT_RUNNING,
                &context,
                chain(&error),
                "check the socket's path",
            ),
        })?;
    let mut first = Some(first);
    Endpoint::from_static("http://khad")
        .connect_with_connector(service_fn(move |_| {
            let ready = first.take();
            let path = path.clone();
            async move {
                match ready {
                    Some(stream) => Ok(TokioIo::new(stream)),
                    None => UnixStream::connect(path).await.map(TokioIo::new),
                }
            }
        }))
        .await
        .map_err(|error| {
            Failure::new(
                codes::AGENT_NOT_RUNNING,
                &context,
                format!("the socket does not belong to an agent: {}", chain(&error)),
                "check the socket's path",
            )
        })
}

async fn network_channel(endpoint: String, config: Arc<ClientConfig>) -> Result<Channel, Failure> {
    let unreachable = {
        let context = format!("connect to the agent at {endpoint}");
        move |cause: String| {
            Failure::new(
                codes::ENDPOINT_UNREACHABLE,
                context.clone(),
                cause,
                "check the address, that khad is running, and that the identity file is for that \
                 cluster and has not expired",
            )
        }
    };
    let first = tokio::time::timeout(CONNECT_TIMEOUT, dial(&endpoint, Arc::clone(&config)))
        .await
        .map_err(|_| {
            unreachable(format!(
                "no response within {} s",
                CONNECT_TIMEOUT.as_secs()
            ))
        })?
        .map_err(|error| unreachable(chain(&error)))?;
    let mut first = Some(first);
    Endpoint::from_static("http://khad")
        .connect_with_connector(service_fn(move |_| {
            let ready = first.take();
            let (endpoint, config) = (endpoint.clone(), Arc::clone(&config));
            async move {
                match ready {
                    Some(stream) => Ok(TokioIo::new(stream)),
                    None => dial(&endpoint, config).await.map(TokioIo::new),
                }
            }
        }))
        .await
        .map_err(|error| unreachable(chain(&error)))
}

async fn dial(endpoint: &str, config: Arc<ClientConfig>) -> io::Result<TlsStream<TcpStream>> {
    let host = endpoint
        .rsplit_once(':')
        .map(|(host, _)| host.trim_start_matches('[').trim_end_matches(']'))
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "expected HOST:PORT"))?;
    let name = ServerName::try_from(host.to_owned())
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
    let stream = TcpStream::connect(endpoint).await?;
    stream.set_nodelay(true)?;
    TlsConnector::from(config).connect(name, stream).await
}
