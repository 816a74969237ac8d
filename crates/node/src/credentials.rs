//! The node's key, and when its certificates are renewed.

use std::time::UNIX_EPOCH;

use khactl_model::nodes::Trust;
use khactl_pki::{CertFacts, CertKey, is_signed_by};

use crate::error::{Context, Result};
use crate::state::Node;

pub(crate) const AGENT_KEY: &str = "pki/agent.key";
pub(crate) const AGENT_CERT: &str = "pki/agent.crt";
pub(crate) const AGENT_CA: &str = "pki/agent-ca.crt";
pub(crate) const KUBERNETES_CA: &str = "pki/ca.crt";
/// The certificate and its key in one file, so that they are replaced together.
pub(crate) const KUBELET_PEM: &str = "pki/kubelet.pem";

/// How long before its issue a certificate becomes valid.
const BACKDATED_S: i64 = 300;

pub(crate) fn key(node: &Node) -> Result<CertKey> {
    CertKey::from_pem("khanode", &node.read(AGENT_KEY)).context("load the node's key")
}

/// The stored key, or a new one that is not stored yet. An unreadable key is never replaced: it is the node's identity.
pub(crate) fn key_or_new(node: &Node) -> Result<CertKey> {
    if node.config.data(AGENT_KEY).exists() {
        return key(node);
    }
    CertKey::generate("khanode").context("create the node's key")
}

pub(crate) fn agent_is_due(node: &Node, trust: &Trust) -> bool {
    is_due(
        &node.read(AGENT_CERT),
        &trust.agent_ca_pem,
        trust.renew_before_ms,
        now_s(),
    )
}

pub(crate) fn kubelet_is_due(pem: &str, trust: &Trust) -> bool {
    is_due(
        pem,
        &trust.kubernetes_ca_pem,
        trust.renew_before_ms,
        now_s(),
    )
}

/// Whether the contents of [`KUBELET_PEM`] have a certificate, but no usable key after it.
pub(crate) fn lacks_key(pem: &str) -> bool {
    pem.rsplit_once("-----END CERTIFICATE-----")
        .is_some_and(|(_, key)| CertKey::from_pem("kubelet", key).is_err())
}

pub(crate) fn first_expiry_ms(node: &Node) -> Option<i64> {
    [AGENT_CERT, KUBELET_PEM]
        .into_iter()
        .filter_map(|name| CertFacts::from_pem(&node.read(name)).ok())
        .map(|facts| facts.not_after_s * 1000)
        .min()
}

/// Whether a certificate is missing, not from the first CA, in the last third of its life, or older than a requested renewal.
fn is_due(pem: &str, ca_pem: &str, renew_before_ms: i64, now_s: i64) -> bool {
    let Ok(facts) = CertFacts::from_pem(pem) else {
        return true;
    };
    let issued_s = facts.not_before_s + BACKDATED_S;
    // A request from a clock that was ahead would supersede every new certificate.
    let requested = (issued_s + 1..now_s + BACKDATED_S).contains(&(renew_before_ms / 1000));
    let fresh = facts.not_before_s..issued_s + (facts.not_after_s - issued_s) * 2 / 3;
    requested || !fresh.contains(&now_s) || !is_signed_by(pem, ca_pem)
}

fn now_s() -> i64 {
    let since = khactl_sys::clock::wall()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use khactl_pki::{Ca, CaName, CheckedRequest, Serial, kubelet_profile};

    use super::*;

    #[test]
    fn a_certificate_is_renewed_for_age_a_new_ca_or_a_request() {
        const NOW: i64 = 1_800_000_000;
        const DAY: i64 = 86_400;
        let ca = || Ca::generate(CaName::Kubernetes, "prod", NOW, Serial::new([1; 16])).unwrap();
        let (signer, next) = (ca(), ca());
        let request = CertKey::generate("n1").unwrap().request("n1").unwrap();
        let pem = signer
            .sign(
                &CheckedRequest::from_pem(&request).unwrap(),
                &kubelet_profile("n1"),
                NOW,
                Serial::new([2; 16]),
            )
            .unwrap();
        let (old, new) = (signer.certificate_pem(), next.certificate_pem());
        assert!(is_due("", old, 0, NOW));
        for (days, due) in [
            (-1, true),
            (0, false),
            (240, false),
            (250, true),
            (400, true),
        ] {
            assert_eq!(is_due(&pem, old, 0, NOW + days * DAY), due, "{days}");
        }
        assert!(!is_due(&pem, &format!("{old}{new}"), 0, NOW));
        assert!(is_due(&pem, &format!("{new}{old}"), 0, NOW));
        for (asked, due) in [(NOW, false), (NOW + 5, true), (NOW + DAY, false)] {
            assert_eq!(is_due(&pem, old, asked * 1000, NOW + 10), due, "{asked}");
        }
    }
}
