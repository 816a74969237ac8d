//! Timed calls of the Kubernetes API over one connection. There are no retries, and there is no
//! cache or fallback address, so every reported success is a real acknowledgement.

use std::time::Duration;

use hyper::{Method, Request, StatusCode, header};
use khactl_errors::chain;
use khactl_measure::{Sample, SampleKind, now_us};
use khactl_tls::api::{Answer, Client};

use super::kubeconfig::Access;
use super::sample;

/// Enough to list the ConfigMaps of a long test.
const ANSWER_BYTES_MAX: usize = 256 << 20;

/// Calls the API; connects again after every failure.
pub struct Api {
    access: Access,
    timeout: Duration,
    client: Client,
}

impl Api {
    /// `timeout` is for one call, the connect included.
    pub fn new(access: Access, timeout: Duration) -> Self {
        Self {
            client: access.client(),
            access,
            timeout,
        }
    }

    /// One call. After an error it is unknown whether it took effect.
    pub async fn call(
        &mut self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<(StatusCode, Vec<u8>), String> {
        let exchange = async {
            let answer = send(&self.client, method, path, body).await?;
            let status = answer.status();
            let body = answer.bytes(ANSWER_BYTES_MAX).await;
            Ok((status, body.map_err(|error| chain(&error))?))
        };
        within(self.timeout, Box::pin(exchange)).await?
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

    /// Passes on each line of a watch, which has its own connection. Fails if the watch is silent
    /// for longer than `silence`.
    pub(crate) async fn watch(
        &self,
        path: &str,
        silence: Duration,
        mut on_line: impl FnMut(&[u8]),
    ) -> Result<(), String> {
        let client = self.access.client();
        let request = Box::pin(send(&client, Method::GET, path, String::new()));
        let mut answer = within(self.timeout, request).await??;
        if !answer.status().is_success() {
            return Err(answer.status().to_string());
        }
        while let Some(line) = within(silence, answer.line())
            .await?
            .map_err(|e| chain(&e))?
        {
            on_line(&line);
        }
        Ok(())
    }
}

async fn send<'a>(
    client: &'a Client,
    method: Method,
    path: &str,
    body: String,
) -> Result<Answer<'a>, String> {
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(header::CONTENT_TYPE, "application/json")
        .header(header::ACCEPT, "application/json")
        .body(body)
        .map_err(|error| chain(&error))?;
    client.send(request).await.map_err(|error| chain(&error))
}

async fn within<T>(timeout: Duration, step: impl Future<Output = T>) -> Result<T, String> {
    tokio::time::timeout(timeout, step)
        .await
        .map_err(|_| format!("no response within {} ms", timeout.as_millis()))
}
