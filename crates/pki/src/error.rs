//! Everything that can go wrong with keys and certificates.

use std::error::Error as StdError;

/// A boxed cause from one of the libraries underneath.
pub(crate) type Cause = Box<dyn StdError + Send + Sync>;

/// A failed action on keys or certificates; the cause is in `source()`.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PkiError {
    /// Key generation failed.
    #[error(
        "generate a key for {what}: the crypto library failed; check that the kernel's random source works"
    )]
    GenerateKey {
        /// The key's owner.
        what: String,
        source: Cause,
    },
    /// A certificate could not be made.
    #[error("create the certificate {what}: check that its names and addresses are valid")]
    MakeCertificate {
        /// The certificate's common name.
        what: String,
        source: Cause,
    },
    /// A CA's certificate or key cannot be read.
    #[error("load the CA {ca}: its certificate or key cannot be read; restore the cluster's state")]
    LoadCa { ca: &'static str, source: Cause },
    /// A CA's certificate does not match its key.
    #[error(
        "load the CA {ca}: its key does not match its certificate; restore the cluster's state"
    )]
    CaKeyMismatch { ca: &'static str },
    /// There is no CA with this name.
    #[error(
        "find the CA {name:?}: there is no CA with this name; run the same version of khad on every host"
    )]
    UnknownCa { name: String },
    /// There is no certificate kind with this name.
    #[error(
        "find the certificate type {name:?}: there is no such type; run the same version of khad on every host"
    )]
    UnknownCertKind { name: String },
    /// A CA was asked to sign a certificate that another CA issues.
    #[error("sign {what} with the CA {ca}: it belongs to {belongs_to}; this is a bug in khactl")]
    WrongCa {
        /// The certificate's common name.
        what: String,
        /// The CA that was asked.
        ca: &'static str,
        /// The correct issuer.
        belongs_to: &'static str,
    },
    /// A certificate request is malformed or unsupported.
    #[error("check a certificate request: {reason}; create a new key and request with khactl")]
    BadRequest { reason: &'static str },
    /// A host's key cannot be read.
    #[error(
        "load the key of {what}: it cannot be read; remove it, and a new key and certificate will be created"
    )]
    LoadKey {
        /// The key's owner.
        what: String,
        source: Cause,
    },
    /// A certificate cannot be read.
    #[error("read a certificate: {reason}; remove it, and a new one will be issued")]
    ReadCertificate { reason: &'static str },
    /// The sealing key has the wrong length.
    #[error(
        "read the sealing key: it has {bytes} bytes, but must have 32; restore it from another host"
    )]
    SealingKeyLength { bytes: usize },
    /// A secret could not be encrypted.
    #[error("seal {what}: the crypto library failed")]
    Seal {
        /// The secret's name.
        what: String,
    },
    /// A sealed secret cannot be decrypted.
    #[error(
        "unseal {what}: this host's sealing key cannot decrypt it, or it was altered; restore the sealing key from \
         another host"
    )]
    Unseal {
        /// The secret's name.
        what: String,
    },
    /// A subject alternative name is invalid.
    #[error(
        "create the certificate {what}: {name:?} is not a valid name in a certificate; check apiServer.extraSans and host \
         names"
    )]
    BadName {
        /// The certificate's common name.
        what: String,
        /// The refused name.
        name: String,
    },
}
