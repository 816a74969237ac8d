//! A minimal Kubernetes client with one connection and no retries, cache or fallback address, so that every reported success is a real
//! acknowledgement.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::SendRequest;
use hyper::{Method, Request, StatusCode, header};
use khactl_errors::chain;
use khactl_tls::http::{Connection, Tls};
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::task::JoinSet;

use super::kubeconfig::Access;

/// Enough to list the ConfigMaps of a long test.
const ANSWER_BYTES_MAX: usize = 256 << 20;

/// Calls the API; connects again after every failure.
pub(super) struct Api {
    server: String,
    config: Arc<ClientConfig>,
    timeout: Duration,
    open: Option<Open>,
}

struct Open {
    sender: SendRequest<Full<Bytes>>,
    /// The task that drives the connection. Dropping it closes the connection.
    _connection: JoinSet<()>,
}

impl Api {
    /// `timeout` is for one call, the connect included.
    pub(super) fn new(access: Access, timeout: Duration) -> Self {
        Self {
            server: access.server,
            config: access.config,
            timeout,
            open: None,
        }
    }

    /// One call. After an error it is unknown whether it took effect.
    pub(super) async fn call(
        &mut self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<(StatusCode, Bytes), String> {
        let timeout = self.timeout;
        // Take the connection, so that it is not reused after a failed or cancelled call.
        let open = self.open.take();
        let called = tokio::time::timeout(timeout, self.exchange(open, method, path, body))
            .await
            .map_err(|_| format!("no response within {} ms", timeout.as_millis()))?;
        let (open, answer) = called?;
        self.open = Some(open);
        Ok(answer)
    }

    async fn exchange(
        &self,
        open: Option<Open>,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<(Open, (StatusCode, Bytes)), String> {
        let mut open = match open {
            Some(open) if !open.sender.is_closed() => open,
            _ => self.connect().await?,
        };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, &self.server)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json")
            .body(Full::from(body))
            .map_err(|error| chain(&error))?;
        open.sender.ready().await.map_err(|error| chain(&error))?;
        let answer = open
            .sender
            .send_request(request)
            .await
            .map_err(|error| chain(&error))?;
        let status = answer.status();
        let body = Limited::new(answer.into_body(), ANSWER_BYTES_MAX)
            .collect()
            .await
            .map_err(|error| chain(error.as_ref()))?
            .to_bytes();
        Ok((open, (status, body)))
    }

    async fn connect(&self) -> Result<Open, String> {
        let host = self
            .server
            .rsplit_once(':')
            .map_or(self.server.as_str(), |(host, _)| host)
            .trim_start_matches('[')
            .trim_end_matches(']');
        let name = ServerName::try_from(host.to_owned()).map_err(|error| chain(&error))?;
        let config = Arc::clone(&self.config);
        let (sender, tasks) = Connection::open(&self.server, Some(Tls { config, name }))
            .await
            .map_err(|error| chain(&error))?
            .spawn();
        Ok(Open {
            sender,
            _connection: tasks,
        })
    }
}
