//! Signs the certificates that a host is entitled to, with the sealed CAs in the cluster state. Only the leader signs for other hosts.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::time;
use khactl_agent_state::time::agreed_s;
use khactl_errors::{chain, codes};
use khactl_model::spec::ValidSpec;
use khactl_model::state::{ClusterState, Key, Role, SealedSecret};
use khactl_pki::{
    CERT_LIFETIME, Ca, CaName, CertFacts, CertKind, CertProfile, CheckedRequest, Pin, PkiError,
    SealingKey, Serial, Subject, profile, restored_name,
};
use khactl_proto::v1;
use zeroize::Zeroizing;

/// Short, because the leader signs without waiting for anything.
const SIGN_TIMEOUT: Duration = Duration::from_secs(5);
/// The name of the agents' CA.
pub const AGENT_CA: &str = "khactl-ca";
/// The lease's shared key in the replicated secrets.
pub const LEASE_KEY: &str = "lease-key";

/// Random bytes from the kernel.
///
/// # Errors
/// The kernel cannot supply random bytes.
pub fn entropy<const N: usize>() -> Result<[u8; N], AgentError> {
    let mut bytes = [0; N];
    khactl_sys::entropy::fill(&mut bytes).map_err(|error| {
        AgentError::new(
            codes::NO_RANDOM_BYTES,
            "read random bytes from the kernel",
            error,
            "try again after the kernel has initialized its random number generator",
        )
    })?;
    Ok(bytes)
}

/// A certificate's serial number.
///
/// # Errors
/// The kernel has no random bytes.
pub fn serial() -> Result<Serial, AgentError> {
    Ok(Serial::new(entropy()?))
}

/// The pin of the agents' CA, which join tokens carry.
///
/// # Errors
/// The cluster state lacks the agents' CA.
pub fn agent_pin(state: &ClusterState) -> Result<Pin, AgentError> {
    state
        .authorities
        .get(AGENT_CA)
        .and_then(|a| CertFacts::from_pem(&a.certificate_pem).ok())
        .map(|facts| facts.pin)
        .ok_or_else(|| missing_from_state(AGENT_CA))
}

/// SHA-256 of a request's public key.
///
/// # Errors
/// The request is malformed, or its self-signature is invalid.
pub fn key_pin(csr_pem: &str) -> Result<String, AgentError> {
    CheckedRequest::from_pem(csr_pem)
        .map(|request| request.pin().to_hex())
        .map_err(|error| pki_error("read a certificate request", &error))
}

/// Signs a certificate request of `host` with the given CA. For `restored_at_ms`, see [`restored_name`].
///
/// # Errors
/// The request is invalid, or signing fails.
pub fn sign_with(
    ca: &Ca,
    kind: CertKind,
    spec: &ValidSpec,
    host: (&str, IpAddr),
    restored_at_ms: Option<i64>,
    csr_pem: &str,
) -> Result<String, AgentError> {
    sign_for(
        ca,
        kind,
        spec,
        host,
        restored_at_ms,
        csr_pem,
        Extras::default(),
    )
}

pub(super) fn profile_of(
    kind: CertKind,
    spec: &ValidSpec,
    (host_name, address): (&str, IpAddr),
    former_endpoints: Option<BTreeSet<String>>,
) -> CertProfile {
    let mut extra_sans = spec.control_plane.api_server.extra_sans.clone();
    extra_sans.extend(spec.endpoint.iter().map(|endpoint| endpoint.host.clone()));
    extra_sans.extend(former_endpoints.unwrap_or_default());
    // At feature level 0, khad 0.7.0 expects this address even if extraArgs sets another range.
    let by_network = spec.network.first_service_address();
    extra_sans
        .extend((by_network != spec.kubernetes_service_address()).then(|| by_network.to_string()));
    let vips: Vec<IpAddr> = spec.vip.addresses.iter().map(|v| v.address()).collect();
    let subject = Subject {
        host_name,
        host_addresses: &[address],
        vip_addresses: &vips,
        service_address: spec.kubernetes_service_address(),
        cluster_domain: &spec.network.cluster_domain,
        extra_sans: &extra_sans,
    };
    profile(kind, &subject)
}

/// What only some certificates cover.
#[derive(Default)]
struct Extras<'a> {
    former_endpoints: Option<BTreeSet<String>>,
    /// The new certificate is also valid whenever this one is.
    predecessor: Option<&'a CertFacts>,
}

