//! Public key pins: the SHA-256 of a SubjectPublicKeyInfo, which identifies a key before any CA is trusted.

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::digest::{SHA256, digest};
use hex::FromHex;
use subtle::ConstantTimeEq;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

/// The pin of a public key. As text `sha256:` and 64 hexadecimal digits.
#[derive(Clone, Copy)]
pub struct Pin([u8; 32]);

/// The text is not a valid pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a pin must be sha256: followed by 64 hexadecimal digits")]
pub struct NotAPin;

impl Pin {
    /// The pin of a DER-encoded SubjectPublicKeyInfo.
    pub fn of_spki(spki_der: &[u8]) -> Self {
        Self::of_digest(digest(&SHA256, spki_der).as_ref())
    }

    fn of_digest(digest: &[u8]) -> Self {
        Self(digest.try_into().expect("SHA-256 has 32 bytes"))
    }

    /// The pin of a DER-encoded certificate's key; none if it cannot be read.
    pub fn of_certificate(der: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        Some(Self::of_spki(certificate.public_key().raw))
    }

    pub const fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    pub const fn bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// The 64 digits without `sha256:`.
    pub fn to_hex(self) -> String {
        hex::encode(self.0)
    }
}

/// Constant-time as a precaution, although pins are not secret.
impl PartialEq for Pin {
    fn eq(&self, other: &Self) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

impl Eq for Pin {}

impl fmt::Display for Pin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sha256:{}", self.to_hex())
    }
}

impl fmt::Debug for Pin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Pin {
    type Err = NotAPin;

    /// With or without `sha256:`.
    fn from_str(text: &str) -> Result<Self, NotAPin> {
        let digits = text.strip_prefix("sha256:").unwrap_or(text);
        FromHex::from_hex(digits).map(Self).map_err(|_| NotAPin)
    }
}
