//! A company's intermediate as the Kubernetes CA: checks of its chain and name constraints, and the key that awaits its certificate.

use std::net::{IpAddr, Ipv4Addr};

use khactl_agent_state::error::AgentError;
use khactl_agent_state::time::now_s;
use khactl_errors::codes;
use khactl_model::spec::ValidSpec;
use khactl_model::state::{ClusterState, Key, Role};
use khactl_pki::{Ca, CaName, CertFacts, CertKind, Chain, ChainError, San};
use serde::{Deserialize, Serialize};

use super::issue::profile_of;

/// The secret with the key of `khactl certs csr`. Like every secret, it is in backups, and is sealed again with a new sealing key.
pub const PENDING: &str = "csr/kubernetes";
/// A host that adds no name to those of the spec.
const NO_HOST: (&str, IpAddr) = ("localhost", IpAddr::V4(Ipv4Addr::LOCALHOST));

/// The public part of [`PENDING`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Pending {
    pub pin: String,
    pub rsa: bool,
    pub request_pem: String,
}

impl Pending {
    pub fn of(state: &ClusterState) -> Option<Self> {
        serde_json::from_str(&state.secrets.get(PENDING)?.public_pem).ok()
    }

    /// Whether the key has become the active CA's. It is kept until then, so that an aborted rotation needs no new certificate.
    pub fn is_used(&self, state: &ClusterState) -> bool {
        let active = state.active_key(Key::Kubernetes);
        active.is_some_and(|ca| {
            CertFacts::from_pem(&ca.public_pem).is_ok_and(|facts| facts.pin.to_hex() == self.pin)
        })
    }
}

/// The names in the certificate of one host's API server. They include those of its other servers.
pub fn host_names(spec: &ValidSpec, host: (&str, IpAddr)) -> Vec<San> {
    profile_of(CertKind::Apiserver, spec, host, None).sans
}

/// The names in the certificates of all API servers.
pub fn api_names(spec: &ValidSpec, state: &ClusterState) -> Vec<San> {
    let servers = state.control_planes();
    let mut names: Vec<_> = servers
        .flat_map(|host| host_names(spec, (&host.name, host.address)))
        .collect();
    names.extend(state.former_endpoints().iter().map(|name| San::of(name)));
    names.sort();
    names.dedup();
    names
}

/// Validates a Kubernetes CA that has to sign for `names`. Returns it with warnings.
pub fn accept(
    context: &str,
    chain_pem: &str,
    key_pem: &str,
    names: &[San],
) -> Result<(Ca, Vec<String>), AgentError> {
    let ca = Ca::supplied(CaName::Kubernetes, chain_pem, key_pem, now_s())
        .map_err(|error| unusable(context, &error))?;
    let chain = Chain::stored(ca.certificate_pem());
    chain
        .require_root()
        .map_err(|error| unusable(context, &error))?;
    refuse_excluded(context, ca.certificate_pem(), names)?;
    Ok((ca, warnings(&chain)))
}

/// Validates one of kubeadm's CAs, whose file may lack the root. Returns it with warnings.
pub fn import(
    context: &str,
    name: CaName,
    certificate_pem: &str,
    key_pem: &str,
    spec: &ValidSpec,
    host: (&str, IpAddr),
) -> Result<(Ca, Vec<String>), AgentError> {
    let ca = match Ca::supplied(name, certificate_pem, key_pem, now_s()) {
        Err(error @ ChainError::Unrelated(_)) => {
            with_other_cas(name, certificate_pem, key_pem).ok_or(error)
        }
        loaded => loaded,
    };
    let ca = ca.map_err(|error| unusable(context, &error))?;
    if name != CaName::Kubernetes {
        return Ok((ca, Vec::new()));
    }
    refuse_excluded(context, ca.certificate_pem(), &host_names(spec, host))?;
    let chain = Chain::stored(ca.certificate_pem());
    let mut found = warnings(&chain);
    if chain.is_intermediate() {
        let text = if chain.require_root().is_ok() {
            "ca.crt holds a chain. The API servers will not accept clients of the intermediate's issuers; remove those certificates \
             from ca.crt on each worker, so that its kubelet does the same (docs/operating/company-ca.md)"
        } else {
            "ca.crt holds an intermediate CA without its root; to have Pods and kubeconfigs get the root, append the rest of its chain \
             before the import (docs/operating/company-ca.md)"
        };
        found.push(text.to_owned());
    }
    if chain.is_intermediate() && spec.serving_certificates.is_none() {
        let text = "with a company CA, khactl approves no kubelet's serving certificate until spec.servingCertificates allows its \
                    names and addresses (docs/getting-started/workers.md)";
        found.push(text.to_owned());
    }
    Ok((ca, found))
}

