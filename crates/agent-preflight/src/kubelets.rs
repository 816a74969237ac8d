//! Finds the kubelets whose serving certificates the API servers cannot verify.
//!
//! The API does not show a kubelet's certificate, so khad makes the API servers' TLS handshake
//! itself, and sends no request. A kubelet that does not answer is not evidence of anything.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use khactl_agent_pki::api_client::api;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_host::tls::{Alpn, TlsMaterial};
use khactl_kube::node::{self, Node};
use khactl_model::component::ComponentName::KubeApiserver;
use khactl_model::rehearsal::is_rehearsal;
use khactl_model::spec::ClusterSpec;
use khactl_model::state::{ClusterState, Key};
use khactl_model::status::Problem;
use khactl_plan::maintenance::keys::is_khactls;
use rustls::{CertificateError, ClientConfig};
use rustls_pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// For all kubelets together.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENT: usize = 64;
const NAMED_MAX: usize = 20;

/// What a handshake says about a kubelet's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Verdict {
    Valid,
    /// Continues "its certificate".
    Invalid(String),
    Unknown,
}

/// Refuses a change after which `kubectl logs` and `exec` would fail on some Node. Returns a note
/// about the kubelets that could not be checked.
///
/// # Errors
/// The API servers would verify a kubelet whose certificate is not from the cluster CA.
pub async fn check_change(
    context: &str,
    member: &Member,
    state: &ClusterState,
    present: &ClusterSpec,
    next: &ClusterSpec,
) -> Result<Option<String>, AgentError> {
    let refusal = |cause: String, advice: &str| {
        let advice = format!("{advice}; nothing was changed");
        AgentError::new(codes::KUBELET_NOT_VERIFIED, context, cause, advice)
    };
    if let Some(setting) = new_conflict(present, next) {
        return Err(refusal(
            format!(
                "because of {setting}, khactl does not sign every kubelet's certificate, so \
                 `kubectl logs` and `exec` would fail"
            ),
            "remove that setting, set spec.security.verifyKubelets to false, or name the \
             kubelets' CA in the API server's flag kubelet-certificate-authority",
        ));
    }
    if !next.verifies_kubelets() || uses_cluster_ca(present) {
        return Ok(None);
    }
    let listed = async { node::list(&api(member).await.ok()?).await.ok() };
    // The same change may be the one that repairs the API.
    let Some(nodes) = listed.await else {
        let note = "the kubelets' certificates were not checked, because the API does not answer";
        return Ok(Some(note.to_owned()));
    };
    let (mut invalid, mut unknown) = (Vec::new(), Vec::new());
    for (name, verdict) in examine(next, state, &nodes).await {
        match verdict {
            Verdict::Valid => {}
            Verdict::Invalid(why) => invalid.push(format!("{name}, whose certificate {why}")),
            Verdict::Unknown => unknown.push(name),
        }
    }
    if !invalid.is_empty() {
        let nodes = first_of(invalid).join("\n");
        let cause = format!("`kubectl logs` and `exec` would fail on these nodes:\n{nodes}");
        let advice = codes::declared(codes::KUBELET_NOT_VERIFIED).plain_advice();
        return Err(refusal(cause, &advice));
    }
    Ok((!unknown.is_empty()).then(|| {
        format!(
            "these kubelets show no certificate now, and `khactl status` reports any that cannot \
             be verified later: {}",
            first_of(unknown).join(", ")
        )
    }))
}

/// A problem for each kubelet that the API servers cannot verify.
pub async fn problems(spec: &ClusterSpec, state: &ClusterState, nodes: &[Node]) -> Vec<Problem> {
    if !uses_cluster_ca(spec) {
        return Vec::new();
    }
    let verdicts = examine(spec, state, nodes).await.into_iter();
    let problems = verdicts.filter_map(|(name, verdict)| match verdict {
        Verdict::Invalid(why) => Some(
            Problem::new(
                codes::KUBELET_NOT_VERIFIED,
                format!(
                    "`kubectl logs` and `exec` fail on node {name}, because its kubelet's \
                     certificate {why}"
                ),
            )
            .about(format!("Node {name}")),
        ),
        _ => None,
    });
    problems.collect()
}

/// The setting that conflicts with the verification in `next`, unless `present` has a conflict too.
fn new_conflict(present: &ClusterSpec, next: &ClusterSpec) -> Option<String> {
    let conflict = |spec: &ClusterSpec| {
        spec.other_kubelet_signer()
            .filter(|_| spec.verifies_kubelets())
    };
    conflict(next).filter(|_| conflict(present).is_none())
}

/// Also true if `extraArgs` names khactl's file, as it can after an import.
fn uses_cluster_ca(spec: &ClusterSpec) -> bool {
    let arguments = &spec.control_plane.api_server.extra_args;
    let named = arguments.get(ClusterSpec::KUBELET_CA);
    spec.verifies_kubelets() || named.is_some_and(|path| is_khactls(KubeApiserver, path))
}

fn first_of(mut lines: Vec<String>) -> Vec<String> {
    let more = lines.len().saturating_sub(NAMED_MAX);
    lines.truncate(NAMED_MAX);
    lines.extend((more > 0).then(|| format!("and {more} more")));
    lines
}