/// From when a certificate that is signed at `now_s` is valid, and for how long.
fn validity(now_s: i64, predecessor: Option<&CertFacts>) -> (i64, Duration) {
    let until_s = now_s.saturating_add_unsigned(CERT_LIFETIME.as_secs());
    let (from_s, until_s) = predecessor.map_or((now_s, until_s), |old| {
        (now_s.min(old.not_before_s), until_s.max(old.not_after_s))
    });
    (from_s, Duration::from_secs(until_s.abs_diff(from_s)))
}

fn sign_for(
    ca: &Ca,
    kind: CertKind,
    spec: &ValidSpec,
    host: (&str, IpAddr),
    restored_at_ms: Option<i64>,
    csr_pem: &str,
    extras: Extras<'_>,
) -> Result<String, AgentError> {
    let context = format!("sign a certificate `{}` for host {}", kind.name(), host.0);
    let to_error = |error: PkiError| pki_error(&context, &error);
    let request = CheckedRequest::from_pem(csr_pem).map_err(to_error)?;
    let mut profile = profile_of(kind, spec, host, extras.former_endpoints);
    profile.sans.extend(
        restored_at_ms
            .filter(|_| kind == CertKind::Agent)
            .map(restored_name),
    );
    let (from_s, life) = validity(agreed_s(), extras.predecessor);
    ca.sign_for(life, &request, &profile, from_s, serial()?)
        .map_err(to_error)
}

/// Signs a host's request if the host is entitled to that kind of certificate. Only the request's public key is used.
///
/// # Errors
/// The certificate kind or the host is unknown, the host is not entitled, or signing fails.
pub fn sign(
    state: &ClusterState,
    sealing: &SealingKey,
    host_name: &str,
    cert_kind: &str,
    csr_pem: &str,
) -> Result<String, AgentError> {
    sign_successor(state, sealing, host_name, cert_kind, csr_pem, None)
}

/// Like [`sign`]. The certificate is also valid whenever `predecessor` is.
pub(super) fn sign_successor(
    state: &ClusterState,
    sealing: &SealingKey,
    host_name: &str,
    cert_kind: &str,
    csr_pem: &str,
    predecessor: Option<&CertFacts>,
) -> Result<String, AgentError> {
    let context = format!("sign a certificate `{cert_kind}` for host {host_name}");
    let kind: CertKind = cert_kind.parse().map_err(|_| {
        AgentError::new(
            codes::CERTIFICATE_KIND_UNKNOWN,
            &context,
            "there is no such certificate type",
            "run the same version of khad on all hosts",
        )
    })?;
    let host = state.hosts.get(host_name).ok_or_else(|| {
        AgentError::new(
            codes::HOST_NOT_FOUND,
            &context,
            "there is no such host",
            "join the host to the cluster first",
        )
    })?;
    let entitled = kind != CertKind::AdminIdentity
        && (host.role == Role::ControlPlane || kind.is_for_witness())
        && (state.runs_etcd() || kind.issuer() == CaName::Agents);
    if !entitled {
        return Err(AgentError::new(
            codes::CERTIFICATE_NOT_ALLOWED,
            &context,
            format!(
                "a {} host of this cluster is not entitled to it",
                host.role.as_str()
            ),
            "no action is needed: khad never sends this request",
        ));
    }
    let spec = spec_of(state)?;
    // The agent's key must not change, because the other hosts identify the host by it.
    if kind == CertKind::Agent && key_pin(csr_pem)? != host.key_pin {
        return Err(AgentError::new(
            codes::CERTIFICATE_NOT_ALLOWED,
            &context,
            "the request uses a different key than the one that the host joined with",
            "no action is needed: khad never sends this request",
        ));
    }
    let ca = load_ca(state, sealing, kind.issuer())?;
    // The certificate would be expired too, so the host would request the next one at once.
    if matches!(ca.name(), CaName::Kubernetes | CaName::FrontProxy)
        && CertFacts::from_pem(ca.certificate_pem())
            .is_ok_and(|facts| facts.not_after_s <= agreed_s())
    {
        return Err(AgentError::new(
            codes::CA_CHAIN_UNUSABLE,
            &context,
            format!("the CA {} has expired", ca.name()),
            "check the leader's clock, and replace the CA (docs/operating/company-ca.md#expiry)",
        ));
    }
    let restored_at_ms = state
        .backups
        .origin
        .as_ref()
        .map(|origin| origin.restored_at_ms);
    let former = (kind == CertKind::Apiserver).then(|| state.former_endpoints());
    sign_for(
        &ca,
        kind,
        &spec,
        (host_name, host.address),
        restored_at_ms,
        csr_pem,
        Extras {
            former_endpoints: former,
            predecessor,
        },
    )
}

