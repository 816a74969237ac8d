//! The agent's own client of the Kubernetes API. A witness can lead and has no `admin.crt`, so the certificate is signed with
//! the sealed CA and stays in memory.

use khactl_kube::Api;
use khactl_pki::{AuthorityName, CheckedRequest, Kubeconfig, LeafKey, LeafProfile, PkiError};

use crate::pki::issue::{authority, no_authority, pki_refused, serial};
use crate::refused::Refused;
use crate::state::node::Node;
use crate::time::now_s;

const DOING: &str = "connect to the Kubernetes API";
/// The certificate is replaced after this many seconds, and when the clock goes back.
const REPLACE_AFTER_S: i64 = 3_600;

/// A client that reaches any healthy API server through this host's balancer.
///
/// # Errors
/// The cluster state has no Kubernetes CA.
pub(crate) async fn api(node: &Node) -> Result<Api, Refused> {
    let mut client = node.workloads.client.lock().await;
    let now_s = now_s();
    if let Some((signed_s, api)) = &*client
        && (0..REPLACE_AFTER_S).contains(&(now_s - signed_s))
    {
        return Ok(api.clone());
    }
    let state = node.state();
    let spec = state.readable_spec().ok_or_else(|| no_authority("spec"))?;
    let ca = authority(&state, &node.sealing, AuthorityName::Kubernetes)?;
    let user = format!("khactl:host:{}", node.member.host_name);
    let profile = LeafProfile {
        issuer: AuthorityName::Kubernetes,
        common_name: user.clone(),
        organization: Some("system:masters"),
        sans: Vec::new(),
        server: false,
        client: true,
    };
    let refused = |error: PkiError| pki_refused(DOING, &error);
    let key = LeafKey::generate(&user).map_err(refused)?;
    let request =
        CheckedRequest::from_pem(&key.request(&user).map_err(refused)?).map_err(refused)?;
    let kubeconfig = Kubeconfig {
        cluster: &spec.name,
        server: &format!("https://127.0.0.1:{}", spec.balancer.port),
        authority_pem: ca.certificate_pem(),
        user: &user,
        certificate_pem: &ca
            .sign(&request, &profile, now_s, serial()?)
            .map_err(refused)?,
        key_pem: &key.pem(),
    }
    .render();
    let api = Api::from_kubeconfig(&kubeconfig)
        .await
        .map_err(|error| Refused::new("KHA3044", DOING, error, "report this as a bug"))?;
    *client = Some((now_s, api.clone()));
    Ok(api)
}