/// The verdict for each Node, by name.
async fn examine(
    spec: &ClusterSpec,
    state: &ClusterState,
    nodes: &[Node],
) -> BTreeMap<String, Verdict> {
    let unknown = |node: &Node| (node.name().to_owned(), Verdict::Unknown);
    let mut verdicts: BTreeMap<_, _> = nodes.iter().map(unknown).collect();
    // A rehearsal's Nodes are those of the real cluster.
    let trusted = state.trusted_pem(Key::Kubernetes);
    let Some(config) = trusted.filter(|_| !is_rehearsal(state)).and_then(client) else {
        return verdicts;
    };
    let arguments = &spec.control_plane.api_server.extra_args;
    let types = arguments.get("kubelet-preferred-address-types");
    let types = types.map_or(ClusterSpec::KUBELET_ADDRESS_TYPES, String::as_str);
    let mut handshakes = Vec::new();
    for node in nodes {
        if let Some((address, port)) = node.kubelet_endpoint(types) {
            let config = Arc::clone(&config);
            handshakes.push(async move {
                let verdict = handshake(config, address, port);
                let verdict = tokio::time::timeout(HANDSHAKE_TIMEOUT, verdict).await;
                (node.name().to_owned(), verdict.unwrap_or(Verdict::Unknown))
            });
        }
    }
    let finished = stream::iter(handshakes)
        .buffer_unordered(CONCURRENT)
        .take_until(time::pause(TOTAL_TIMEOUT));
    verdicts.extend(finished.collect::<Vec<_>>().await);
    verdicts
}

fn client(ca_pem: String) -> Option<Arc<ClientConfig>> {
    let material = TlsMaterial {
        ca_pem: ca_pem.into_bytes(),
        identity: None,
    };
    (material.client_config("the check of kubelets", Alpn::HTTP_1)).ok()
}

async fn handshake(config: Arc<ClientConfig>, address: &str, port: u16) -> Verdict {
    let Ok(name) = ServerName::try_from(address.to_owned()) else {
        return Verdict::Unknown;
    };
    let Ok(stream) = TcpStream::connect((address, port)).await else {
        return Verdict::Unknown;
    };
    match TlsConnector::from(config).connect(name, stream).await {
        Ok(mut stream) => {
            // The kubelet would log a connection that is reset.
            let _ = stream.shutdown().await;
            let _ = stream.read_u8().await;
            Verdict::Valid
        }
        Err(error) => verdict(error.get_ref().and_then(|it| it.downcast_ref()), address),
    }
}

/// The texts quote nothing from the certificate, which the kubelet chooses.
fn verdict(error: Option<&rustls::Error>, address: &str) -> Verdict {
    let Some(rustls::Error::InvalidCertificate(error)) = error else {
        return Verdict::Unknown;
    };
    Verdict::Invalid(match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not signed by the cluster CA".to_owned()
        }
        CertificateError::NotValidForNameContext { .. } => format!("is not valid for {address}"),
        CertificateError::ExpiredContext { .. } => "has expired".to_owned(),
        CertificateError::NotValidYetContext { .. } => "is not valid yet".to_owned(),
        _ => "is self-signed, malformed, or outside the CA's name constraints".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
    use rustls::ServerConfig;
    use rustls_pki_types::PrivateKeyDer;
    use tokio::net::TcpListener;

    use super::*;

    fn authority() -> CertifiedIssuer<'static, KeyPair> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
    }

    /// The verdict on a server at 127.0.0.1 with a certificate for `name`, or without TLS.
    async fn check(
        trusted: String,
        signed: Option<(&CertifiedIssuer<'_, KeyPair>, &str)>,
    ) -> Verdict {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let serve = async {
            let (stream, _) = listener.accept().await.unwrap();
            let Some((ca, name)) = signed else { return };
            let key = KeyPair::generate().unwrap();
            let params = CertificateParams::new([name.to_owned()]).unwrap();
            let chain = vec![params.signed_by(&key, ca).unwrap().der().clone()];
            let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
            let config = ServerConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_no_client_auth()
                .with_single_cert(chain, PrivateKeyDer::Pkcs8(key.serialize_der().into()))
                .unwrap();
            let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
            let _ = acceptor.accept(stream).await;
        };
        tokio::join!(
            serve,
            handshake(client(trusted).unwrap(), "127.0.0.1", port)
        )
        .1
    }

    #[tokio::test]
    async fn only_a_certificate_that_was_seen_counts_against_a_kubelet() {
        let (old, new) = (authority(), authority());
        let invalid = |why: &str| Verdict::Invalid(why.to_owned());
        let foreign = invalid("is not signed by the cluster CA");
        let moved = invalid("is not valid for 127.0.0.1");
        for (trusted, signed, expected) in [
            (
                new.pem() + &old.pem(),
                Some((&old, "127.0.0.1")),
                Verdict::Valid,
            ),
            (new.pem(), Some((&old, "127.0.0.1")), foreign),
            (new.pem(), Some((&new, "10.77.0.21")), moved),
            (new.pem(), None, Verdict::Unknown),
        ] {
            assert_eq!(check(trusted, signed).await, expected);
        }
    }

    #[test]
    fn only_the_change_that_creates_a_conflict_is_refused() {
        let spec = |verifies: bool, requests: bool| {
            let text = format!(
                "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: a}}\nspec:\n  \
                 vip: {{addresses: [10.77.0.100/24]}}\n  \
                 controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  \
                 security: {{verifyKubelets: {verifies}}}\n  \
                 addons: {{kubelet: {{config: {{serverTLSBootstrap: {requests}}}}}}}\n"
            );
            ClusterSpec::parse(&text).unwrap()
        };
        let conflict = spec(true, false);
        for other in [spec(true, true), spec(false, false)] {
            assert!(new_conflict(&other, &conflict).is_some());
            assert_eq!(new_conflict(&conflict, &other), None);
        }
        assert_eq!(new_conflict(&conflict, &conflict), None);
    }
}
