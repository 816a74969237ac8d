//! Renders kubeconfigs for users and for khad itself.

use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_model::state::Key;
use khactl_pki::Kubeconfig;
use zeroize::Zeroizing;

use super::clients::Issued;
use super::issue::{missing_from_state, spec_of};

pub const CONTEXT: &str = "create a kubeconfig";
/// The group that RBAC cannot restrict.
pub const MASTERS: &str = "system:masters";

/// `user` is the name of the file's entry for the certificate.
///
/// # Errors
/// The cluster state has no spec or no Kubernetes CA.
pub fn render(
    cluster: &Cluster,
    server: &str,
    user: &str,
    issued: &Issued,
) -> Result<Zeroizing<String>, AgentError> {
    let state = cluster.state();
    let spec = spec_of(&state)?;
    let trusted = state
        .chain_pem(Key::Kubernetes)
        .ok_or_else(|| missing_from_state("kubernetes"))?;
    let kubeconfig = Kubeconfig {
        cluster: &spec.name,
        server,
        user,
        ca_pem: &trusted,
        certificate_pem: &issued.certificate,
        key_pem: &issued.key,
    };
    Ok(kubeconfig.render())
}
