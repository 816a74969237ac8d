//! Opens HTTP/1.1 client connections. Timeouts, reuse and certificate verification are up to the
//! caller.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use hyper::body::Body;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;

/// Performs the I/O of a connection. Requests make progress only while it is polled.
pub type Driver = Pin<Box<dyn Future<Output = hyper::Result<()>> + Send>>;

/// The TLS settings for one server.
#[derive(Debug, Clone)]
pub struct Tls {
    /// The trusted CAs and the client certificate.
    pub config: Arc<ClientConfig>,
    /// The name that the server's certificate must have.
    pub name: ServerName<'static>,
}

impl Tls {
    /// For a server whose certificate has its IP address.
    pub fn for_address(config: Arc<ClientConfig>, address: SocketAddr) -> Self {
        let name = ServerName::IpAddress(address.ip().into());
        Self { config, name }
    }

    /// For the server of an `https://` URL. Also returns its `HOST:PORT`.
    pub fn for_url(config: Arc<ClientConfig>, url: &str) -> Result<(String, Self), String> {
        let url = url.parse::<hyper::Uri>().unwrap_or_default();
        let (Some("https"), Some(host)) = (url.scheme_str(), url.host()) else {
            return Err("its server is not an https:// URL".to_owned());
        };
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        let name = name.map_err(|error| error.to_string())?;
        let server = format!("{host}:{}", url.port_u16().unwrap_or(443));
        Ok((server, Self { config, name }))
    }
}

/// The stage at which opening a connection failed. Displays as its cause.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The TCP connection.
    #[error(transparent)]
    Tcp(io::Error),
    /// The TLS handshake.
    #[error(transparent)]
    Tls(io::Error),
    /// The HTTP setup.
    #[error(transparent)]
    Http(hyper::Error),
}

/// An open connection for requests with bodies of type `B`.
pub struct Connection<B> {
    /// Sends the requests.
    pub sender: SendRequest<B>,
    /// The caller polls it, or calls [`Connection::spawn`].
    pub driver: Driver,
}

impl<B> Connection<B>
where
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    /// Connects to `address` with `TCP_NODELAY`, then does the same as [`Connection::over`].
    pub async fn open(address: impl ToSocketAddrs, tls: Option<Tls>) -> Result<Self, ConnectError> {
        let stream = TcpStream::connect(address)
            .await
            .map_err(ConnectError::Tcp)?;
        stream.set_nodelay(true).map_err(ConnectError::Tcp)?;
        Self::over(stream, tls).await
    }

    /// Starts TLS, if given, and HTTP on a stream that the caller has connected.
    pub async fn over(stream: TcpStream, tls: Option<Tls>) -> Result<Self, ConnectError> {
        let Some(Tls { config, name }) = tls else {
            return Self::handshake(stream).await;
        };
        let stream = TlsConnector::from(config)
            .connect(name, stream)
            .await
            .map_err(ConnectError::Tls)?;
        Self::handshake(stream).await
    }

    /// Runs the driver in a task, which exits when the connection closes or the returned set is
    /// dropped.
    pub fn spawn(self) -> (SendRequest<B>, JoinSet<()>) {
        let Self { sender, driver } = self;
        let mut task = JoinSet::new();
        task.spawn(async move {
            // The pending or next request reports the error.
            let _ = driver.await;
        });
        (sender, task)
    }

    async fn handshake<S>(stream: S) -> Result<Self, ConnectError>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let (sender, driver) = http1::handshake(TokioIo::new(stream))
            .await
            .map_err(ConnectError::Http)?;
        Ok(Self {
            sender,
            driver: Box::pin(driver.with_upgrades()),
        })
    }
}
