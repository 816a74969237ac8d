//! The agent's own client of the cluster's etcd.

use khactl_errors::codes;
use khactl_host::etcd::EtcdClient;
use khactl_host::tls::{Alpn, TlsMaterial};
use khactl_model::state::{ClusterState, EtcdStage, Host};
use rustls::ClientConfig;
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::Cluster;
use crate::config::Config;
use crate::error::{AgentError, host_error};
use crate::stored_pair::StoredPair;

/// The timeout of one etcd call.
pub const TIMEOUT: Duration = Duration::from_secs(5);

/// The endpoints of the members with a vote, this host's own first. A host may lead the agents before its own member has a vote.
pub fn voters(state: &ClusterState, own_id: u64) -> Vec<String> {
    let mut voters: Vec<&Host> = state
        .hosts
        .values()
        .filter(|h| h.etcd.stage == EtcdStage::Voter && h.removal.is_none())
        .collect();
    voters.sort_by_key(|h| (h.id != own_id, h.id));
    voters.into_iter().map(Host::etcd_client_url).collect()
}

/// A client of those endpoints, with this host's present certificate.
///
/// # Errors
/// The certificate is not issued yet, or is unusable.
pub fn connect(
    config: &Config,
    endpoints: &[String],
    context: &str,
) -> Result<EtcdClient, AgentError> {
    connect_within(config, endpoints, context, TIMEOUT)
}

/// Like `connect`, with a custom timeout for each call.
///
/// # Errors
/// As [`connect`].
pub fn connect_within(
    config: &Config,
    endpoints: &[String],
    context: &str,
    timeout: Duration,
) -> Result<EtcdClient, AgentError> {
    let tls = tls(config, context, Alpn::H2)?;
    EtcdClient::new(endpoints, &tls, timeout).map_err(|error| host_error(context, &error))
}

/// A client of this host's own member, with that timeout for each call.
///
/// # Errors
/// As [`connect`].
pub fn own(cluster: &Cluster, context: &str, timeout: Duration) -> Result<EtcdClient, AgentError> {
    let endpoint = cluster.host().map(|host| host.etcd_client_url());
    connect_within(&cluster.config, endpoint.as_slice(), context, timeout)
}

/// The TLS settings for etcd, with this host's present certificate.
///
/// # Errors
/// As [`connect`].
pub fn tls(config: &Config, context: &str, alpn: Alpn) -> Result<Arc<ClientConfig>, AgentError> {
    let read = |file: &str| {
        let path = config.data(&format!("pki/khad/{file}"));
        std::fs::read_to_string(&path).map_err(|error| {
            AgentError::new(
                codes::ETCD_CERTIFICATE_MISSING,
                context,
                format!("{}: {error}", path.display()),
                "wait until this host's certificates are issued",
            )
        })
    };
    let pair = StoredPair::read("etcd-client", read)?;
    let material = TlsMaterial {
        ca_pem: read("etcd-ca.crt")?.into(),
        identity: Some((pair.certificate.into(), pair.key.as_bytes().into())),
    };
    material
        .client_config("querying etcd", alpn)
        .map_err(|error| host_error(context, &error))
}