/// Obtains a certificate for this host from the leader, or signs it locally if no other host is the leader.
///
/// # Errors
/// The leader rejects the request or does not respond.
pub async fn request_certificate(
    cluster: &Cluster,
    cert_kind: &str,
    csr_pem: String,
) -> Result<String, AgentError> {
    let Some(leader) = cluster.leader_address() else {
        let host_name = &cluster.record.host_name;
        return sign(
            &cluster.state(),
            &cluster.sealing(),
            host_name,
            cert_kind,
            &csr_pem,
        );
    };
    let request = v1::SignRequest {
        leaf: cert_kind.to_owned(),
        csr_pem,
    };
    cluster
        .peer(leader)
        .sign(time::within(SIGN_TIMEOUT, request))
        .await
        .map(|answer| answer.into_inner().certificate_pem)
        .map_err(|status| {
            AgentError::from_status(&format!("request the certificate `{cert_kind}`"), &status)
        })
}

/// Signs a certificate of a node. Only the request's public key is used.
///
/// # Errors
/// The request is invalid, or signing fails.
pub fn sign_for_node(
    cluster: &Cluster,
    profile: &CertProfile,
    csr_pem: &str,
) -> Result<String, AgentError> {
    let to_error = |error: PkiError| pki_error("sign a node's certificate", &error);
    let request = CheckedRequest::from_pem(csr_pem).map_err(to_error)?;
    let ca = load_ca(&cluster.state(), &cluster.sealing(), profile.issuer)?;
    ca.sign(&request, profile, agreed_s(), serial()?)
        .map_err(to_error)
}

pub(super) fn load_ca(
    state: &ClusterState,
    sealing: &SealingKey,
    name: CaName,
) -> Result<Ca, AgentError> {
    let known = state
        .authorities
        .get(name.as_str())
        .ok_or_else(|| missing_from_state(name.as_str()))?;
    let key = unseal_ca_key(state, sealing, name.as_str())?;
    Ca::load(name, &known.certificate_pem, &key).map_err(|error| pki_error("load a CA", &error))
}

/// A CA's private key, unsealed.
///
/// # Errors
/// The CA is missing, or the sealing key is wrong.
pub fn unseal_ca_key(
    state: &ClusterState,
    sealing: &SealingKey,
    name: &str,
) -> Result<Zeroizing<String>, AgentError> {
    let known = state
        .authorities
        .get(name)
        .ok_or_else(|| missing_from_state(name))?;
    let bytes = unseal(state, sealing, name, &known.sealed_key)?;
    String::from_utf8(bytes.to_vec())
        .map(Zeroizing::new)
        .map_err(|_| missing_from_state(name))
}

/// A secret of the replicated state, unsealed.
///
/// # Errors
/// The secret is missing, or the sealing key is wrong.
pub fn secret(
    state: &ClusterState,
    sealing: &SealingKey,
    name: &str,
) -> Result<Zeroizing<Vec<u8>>, AgentError> {
    let known = state
        .secrets
        .get(name)
        .ok_or_else(|| missing_from_state(name))?;
    unseal(state, sealing, name, &known.sealed)
}

/// The digest of the trusted CA that has signed a certificate.
pub fn issuer_of(state: &ClusterState, pem: &str) -> Option<String> {
    let cas = Key::ALL.into_iter().filter(|key| key.is_ca());
    let mut trusted = cas
        .flat_map(|key| [state.active_key(key), state.second_key(key).cloned()])
        .flatten();
    let issuer = trusted.find(|ca| khactl_pki::is_signed_by(pem, &ca.public_pem))?;
    Some(khactl_plan::sha256_hex(issuer.public_pem.as_bytes()))
}

/// Seals a secret that has no public part.
///
/// # Errors
/// Encryption fails.
pub fn seal(
    sealing: &SealingKey,
    cluster_id: &str,
    name: &str,
    secret: &[u8],
) -> Result<SealedSecret, AgentError> {
    let sealed = sealing.seal(cluster_id, name, entropy()?, secret);
    Ok(SealedSecret {
        name: name.to_owned(),
        sealed: sealed.map_err(|error| pki_error(&format!("seal the secret {name}"), &error))?,
        public_pem: String::new(),
    })
}

pub fn unseal(
    state: &ClusterState,
    sealing: &SealingKey,
    name: &str,
    sealed: &[u8],
) -> Result<Zeroizing<Vec<u8>>, AgentError> {
    let cluster = state
        .cluster
        .as_ref()
        .ok_or_else(|| missing_from_state(name))?;
    sealing
        .unseal(&cluster.id, name, sealed)
        .map_err(|error| pki_error(&format!("open the sealed secret {name}"), &error))
}

