//! Checks the content of a registry's or the proxy's file before any node gets it. No message repeats the content.

use khactl_model::spec::NodeFileKind;
use khactl_pki::Pin;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

/// The rest of a sentence about the file, if its content is unusable.
pub(super) fn fault(kind: NodeFileKind, content: &str) -> Option<&'static str> {
    match kind {
        NodeFileKind::Ca if content.contains("PRIVATE KEY-----") => {
            Some("contains a private key, which every node would get")
        }
        NodeFileKind::Ca | NodeFileKind::Certificate => match certificate_pins(content) {
            None => Some("contains a damaged certificate"),
            Some(pins) if pins.is_empty() => Some("contains no certificate in PEM format"),
            Some(_) => None,
        },
        NodeFileKind::Key => key_pin(content)
            .is_none()
            .then_some("contains no unencrypted RSA, ECDSA or Ed25519 key in PEM format"),
        NodeFileKind::Password if content.is_empty() => Some("is empty"),
        // Some registries take a JSON document of several lines as the password.
        NodeFileKind::Password => content
            .contains(|c: char| c == '\u{feff}' || (c.is_control() && !"\t\r\n".contains(c)))
            .then_some("contains a control character or a byte order mark"),
    }
}

/// Whether the key belongs to the first certificate.
pub(super) fn is_pair(certificate: &str, key: &str) -> bool {
    let pins = certificate_pins(certificate).unwrap_or_default();
    key_pin(key).is_some_and(|pin| pins.first() == Some(&pin))
}

fn certificate_pins(pem: &str) -> Option<Vec<Pin>> {
    CertificateDer::pem_slice_iter(pem.as_bytes())
        .map(|der| Pin::of_certificate(&der.ok()?))
        .collect()
}

fn key_pin(pem: &str) -> Option<Pin> {
    let der = PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok()?;
    let key = rustls::crypto::aws_lc_rs::sign::any_supported_type(&der).ok()?;
    let spki = key.public_key()?;
    Some(Pin::of_spki(&spki))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair() -> (String, String) {
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate = rcgen::CertificateParams::default().self_signed(&key);
        (certificate.unwrap().pem(), key.serialize_pem())
    }

    #[test]
    fn each_kind_accepts_only_its_own_content() {
        let (certificate, key) = pair();
        let both = format!("{certificate}{key}");
        let damaged = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        for (kind, content, is_usable) in [
            (NodeFileKind::Ca, certificate.as_str(), true),
            (NodeFileKind::Ca, both.as_str(), false),
            (NodeFileKind::Ca, damaged, false),
            (NodeFileKind::Certificate, both.as_str(), true),
            (NodeFileKind::Certificate, key.as_str(), false),
            (NodeFileKind::Key, both.as_str(), true),
            (NodeFileKind::Key, certificate.as_str(), false),
            (NodeFileKind::Password, "{\n\t\"a\": \"ü\"\n}", true),
            (NodeFileKind::Password, "", false),
            (NodeFileKind::Password, "a\u{7f}", false),
        ] {
            assert_eq!(
                fault(kind, content).is_none(),
                is_usable,
                "{kind:?} {content}"
            );
        }
    }

    #[test]
    fn a_key_belongs_only_to_its_certificate() {
        let ((certificate, key), (_, other)) = (pair(), pair());
        assert!(is_pair(&certificate, &key) && !is_pair(&certificate, &other));
    }
}
