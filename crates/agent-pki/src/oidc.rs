//! The CAs of OIDC issuers, and the kubeconfig for kubelogin.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use khactl_agent_state::error::AgentError;
use khactl_errors::codes;
use khactl_model::spec::{ClusterSpec, OidcIssuer};
use khactl_model::state::{ClusterState, Key};
use khactl_pki::CertFacts;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde_json::{Value, json};

use super::issue::{missing_from_state, spec_of};
use super::kubeconfig::CONTEXT;

/// An API server does not start with a CA that it cannot parse.
pub fn refuse_damaged_cas(context: &str, spec: &ClusterSpec) -> Result<(), AgentError> {
    for (index, entry) in spec.authentication.oidc.iter().enumerate() {
        let pem = entry.ca.as_deref().unwrap_or_default();
        let mut certificates = CertificateDer::pem_slice_iter(pem.as_bytes());
        if !certificates.all(|read| read.is_ok_and(|der| CertFacts::from_der(&der).is_ok())) {
            return Err(AgentError::new(
                codes::SPEC_WRONG_TYPE,
                context,
                format!("spec.authentication.oidc[{index}].ca has a damaged certificate"),
                "paste the whole PEM text again; nothing was changed",
            ));
        }
    }
    Ok(())
}

/// A kubeconfig with one context for each issuer. It holds nothing secret.
pub fn kubeconfig(state: &ClusterState) -> Result<String, AgentError> {
    let spec = spec_of(state)?;
    if spec.authentication.oidc.is_empty() {
        return Err(AgentError::new(
            codes::KUBECONFIG_WITHOUT_ISSUER,
            CONTEXT,
            "the spec has no OIDC issuer",
            "add spec.authentication.oidc with `khactl config edit`; in external mode, use the tool that runs the API servers",
        ));
    }
    let ca = state
        .chain_pem(Key::Kubernetes)
        .ok_or_else(|| missing_from_state("kubernetes"))?;
    let (mut users, mut contexts) = (Vec::new(), Vec::new());
    for (index, entry) in spec.authentication.oidc.iter().enumerate() {
        // With the cluster's name, so that the files of several clusters can be merged.
        let name = match index {
            0 => format!("oidc@{}", spec.name),
            _ => format!("oidc-{}@{}", index + 1, spec.name),
        };
        users.push(json!({"name": name, "user": {"exec": kubelogin(entry)}}));
        contexts.push(json!({"name": name, "context": {"cluster": spec.name, "user": name}}));
    }
    let cluster = json!({"server": format!("https://{}", spec.api_endpoint()), "certificate-authority-data": STANDARD.encode(ca)});
    let document = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": spec.name, "cluster": cluster}],
        "users": users,
        "contexts": contexts,
        "current-context": contexts[0]["name"],
    });
    // JSON is YAML in which a cluster name like `no` stays a string.
    Ok(format!("{document:#}\n"))
}

fn kubelogin(entry: &OidcIssuer) -> Value {
    let mut args = vec![
        "oidc-login".to_owned(),
        "get-token".to_owned(),
        format!("--oidc-issuer-url={}", entry.issuer),
    ];
    args.extend(
        entry
            .audiences
            .first()
            .map(|id| format!("--oidc-client-id={id}")),
    );
    args.extend(
        entry
            .scopes
            .iter()
            .map(|scope| format!("--oidc-extra-scope={scope}")),
    );
    args.extend(
        entry
            .ca
            .iter()
            .map(|ca| format!("--certificate-authority-data={}", STANDARD.encode(ca))),
    );
    // Older releases of kubelogin answer only in v1beta1.
    json!({"apiVersion": "client.authentication.k8s.io/v1beta1", "command": "kubectl", "args": args})
}
