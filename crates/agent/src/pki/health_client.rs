//! The client certificate of the balancer's health checks, for API servers that reject anonymous requests. It has no group, so it
//! may do only what every authenticated user may. It is never written to disk.

use khactl_pki::{AuthorityName, CheckedRequest, LeafKey, LeafProfile, PkiError};
use zeroize::Zeroizing;

use crate::pki::issue::{authority, pki_refused, serial};
use crate::refused::Refused;
use crate::state::node::Node;
use crate::time::now_s;

const USER: &str = "khactl:health-check";

/// The last certificate. The balancer restarts its checks when it gets another one.
#[derive(Default)]
pub(crate) struct HealthClient(Option<((i64, u64), Zeroizing<String>)>);

impl HealthClient {
    /// The certificate and key for that day and the present CA, in PEM; empty without a day.
    ///
    /// # Errors
    /// The cluster state has no Kubernetes CA.
    pub(crate) fn pem(&mut self, node: &Node, day: Option<i64>) -> Result<&str, Refused> {
        let day = day.map(|day| (day, node.state().keys.revision));
        if self.0.as_ref().map(|(issued, _)| *issued) != day {
            self.0 = day
                .map(|day| issue(node).map(|pem| (day, pem)))
                .transpose()?;
        }
        Ok(self.0.as_ref().map_or("", |(_, pem)| pem))
    }
}

/// A new certificate and its key, in PEM.
///
/// # Errors
/// The cluster state has no Kubernetes CA.
pub(crate) fn issue(node: &Node) -> Result<Zeroizing<String>, Refused> {
    let refused =
        |error: PkiError| pki_refused("issue the certificate of the health checks", &error);
    let ca = authority(&node.state(), &node.sealing(), AuthorityName::Kubernetes)?;
    let profile = LeafProfile {
        issuer: AuthorityName::Kubernetes,
        common_name: USER.to_owned(),
        organization: None,
        sans: Vec::new(),
        server: false,
        client: true,
    };
    let key = LeafKey::generate(USER).map_err(refused)?;
    let request =
        CheckedRequest::from_pem(&key.request(USER).map_err(refused)?).map_err(refused)?;
    let certificate = ca
        .sign(&request, &profile, now_s(), serial()?)
        .map_err(refused)?;
    Ok(Zeroizing::new(format!("{certificate}{}", *key.pem())))
}
