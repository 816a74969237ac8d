//! One HTTP/1.1 connection to a component, by which one request after another can be made. Nothing drives it between
//! two requests: that it was closed shows in the next one. Judges nothing but the status.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use http::StatusCode;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http1::SendRequest;
use khactl_sys::clock::monotonic;
use khactl_tls::http::{Connection, Driver};

/// Health endpoints answer with a few lines; of a longer answer the beginning is enough.
const BODY_BYTES_MAX: usize = 64 * 1024;

/// A process that takes no connections any more is found out by a new one alone, and so is a certificate that has
/// expired. Once in so long a TLS handshake costs nothing that one could measure.
const AGE_MAX: Duration = Duration::from_secs(30);

/// The connection.
pub(super) struct Line {
    requests: SendRequest<Empty<Bytes>>,
    /// None once it has ended: a request that came too late for it is given up when it is dropped.
    driver: Option<Driver>,
    opened_at: Duration,
}

/// Which answers are good ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Good {
    /// Statuses from 200 to 299: the balancers' checks.
    Success,
    /// Statuses from 200 to 399: Kubernetes' probes.
    SuccessOrRedirect,
    /// The same, and 401: an API server that rejects anonymous requests has still answered.
    SuccessOrUnauthorized,
}

impl Good {
    fn holds(self, status: StatusCode) -> bool {
        status.is_success()
            || (self != Self::Success && status.is_redirection())
            || (self == Self::SuccessOrUnauthorized && status == StatusCode::UNAUTHORIZED)
    }
}

/// Why a request was not answered as it should be.
pub(super) enum Failure {
    /// There was no whole answer: the connection broke.
    Broken(String),
    /// It answered that it is not ready.
    Refused(String),
}

impl Failure {
    /// In words.
    pub(super) fn into_reason(self) -> String {
        match self {
            Self::Broken(reason) | Self::Refused(reason) => reason,
        }
    }
}

impl fmt::Debug for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Line").finish_non_exhaustive()
    }
}

impl Line {
    /// Takes over a new connection.
    pub(super) fn new(connection: Connection<Empty<Bytes>>) -> Self {
        Self {
            requests: connection.sender,
            driver: Some(connection.driver),
            opened_at: monotonic(),
        }
    }

    /// Whether it is too old for one more request.
    pub(super) fn is_worn(&self) -> bool {
        monotonic().saturating_sub(self.opened_at) >= AGE_MAX
    }

    /// Asks `GET path`. The line comes back if it can be asked again.
    pub(super) async fn get(
        mut self,
        address: SocketAddr,
        path: &str,
        good: Good,
    ) -> Result<Option<Self>, Failure> {
        let told =
            |error: &dyn fmt::Display| Failure::Broken(format!("GET {path} at {address}: {error}"));
        let request = Request::get(path)
            .header("host", address.to_string())
            .header("user-agent", "khactl")
            .body(Empty::<Bytes>::new())
            .map_err(|error| told(&error))?;
        let requests = &mut self.requests;
        let exchange = async {
            // Of one that was asked before: its last answer is behind it.
            requests.ready().await?;
            let response = requests.send_request(request).await?;
            let status = response.status();
            // What is left of a longer body is of no use; the status decides.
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
                    // Closed by the server after its answer: that is there to be read.
                    Ok(()) => exchange.as_mut().await,
                }
            }
        };
        drop(exchange);
        let (status, body) = answer.map_err(|error: hyper::Error| told(&error))?;
        if !good.holds(status) {
            let text = explanation(status, &body.unwrap_or_default());
            return Err(Failure::Refused(format!(
                "GET {path} at {address}: {status}: {text}"
            )));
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
