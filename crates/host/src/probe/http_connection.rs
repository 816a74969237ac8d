//! A reusable HTTP/1.1 connection for probes. It is not polled between requests, so a close is only noticed by the next request. Only
//! the response status is evaluated.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use http::StatusCode;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http1::SendRequest;
use khactl_errors::{Phrase, Quoted};
use khactl_sys::clock::monotonic;
use khactl_tls::http::{Connection, Driver};

/// Health endpoints answer with a few lines; of a longer answer the beginning is enough.
const BODY_BYTES_MAX: usize = 64 * 1024;

/// Only a new connection detects an expired certificate or a process that no longer accepts connections. One TLS handshake per interval
/// has no measurable cost.
const AGE_MAX: Duration = Duration::from_secs(30);

pub(super) struct HttpConnection {
    requests: SendRequest<Empty<Bytes>>,
    /// `None` once the connection has closed. Dropping the driver fails any request that is still queued.
    driver: Option<Driver>,
    opened_at: Duration,
}

/// The HTTP statuses that count as success.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AcceptedStatuses {
    /// Statuses from 200 to 299: the balancers' checks.
    Success,
    /// Statuses from 200 to 399: Kubernetes' probes.
    SuccessOrRedirect,
    /// The same, and 401: an API server that rejects anonymous requests has still answered.
    SuccessOrUnauthorized,
}

impl AcceptedStatuses {
    fn accepts(self, status: StatusCode) -> bool {
        status.is_success()
            || (self != Self::Success && status.is_redirection())
            || (self == Self::SuccessOrUnauthorized && status == StatusCode::UNAUTHORIZED)
    }
}

/// Why a request failed.
pub(super) enum Failure {
    /// The connection broke before a complete response.
    Broken(String),
    /// The server responded with a failure status.
    Refused(String),
}

impl Failure {
    pub(super) fn into_reason(self) -> String {
        match self {
            Self::Broken(reason) | Self::Refused(reason) => reason,
        }
    }
}

impl fmt::Debug for HttpConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Line").finish_non_exhaustive()
    }
}

impl HttpConnection {
    pub(super) fn new(connection: Connection<Empty<Bytes>>) -> Self {
        Self {
            requests: connection.sender,
            driver: Some(connection.driver),
            opened_at: monotonic(),
        }
    }

    /// Whether it is too old for one more request.
    pub(super) fn is_expired(&self) -> bool {
        monotonic().saturating_sub(self.opened_at) >= AGE_MAX
    }

    /// Sends `GET path`. Returns the connection if it is reusable.
    pub(super) async fn get(
        mut self,
        address: SocketAddr,
        path: &str,
        accepted: AcceptedStatuses,
    ) -> Result<Option<Self>, Failure> {
        let broken =
            |error: &dyn fmt::Display| Failure::Broken(format!("GET {path} at {address}: {error}"));
        let request = Request::get(path)
            .header("host", address.to_string())
            .header("user-agent", "khactl")
            .body(Empty::<Bytes>::new())
            .map_err(|error| broken(&error))?;
        let requests = &mut self.requests;
        let exchange = async {
            // On a reused connection, wait until the previous response has completed.
            requests.ready().await?;
            let response = requests.send_request(request).await?;
            let status = response.status();
            // An oversized body is discarded; the status decides.
            let body = Limited::new(response.into_body(), BODY_BYTES_MAX)
                .collect()
                .await
                .map(http_body_util::Collected::to_bytes);
            Ok((status, body))
        };
        let mut exchange = Box::pin(exchange);
        let answer = tokio::select! {
            biased;
            answer = &mut exchange => answer,
            end = drive(&mut self.driver) => {
                self.driver = None;
                match end {
                    Err(error) => Err(error),
                    // The server closed the connection after its response, which is still readable.
                    Ok(()) => exchange.as_mut().await,
                }
            }
        };
        drop(exchange);
        let (status, body) = answer.map_err(|error: hyper::Error| broken(&error))?;
        if !accepted.accepts(status) {
            let text = explanation(status, &body.unwrap_or_default());
            let phrase = Phrase::Response {
                path,
                address,
                status: status.as_u16(),
                reason: status.canonical_reason(),
            };
            return Err(Failure::Refused(Quoted::new(phrase, text).to_string()));
        }
        Ok((body.is_ok() && self.driver.is_some()).then_some(self))
    }
}

/// Describes a failed response. A starting API server returns 403 with a JSON `Status` until its RBAC roles are loaded.
fn explanation(status: StatusCode, body: &[u8]) -> String {
    let from_kubernetes = status == StatusCode::FORBIDDEN
        && serde_json::from_slice::<serde_json::Value>(body)
            .is_ok_and(|json| json["kind"] == "Status");
    if from_kubernetes {
        "normal while the API server starts; if it persists, check the RBAC rules".to_owned()
    } else {
        // A health endpoint lists every check, and the passed ones would push the failed ones beyond the length limit.
        let text = String::from_utf8_lossy(body);
        let failed: Vec<_> = text
            .lines()
            .filter(|line| !line.starts_with("[+]"))
            .collect();
        super::reason(failed.join("\n").as_bytes())
    }
}

async fn drive(driver: &mut Option<Driver>) -> hyper::Result<()> {
    match driver {
        Some(driver) => driver.await,
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_failed_health_checks_are_shown() {
        let passed = "[+]ping ok\n".repeat(100);
        let body = format!("{passed}[-]etcd failed: reason withheld\n{passed}livez check failed\n");
        assert_eq!(
            explanation(StatusCode::INTERNAL_SERVER_ERROR, body.as_bytes()),
            "[-]etcd failed: reason withheld livez check failed"
        );
    }

    #[test]
    fn the_403_body_of_an_api_server_is_not_shown() {
        let body = r#"{"kind":"Status","apiVersion":"v1","reason":"Forbidden","code":403}"#;
        let text = explanation(StatusCode::FORBIDDEN, body.as_bytes());
        assert!(text.starts_with("normal while the API server"), "{text}");
        assert_eq!(explanation(StatusCode::FORBIDDEN, b"denied"), "denied");
        assert_eq!(explanation(StatusCode::NOT_FOUND, body.as_bytes()), body);
    }
}
