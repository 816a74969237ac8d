//! Orders and validates the certificate chain of a CA that an operator supplies.

mod constraints;
#[cfg(test)]
mod tests;

use rcgen::{KeyPair, PublicKeyData};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;
use zeroize::Zeroizing;

use crate::{
    Ca, CaName, CertKey, CertProfile, CheckedRequest, Pin, PkiError, San, Serial, is_signed_by,
};

const CERTIFICATES_MAX: usize = 8;
/// The chain is part of log entries and of every TLS handshake.
const BYTES_MAX: usize = 64 * 1024;

/// Why a key and a chain are not a usable CA. Certificates are named by their subjects.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    #[error("the file must hold 1 to 8 X.509 certificates in PEM, in at most 64 KiB")]
    Unreadable,
    #[error("the key is not an unencrypted RSA or ECDSA key in PEM")]
    UnreadableKey,
    #[error("no certificate in the file matches the key")]
    WrongKey,
    #[error(
        "the chain is broken: the file lacks the certificate {0:?}, or its signature is invalid or of an unsupported type"
    )]
    MissingIssuer(String),
    #[error("the certificate {0:?} is not part of the CA's chain")]
    Unrelated(String),
    #[error("the certificate {0:?} lacks the CA flag (basicConstraints CA:TRUE)")]
    NotCa(String),
    #[error("the certificate {0:?} does not allow the key usage {1}")]
    Usage(String, &'static str),
    #[error("the path length of the certificate {0:?} does not allow the CAs below it")]
    PathLength(String),
    #[error("the certificate {0:?} expired on {1}")]
    Expired(String, String),
    #[error("the certificate {0:?} is not valid before {1}")]
    NotYetValid(String, String),
    #[error(
        "the certificate {0:?} has name constraints that are malformed or of an unsupported type, such as directory names"
    )]
    UnsupportedConstraints(String),
    #[error(
        "the CA cannot sign: it needs an RSA, P-256 or P-384 key, and a subject without multi-valued parts"
    )]
    CannotSign,
}

/// A CA's certificate, followed by its issuers in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chain(Vec<CertificateDer<'static>>);

impl Chain {
    /// The first certificate of a stored text with its issuers. Nothing is validated, because 0.2.0 imported any file.
    pub fn stored(pem: &str) -> Self {
        Self::split(pem).0
    }

    /// [`Self::stored`], and the other certificates in PEM.
    pub fn split(pem: &str) -> (Self, String) {
        let mut rest: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes())
            .map_while(Result::ok)
            .collect();
        let first = (!rest.is_empty()).then_some(0);
        let chain = Self::take(&mut rest, first);
        (chain, Self(rest).pem())
    }

    /// Orders and validates the chain of a key. It may lack its root: see [`Self::require_root`].
    pub fn validate(pem: &str, key: Pin, now_s: i64) -> Result<Self, ChainError> {
        let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        let mut rest = read.map_err(|_| ChainError::Unreadable)?;
        if pem.len() > BYTES_MAX
            || !(1..=CERTIFICATES_MAX).contains(&rest.len())
            || rest.iter().any(|der| parse(der).is_none())
        {
            return Err(ChainError::Unreadable);
        }
        let first = rest.iter().position(|der| {
            parse(der).is_some_and(|found| Pin::of_spki(found.public_key().raw) == key)
        });
        let chain = Self::take(&mut rest, Some(first.ok_or(ChainError::WrongKey)?));
        if let Some(other) = rest.first().and_then(|der| parse(der)) {
            chain.require_root()?;
            return Err(ChainError::Unrelated(other.subject().to_string()));
        }
        for (below, certificate) in (0..).zip(chain.certificates()) {
            validate_ca(&certificate, below, now_s)?;
        }
        Ok(chain)
    }

    /// Moves the certificate at `next` and its issuers out of `rest`.
    fn take(rest: &mut Vec<CertificateDer<'static>>, mut next: Option<usize>) -> Self {
        let mut ordered = Vec::new();
        while let Some(at) = next {
            let der = rest.remove(at);
            rest.retain(|other| *other != der);
            next = parse(&der)
                .filter(|found| !is_root(found))
                .and_then(|child| {
                    rest.iter().position(|other| {
                        parse(other).is_some_and(|issuer| has_issued(&issuer, &child))
                    })
                });
            ordered.push(der);
        }
        Self(ordered)
    }

    fn certificates(&self) -> Vec<X509Certificate<'_>> {
        self.0.iter().filter_map(|der| parse(der)).collect()
    }

    /// Fails unless the chain ends with a root. OpenSSL trusts no other chain by default.
    pub fn require_root(&self) -> Result<(), ChainError> {
        match self.certificates().last() {
            Some(last) if !is_root(last) => {
                Err(ChainError::MissingIssuer(last.issuer().to_string()))
            }
            _ => Ok(()),
        }
    }

    /// Whether another CA has issued the first certificate.
    pub fn is_intermediate(&self) -> bool {
        self.certificates()
            .first()
            .is_some_and(|first| !is_root(first))
    }

    /// When the first of the certificates expires, in Unix seconds.
    pub fn not_after_s(&self) -> Option<i64> {
        self.certificates()
            .iter()
            .map(|found| found.validity().not_after.timestamp())
            .min()
    }

    /// Whether the chain limits both DNS names and IP addresses to permitted ones.
    pub fn is_constrained(&self) -> bool {
        constraints::limit_both(&self.certificates())
    }

    /// Those of the names that the chain's name constraints do not allow.
    pub fn excluded(&self, names: &[San]) -> Vec<String> {
        let certificates = self.certificates();
        let excluded = names
            .iter()
            .filter(|name| !certificates.iter().all(|ca| constraints::allow(ca, name)));
        excluded.map(ToString::to_string).collect()
    }

    /// The certificates without any other text of the file, which may have included a key.
    pub fn pem(&self) -> String {
        self.0.iter().map(|der| pem_of(der)).collect()
    }

    /// What a server sends after its own certificate.
    pub(crate) fn intermediates_pem(&self) -> String {
        let sent = self
            .0
            .iter()
            .filter(|der| parse(der).is_some_and(|found| !is_root(&found)));
        sent.map(|der| pem_of(der)).collect()
    }
}