pub fn pki_error(context: &str, error: &PkiError) -> AgentError {
    AgentError::new(
        codes::PKI_ERROR,
        context,
        chain(error),
        "run the same version of khad on all hosts; if they already match, report this as a bug",
    )
}

/// The error for a cluster state that lacks a CA, a secret or the spec.
pub fn missing_from_state(name: &str) -> AgentError {
    AgentError::new(
        codes::STATE_INCOMPLETE,
        "use the cluster's CAs",
        format!("the cluster state has no {name} yet"),
        "wait until this host has caught up with the others, then try again",
    )
}

/// The newest spec that this agent can read.
pub fn spec_of(state: &ClusterState) -> Result<ValidSpec, AgentError> {
    state
        .readable_spec()
        .ok_or_else(|| missing_from_state("spec"))
}

#[cfg(test)]
mod tests {
    use khactl_model::command::{Command, CreateCluster, Entry, SealedCa};
    use khactl_pki::{CertKey, NONCE_BYTES};

    use super::*;

    const SPEC: &str = "apiVersion: khactl.io/v1alpha1\n\
                        kind: Cluster\n\
                        metadata: {name: prod}\n\
                        spec:\n\
                        \x20 vip: {addresses: [10.77.0.100/24]}\n\
                        \x20 balancer: {port: 8443}\n\
                        \x20 controlPlane: {mode: external}\n";
    const CLUSTER: &str = "00112233445566778899aabbccddeeff";

    /// A cluster with the single host cp1, whose agent has `key`.
    fn cluster(key: &CertKey, sealing: &SealingKey) -> ClusterState {
        let ca = Ca::generate(CaName::Agents, "prod", agreed_s(), serial().unwrap()).unwrap();
        let sealed_key = ca.seal(sealing, CLUSTER, [5; NONCE_BYTES]);
        let mut state = ClusterState::default();
        let create = CreateCluster {
            id: CLUSTER.to_owned(),
            name: "prod".to_owned(),
            spec_yaml: SPEC.to_owned(),
            host_name: "cp1".to_owned(),
            address: [10, 77, 0, 11].into(),
            key_pin: key.pin().to_hex(),
            authorities: vec![SealedCa {
                name: AGENT_CA.to_owned(),
                certificate_pem: ca.certificate_pem().to_owned(),
                sealed_key: sealed_key.unwrap(),
            }],
            secrets: Vec::new(),
        };
        state
            .apply(&Entry {
                actor: "test".to_owned(),
                at_ms: 0,
                command: Command::CreateCluster(create),
            })
            .unwrap();
        state
    }

    #[test]
    fn agent_certificate_is_signed_only_for_the_key_the_host_joined_with() {
        let sealing = SealingKey::new([3; 32]);
        let [own, other] = [(); 2].map(|()| CertKey::generate("agent").unwrap());
        let state = cluster(&own, &sealing);
        let sign = |cert_kind: CertKind, key: &CertKey| {
            let request = key.request("cp1").unwrap();
            sign(&state, &sealing, "cp1", cert_kind.name(), &request)
        };
        let signed = sign(CertKind::Agent, &own).unwrap();
        let facts = CertFacts::from_pem(&signed).unwrap();
        assert_eq!(facts.common_name, "khactl:host:cp1");
        assert_eq!(facts.pin, own.pin());
        for (cert_kind, key) in [
            (CertKind::Agent, &other),
            // No host of this cluster is entitled to these kinds.
            (CertKind::AdminIdentity, &own),
            (CertKind::EtcdServer, &own),
        ] {
            assert_eq!(
                sign(cert_kind, key).unwrap_err().code,
                "KHA3049",
                "{cert_kind}"
            );
        }
    }

    #[test]
    fn a_successor_is_valid_whether_the_clock_or_the_old_certificate_is_right() {
        const DAY_S: i64 = 86_400;
        let sealing = SealingKey::new([3; 32]);
        let key = CertKey::generate("agent").unwrap();
        let (state, request) = (cluster(&key, &sealing), key.request("cp1").unwrap());
        let signed = |old: Option<&CertFacts>| {
            let pem = sign_successor(
                &state,
                &sealing,
                "cp1",
                CertKind::Agent.name(),
                &request,
                old,
            );
            CertFacts::from_pem(&pem.unwrap()).unwrap()
        };
        for shift_s in [-400 * DAY_S, 400 * DAY_S] {
            let (usual, mut old) = (signed(None), signed(None));
            old.not_before_s += shift_s;
            old.not_after_s += shift_s;
            let new = signed(Some(&old));
            assert!(new.not_before_s <= old.not_before_s.min(agreed_s()));
            assert!(new.not_after_s >= old.not_after_s.max(usual.not_after_s));
        }
    }
}
