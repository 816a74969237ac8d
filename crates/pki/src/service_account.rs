//! The key pair that signs service-account tokens.
//!
//! ECDSA on P-256 or RSA, as PKCS#8 `PRIVATE KEY` and PKIX `PUBLIC KEY`: kube-apiserver (signing key, verification key)
//! and kube-controller-manager (signing key) read both forms since long before 1.20 and then sign with ES256 or RS256.

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_RSA_SHA256, PublicKeyData, SignatureAlgorithm};
use rustls_pki_types::SubjectPublicKeyInfoDer;
use rustls_pki_types::pem::PemObject;
use zeroize::{Zeroize, Zeroizing};

use crate::PkiError;

/// The two halves as PEM.
pub struct ServiceAccountKeys {
    /// For `--service-account-signing-key-file` and `--service-account-private-key-file`; 0600.
    pub private_pem: Zeroizing<String>,
    /// For `--service-account-key-file`.
    pub public_pem: String,
}

impl ServiceAccountKeys {
    /// The name under which the private half is sealed.
    pub const NAME: &'static str = "service-account";

    /// A new ECDSA pair.
    pub fn generate() -> Result<Self, PkiError> {
        Self::generate_for(&PKCS_ECDSA_P256_SHA256)
    }

    /// A new RSA pair of 2048 bits.
    pub fn generate_rsa() -> Result<Self, PkiError> {
        Self::generate_for(&PKCS_RSA_SHA256)
    }

    /// Whether the first key of a public text is an RSA key.
    pub fn is_rsa(public_pem: &str) -> bool {
        let first = rcgen::SubjectPublicKeyInfo::from_pem(public_pem);
        first.is_ok_and(|key| *key.algorithm() == PKCS_RSA_SHA256)
    }

    fn generate_for(algorithm: &'static SignatureAlgorithm) -> Result<Self, PkiError> {
        let mut pair =
            KeyPair::generate_for(algorithm).map_err(|source| PkiError::GenerateKey {
                what: Self::NAME.to_owned(),
                source: source.into(),
            })?;
        let keys = Self {
            private_pem: Zeroizing::new(pair.serialize_pem()),
            public_pem: pair.public_key_pem(),
        };
        pair.zeroize();
        Ok(keys)
    }

    /// An existing pair, RSA or ECDSA, whose public text may hold earlier keys too. `None` if it lacks the private key's own.
    pub fn import(private_pem: &str, public_pem: &str) -> Option<Self> {
        let mut pair = KeyPair::from_pem(private_pem).ok()?;
        let own = pair.subject_public_key_info();
        pair.zeroize();
        let mut listed = SubjectPublicKeyInfoDer::pem_slice_iter(public_pem.as_bytes()).flatten();
        listed.any(|key| *key == *own).then(|| Self {
            private_pem: Zeroizing::new(private_pem.to_owned()),
            public_pem: public_pem.to_owned(),
        })
    }
}

impl std::fmt::Debug for ServiceAccountKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ServiceAccountKeys(secret)")
    }
}