impl Ca {
    /// Loads a CA that an operator supplies, once its chain is valid and it has signed a trial certificate.
    pub fn supplied(
        name: CaName,
        chain_pem: &str,
        key_pem: &str,
        now_s: i64,
    ) -> Result<Self, ChainError> {
        // `openssl ecparam -genkey` writes the curve before the key.
        let mut blocks = key_pem
            .match_indices("-----BEGIN ")
            .map(|(at, _)| &key_pem[at..]);
        let key = blocks.find_map(|block| KeyPair::from_pem(block).ok());
        let key = Zeroizing::new(key.ok_or(ChainError::UnreadableKey)?);
        let chain = Chain::validate(
            chain_pem,
            Pin::of_spki(&key.subject_public_key_info()),
            now_s,
        )?;
        let ca = Self::load(name, &chain.pem(), &Zeroizing::new(key.serialize_pem()));
        ca.ok()
            .filter(|ca| signs(ca, now_s).unwrap_or(false))
            .ok_or(ChainError::CannotSign)
    }
}

fn signs(ca: &Ca, now_s: i64) -> Result<bool, PkiError> {
    let profile = CertProfile {
        issuer: ca.name(),
        common_name: "trial".to_owned(),
        organization: None,
        sans: Vec::new(),
        server: false,
        client: true,
    };
    let request = CheckedRequest::from_pem(&CertKey::generate("trial")?.request("trial")?)?;
    let signed = ca.sign(&request, &profile, now_s, Serial::new([0; 16]))?;
    Ok(is_signed_by(&signed, ca.certificate_pem()))
}

/// `below` is the number of CAs under this one.
fn validate_ca(ca: &X509Certificate<'_>, below: u32, now_s: i64) -> Result<(), ChainError> {
    let (name, validity) = (ca.subject().to_string(), ca.validity());
    let basic = ca.basic_constraints().ok().flatten();
    let usage = ca.key_usage().ok().flatten();
    let extended = ca.extended_key_usage().ok().flatten();
    Err(if !ca.is_ca() {
        ChainError::NotCa(name)
    } else if usage.is_some_and(|found| !found.value.key_cert_sign()) {
        ChainError::Usage(name, "keyCertSign")
    } else if extended.is_some_and(|found| !(found.value.server_auth && found.value.client_auth)) {
        ChainError::Usage(name, "serverAuth together with clientAuth")
    } else if basic
        .and_then(|found| found.value.path_len_constraint)
        .is_some_and(|most| most < below)
    {
        ChainError::PathLength(name)
    } else if validity.not_after.timestamp() <= now_s {
        ChainError::Expired(name, validity.not_after.to_string())
    } else if validity.not_before.timestamp() > now_s {
        ChainError::NotYetValid(name, validity.not_before.to_string())
    } else if constraints::are_supported(ca) {
        return Ok(());
    } else {
        ChainError::UnsupportedConstraints(name)
    })
}

fn is_root(certificate: &X509Certificate<'_>) -> bool {
    certificate.subject().as_raw() == certificate.issuer().as_raw()
}

fn has_issued(issuer: &X509Certificate<'_>, child: &X509Certificate<'_>) -> bool {
    issuer.subject().as_raw() == child.issuer().as_raw()
        && child.verify_signature(Some(issuer.public_key())).is_ok()
}

pub(crate) fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    let (rest, certificate) = X509Certificate::from_der(der).ok()?;
    rest.is_empty().then_some(certificate)
}

pub(crate) fn pem_of(der: &[u8]) -> String {
    let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    pem::encode_config(&pem::Pem::new("CERTIFICATE", der), config)
}