/// The first CA of a file that also holds unrelated ones, whose clients keep their access.
fn with_other_cas(name: CaName, certificate_pem: &str, key_pem: &str) -> Option<Ca> {
    let (chain, others) = Chain::split(certificate_pem);
    let own = Ca::supplied(name, &chain.pem(), key_pem, now_s()).ok()?;
    Ca::load(name, &[chain.pem(), others].concat(), &own.key_pem()).ok()
}

fn warnings(chain: &Chain) -> Vec<String> {
    let text = "the intermediate CA lacks name constraints for DNS names or IP addresses, so a cluster administrator can obtain a \
                company-trusted certificate for any server (docs/operating/company-ca.md)";
    (chain.is_intermediate() && !chain.is_constrained())
        .then(|| text.to_owned())
        .into_iter()
        .collect()
}

/// Refuses a spec that adds a name for which the cluster's CAs cannot sign.
pub fn check_change(
    context: &str,
    state: &ClusterState,
    present: &ValidSpec,
    next: &ValidSpec,
) -> Result<(), AgentError> {
    let (known, mut added) = (host_names(present, NO_HOST), host_names(next, NO_HOST));
    added.retain(|name| !known.contains(name));
    check_names(context, state, &added)
}

/// Refuses a joining host for which the cluster's CAs cannot sign. `state` includes the host.
pub fn check_host(context: &str, state: &ClusterState, name: &str) -> Result<(), AgentError> {
    let server = state
        .hosts
        .get(name)
        .filter(|host| host.role == Role::ControlPlane);
    server.map_or(Ok(()), |host| {
        check_names(context, state, &[San::of(name), San::Ip(host.address)])
    })
}

fn check_names(context: &str, state: &ClusterState, names: &[San]) -> Result<(), AgentError> {
    let cas = [
        state.active_key(Key::Kubernetes),
        state.next_key(Key::Kubernetes).cloned(),
    ];
    cas.into_iter()
        .flatten()
        .try_for_each(|ca| refuse_excluded(context, &ca.public_pem, names))
}

pub fn refuse_excluded(context: &str, chain_pem: &str, names: &[San]) -> Result<(), AgentError> {
    let excluded = Chain::stored(chain_pem).excluded(names);
    if excluded.is_empty() {
        return Ok(());
    }
    Err(AgentError::new(
        codes::CA_EXCLUDES_NAMES,
        context,
        format!(
            "the name constraints of the Kubernetes CA exclude these names of the API: {}",
            excluded.join(", ")
        ),
        "use names and addresses that the CA permits, or a certificate that permits these; nothing was changed",
    ))
}

fn unusable(context: &str, error: &ChainError) -> AgentError {
    let advice = match error {
        ChainError::UnreadableKey => "decrypt or convert the key with `openssl pkey`",
        ChainError::WrongKey => "use the certificate that was issued for this key",
        ChainError::Unreadable | ChainError::MissingIssuer(_) | ChainError::Unrelated(_) => {
            "put the CA's certificate, its issuers and the root into one PEM file, without other certificates"
        }
        ChainError::Expired(..) | ChainError::NotYetValid(..) => {
            "check this host's clock, or get a current certificate"
        }
        _ => "get a certificate that meets the requirements in docs/operating/company-ca.md",
    };
    AgentError::new(
        codes::CA_CHAIN_UNUSABLE,
        context,
        error,
        format!("{advice}; nothing was changed"),
    )
}
