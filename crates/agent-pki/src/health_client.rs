//! The client certificate of the balancer's health checks, for API servers that reject anonymous requests. It has no group, so it
//! may do only what every authenticated user may. It is never written to disk.

use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_pki::{CERT_LIFETIME, CaName};
use zeroize::Zeroizing;

use crate::clients::{self, Client};

const USER: &str = "khactl:health-check";

/// Caches the certificate, because the balancer restarts its checks whenever the certificate changes.
#[derive(Default)]
pub struct HealthClient(Option<((i64, u64), Zeroizing<String>)>);

impl HealthClient {
    /// The certificate and key for `day` and the active CA, in PEM. Empty if `day` is `None`.
    ///
    /// # Errors
    /// The cluster state has no Kubernetes CA.
    pub fn pem(&mut self, cluster: &Cluster, day: Option<i64>) -> Result<&str, AgentError> {
        let day = day.map(|day| (day, cluster.state().keys.revision));
        if self.0.as_ref().map(|(issued, _)| *issued) != day {
            self.0 = day
                .map(|day| issue(cluster).map(|pem| (day, pem)))
                .transpose()?;
        }
        Ok(self.0.as_ref().map_or("", |(_, pem)| pem))
    }
}

/// A new certificate and its key, in PEM.
///
/// # Errors
/// The cluster state has no Kubernetes CA.
pub fn issue(cluster: &Cluster) -> Result<Zeroizing<String>, AgentError> {
    let client = Client {
        user: USER,
        group: None,
        life: CERT_LIFETIME,
    };
    let context = "issue the client certificate for health checks";
    Ok(clients::issue(cluster, CaName::Kubernetes, &client, context)?.pem())
}
