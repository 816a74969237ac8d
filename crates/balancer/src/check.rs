//! Asks one backend whether it is ready, over a connection kept from one request to the next: a
//! TLS handshake every period would cost more than all else that an idle balancer does. Judges
//! nothing: thresholds are `health`'s, and when to ask is `pace`'s.

use std::future::pending;
use std::sync::Arc;

use http_body_util::{BodyExt, Empty, Limited};
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http1::SendRequest;
use hyper::header::{HOST, USER_AGENT};
use khactl_sys::clock::monotonic;
use khactl_tls::http::{ConnectError, Connection, Tls};
use rustls::ClientConfig;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::backend::Backend;
use crate::config::{BalancerConfig, HealthConfig};
use crate::proxy;

/// Longest answer that is read; a healthy apiserver says `ok`.
const BODY_BYTES_MAX: usize = 64 * 1024;

/// What kube-apiserver's `/readyz` says from its SIGTERM on.
const STOPS: &str = "[-]shutdown failed";

/// The checks of one backend.
pub(crate) struct Check {
    backend: Arc<Backend>,
    health: HealthConfig,
    proxy_protocol: bool,
    tls: Option<Arc<ClientConfig>>,
}

/// A connection that waits for the next request, and the one task that drives it.
pub(crate) struct Kept {
    requests: SendRequest<Empty<Bytes>>,
    driver: JoinSet<()>,
}

/// Why a backend is not ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Unready {
    /// In words.
    pub(crate) why: String,
    /// It says that it is about to end: it finishes what it was asked, and takes nothing new.
    pub(crate) stops: bool,
}

impl From<String> for Unready {
    fn from(why: String) -> Self {
        Self { why, stops: false }
    }
}

impl Check {
    pub(crate) fn new(
        backend: Arc<Backend>,
        wanted: &BalancerConfig,
        tls: Option<Arc<ClientConfig>>,
    ) -> Self {
        Self {
            backend,
            health: wanted.health.clone(),
            proxy_protocol: wanted.proxy_protocol,
            tls,
        }
    }

    /// One request, over that connection if it still lives. Gives back the one that was answered.
    pub(crate) async fn ask(&self, kept: Option<Kept>) -> Result<Kept, Unready> {
        let kept = kept.filter(|kept| !kept.requests.is_closed() && kept.requests.is_ready());
        let patience = self.health.timeout;
        match timeout(patience, self.exchange(kept)).await {
            Ok(answer) => answer,
            Err(_elapsed) => Err(format!("no answer within {} ms", patience.as_millis()).into()),
        }
    }

    async fn exchange(&self, kept: Option<Kept>) -> Result<Kept, Unready> {
        let mut kept = match kept {
            Some(kept) => kept,
            None => self.connect().await?,
        };
        let request = Request::get(self.health.path.as_str())
            .header(HOST, self.backend.address().to_string())
            .header(USER_AGENT, "khavip")
            .body(Empty::new())
            .map_err(|cause| format!("cannot build the request: {cause}"))?;
        let answer = kept
            .requests
            .send_request(request)
            .await
            .map_err(|cause| format!("the request failed: {cause}"))?;
        let status = answer.status();
        let said = Limited::new(answer.into_body(), BODY_BYTES_MAX)
            .collect()
            .await
            .map_err(|cause| format!("reading the response failed: {cause}"))?
            .to_bytes();
        if status.is_success() {
            Ok(kept)
        } else if String::from_utf8_lossy(&said).contains(STOPS) {
            Err(Unready {
                why: "it is shutting down".to_owned(),
                stops: true,
            })
        } else {
            Err(format!("answered {status}").into())
        }
    }

    async fn connect(&self) -> Result<Kept, String> {
        let address = self.backend.address();
        let began = monotonic();
        let mut stream = TcpStream::connect(address)
            .await
            .map_err(|cause| format!("connecting failed: {cause}"))?;
        self.backend
            .connects
            .took(monotonic().saturating_sub(began));
        stream
            .set_nodelay(true)
            .map_err(|cause| format!("connecting failed: {cause}"))?;
        if self.proxy_protocol {
            stream
                .write_all(&proxy::local_header())
                .await
                .map_err(|cause| format!("connecting failed: {cause}"))?;
        }
        let tls = self.tls.clone().map(|tls| Tls::for_address(tls, address));
        let (requests, driver) = Connection::over(stream, tls)
            .await
            .map_err(|cause| match cause {
                ConnectError::Tcp(cause) => format!("connecting failed: {cause}"),
                ConnectError::Tls(cause) => format!("TLS failed: {cause}"),
                ConnectError::Http(cause) => format!("HTTP failed: {cause}"),
            })?
            .spawn();
        Ok(Kept { requests, driver })
    }
}

impl Kept {
    /// Resolves when the connection ends, which is the first sign of a backend's death; never, if none is kept.
    pub(crate) async fn ended(kept: Option<&mut Self>) {
        match kept {
            Some(kept) => {
                kept.driver.join_next().await;
            }
            None => pending().await,
        }
    }
}
