//! A minimal Kubernetes client with one connection and no retries, cache or fallback address, so that every reported success is a real
//! acknowledgement.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper::{Method, Request, Response, StatusCode, header};
use khactl_errors::chain;
use khactl_measure::{Sample, SampleKind, now_us};
use khactl_tls::http::{Connection, Tls};
use tokio::task::JoinSet;

use super::kubeconfig::Access;
use super::sample;

/// Enough to list the ConfigMaps of a long test.
const ANSWER_BYTES_MAX: usize = 256 << 20;

/// Calls the API; connects again after every failure.
pub struct Api {
    access: Access,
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
    pub fn new(access: Access, timeout: Duration) -> Self {
        Self {
            access,
            timeout,
            open: None,
        }
    }

    /// One call. After an error it is unknown whether it took effect.
    pub async fn call(
        &mut self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<(StatusCode, Bytes), String> {
        // Take the connection, so that it is not reused after a failed or cancelled call.
        let open = self.open.take();
        let exchange = async {
            let (open, answer) = self.send(open, method, path, body).await?;
            let status = answer.status();
            let body = Limited::new(answer.into_body(), ANSWER_BYTES_MAX)
                .collect()
                .await
                .map_err(|error| chain(error.as_ref()))?;
            Ok::<_, String>((open, (status, body.to_bytes())))
        };
        let (open, answer) = within(self.timeout, Box::pin(exchange)).await??;
        self.open = Some(open);
        Ok(answer)
    }

    /// One timed call. A GET counts as a read, and any other as a write.
    pub async fn sample(&mut self, method: Method, path: &str, body: String) -> Sample {
        let kind = if method == Method::GET {
            SampleKind::Read
        } else {
            SampleKind::Write
        };
        let at_us = now_us();
        let outcome = match self.call(method, path, body).await {
            Ok((status, _)) if status.is_success() => Ok(()),
            Ok((status, _)) => Err(status.to_string()),
            Err(error) => Err(error),
        };
        sample(kind, at_us, outcome)
    }

    /// Passes on each line of a watch, which has its own connection. Fails if the watch is silent for longer than `silence`.
    pub(crate) async fn watch(
        &self,
        path: &str,
        silence: Duration,
        mut on_line: impl FnMut(&[u8]),
    ) -> Result<(), String> {
        let request = Box::pin(self.send(None, Method::GET, path, String::new()));
        let (_open, answer) = within(self.timeout, request).await??;
        if !answer.status().is_success() {
            return Err(answer.status().to_string());
        }
        let (mut body, mut line) = (answer.into_body(), Vec::<u8>::new());
        while let Some(frame) = within(silence, body.frame()).await? {
            let frame = frame.map_err(|error| chain(&error))?;
            for byte in frame.into_data().unwrap_or_default() {
                if byte == b'\n' {
                    on_line(&line);
                    line.clear();
                } else {
                    line.push(byte);
                }
            }
        }
        Ok(())
    }

    async fn send(
        &self,
        open: Option<Open>,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<(Open, Response<Incoming>), String> {
        let mut open = match open {
            Some(open) if !open.sender.is_closed() => open,
            _ => self.connect().await?,
        };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, &self.access.server)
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
        Ok((open, answer))
    }

    async fn connect(&self) -> Result<Open, String> {
        let (config, name) = (Arc::clone(&self.access.config), self.access.name.clone());
        let (sender, tasks) = Connection::open(&self.access.server, Some(Tls { config, name }))
            .await
            .map_err(|error| chain(&error))?
            .spawn();
        Ok(Open {
            sender,
            _connection: tasks,
        })
    }
}

async fn within<T>(timeout: Duration, step: impl Future<Output = T>) -> Result<T, String> {
    tokio::time::timeout(timeout, step)
        .await
        .map_err(|_| format!("no response within {} ms", timeout.as_millis()))
}
