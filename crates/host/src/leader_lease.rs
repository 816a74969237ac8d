//! Reads, renews and clears the Lease of kube-controller-manager or kube-scheduler through the
//! Kubernetes API, with the component's own certificate. The caller decides whether clearing is
//! safe. A Lease that changed since it was read is never overwritten. Uses protobuf, as the
//! components do, because some API servers reject a Lease in JSON.

mod wire;

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, StatusCode};
use khactl_model::automation::{Permit, kind};
use khactl_model::component::ComponentName;
use khactl_model::leader_lease::{LeaderLease, NAMESPACE};
use khactl_tls::api::{Client, Error};
use khactl_tls::http::{ConnectError, Tls};

use crate::error::HostError;
use crate::tls::{Alpn, TlsMaterial};

const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
/// A Lease has a few hundred bytes.
const BODY_BYTES_MAX: usize = 256 * 1024;

/// A Lease with its raw encoding, so that clearing it preserves all other fields.
#[derive(Debug, Clone)]
pub struct ReadLease {
    pub lease: LeaderLease,
    raw: Bytes,
}

/// The result of an attempt to clear a Lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cleared {
    /// The Lease now has no holder.
    Done,
    /// The Lease was updated since it was read, and was left unchanged.
    Conflict,
}

/// A client for one Lease. Connects lazily and reconnects after any failure.
#[derive(Debug)]
pub struct LeaseClient {
    component: ComponentName,
    address: SocketAddr,
    client: Client,
    timeout: Duration,
}

impl LeaseClient {
    /// Creates a client for the component's Lease at the API server at `address`. `timeout` limits
    /// each call, including connecting.
    pub fn new(
        component: ComponentName,
        address: SocketAddr,
        material: &TlsMaterial,
        timeout: Duration,
    ) -> Result<Self, HostError> {
        let config = material.client_config("a component's Lease", Alpn::HTTP_1)?;
        Ok(Self {
            component,
            address,
            client: Client::new(address.to_string(), Some(Tls::for_address(config, address))),
            timeout,
        })
    }

    /// Reads the current Lease; `None` if it does not exist.
    pub async fn read(&mut self) -> Result<Option<ReadLease>, HostError> {
        self.read_as("").await
    }

    /// Reads the Lease from the API server's cache, without etcd. The result may be stale.
    pub async fn read_cached(&mut self) -> Result<Option<ReadLease>, HostError> {
        self.read_as("?resourceVersion=0").await
    }

    async fn read_as(&mut self, query: &'static str) -> Result<Option<ReadLease>, HostError> {
        let request = self.call("reading", Method::GET, query, Bytes::new());
        let (status, body) = request.await?;
        match status {
            StatusCode::OK => {
                let lease = wire::read(&body).ok_or_else(|| {
                    self.failed("reading", "the response is not a Lease".to_owned())
                })?;
                Ok(Some(ReadLease { lease, raw: body }))
            }
            StatusCode::NOT_FOUND => Ok(None),
            status => Err(self.failed("reading", status.to_string())),
        }
    }

    /// Clears the holder, as the component does on a graceful exit, unless the Lease changed since
    /// it was read.
    pub async fn clear(
        &mut self,
        read: &ReadLease,
        _: &Permit<kind::ClearLease>,
    ) -> Result<Cleared, HostError> {
        let body = wire::cleared(&read.raw).ok_or_else(|| {
            self.failed(
                "clearing",
                "the object that was read is not a Lease".to_owned(),
            )
        })?;
        let (status, _) = self.call("clearing", Method::PUT, "", body.into()).await?;
        match status {
            StatusCode::OK => Ok(Cleared::Done),
            StatusCode::CONFLICT => Ok(Cleared::Conflict),
            status => Err(self.failed("clearing", status.to_string())),
        }
    }

    /// Renews the Lease for its holder, which always changes its resource version. Returns false if
    /// it changed since it was read.
    pub async fn renew(&mut self, read: &ReadLease, wall_s: u64) -> Result<bool, HostError> {
        let body = wire::renewed(&read.raw, wall_s)
            .ok_or_else(|| self.failed("renewing", "it has no renewal time".to_owned()))?;
        let (status, _) = self.call("renewing", Method::PUT, "", body.into()).await?;
        match status {
            StatusCode::OK => Ok(true),
            StatusCode::CONFLICT => Ok(false),
            status => Err(self.failed("renewing", status.to_string())),
        }
    }

    async fn call(
        &self,
        action: &'static str,
        method: Method,
        query: &'static str,
        body: Bytes,
    ) -> Result<(StatusCode, Bytes), HostError> {
        let path = format!(
            "/apis/coordination.k8s.io/v1/namespaces/{NAMESPACE}/leases/{}{query}",
            self.component
        );
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("user-agent", "khactl")
            .header("accept", PROTOBUF)
            .header("content-type", PROTOBUF)
            .body(body)
            .map_err(|error| self.failed(action, error.to_string()))?;
        let exchange = async {
            let answer = self.client.send(request).await?;
            Ok((answer.status(), answer.bytes(BODY_BYTES_MAX).await?.into()))
        };
        let reason = match tokio::time::timeout(self.timeout, exchange).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(Error::Connect(ConnectError::Tcp(error)))) => {
                format!("connecting to {}: {error}", self.address)
            }
            Ok(Err(Error::Connect(ConnectError::Tls(error)))) => format!("TLS: {error}"),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no answer within {} ms", self.timeout.as_millis()),
        };
        Err(self.failed(action, reason))
    }

    fn failed(&self, action: &'static str, reason: String) -> HostError {
        HostError::LeaderLease {
            action,
            component: self.component,
            reason,
        }
    }
}
