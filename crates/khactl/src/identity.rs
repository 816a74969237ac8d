//! The PEM identity file for remote access to an agent.

use std::path::Path;
use std::sync::Arc;

use khactl_errors::{chain, codes};
use khactl_pki::{CertFacts, CertKey};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::failure::Failure;

const CONTEXT: &str = "read the identity file";

/// The file's first certificate and its key; `None` if it is not a file that khad has issued.
pub(crate) fn read(path: &Path) -> Option<(CertFacts, CertKey)> {
    // A pipe has already been read to its end.
    let text = crate::user_files::read(path).ok()?;
    let block = |label: &str| {
        let (begin, end) = (
            format!("-----BEGIN {label}-----"),
            format!("-----END {label}-----"),
        );
        text.get(text.find(&begin)?..text.find(&end)? + end.len())
    };
    let facts = CertFacts::from_pem(block("CERTIFICATE")?).ok()?;
    let key = CertKey::from_pem(&facts.common_name, block("PRIVATE KEY")?).ok()?;
    Some((facts, key))
}

/// A TLS configuration with the file's certificate and key. It trusts the file's last certificate, which is the CA.
pub(crate) fn client_config(path: &Path) -> Result<Arc<ClientConfig>, Failure> {
    let unusable = |cause: String| {
        Failure::new(
            codes::IDENTITY_INVALID,
            format!("{CONTEXT} {}", path.display()),
            cause,
            "pass a readable PEM file with a client certificate, its key and the agents' CA certificate",
        )
    };
    let bytes = crate::small_file::read(path).map_err(|error| unusable(chain(&error)))?;
    let text = khactl_model::text::decode(&bytes).map_or(bytes, String::into_bytes);
    let mut certificates: Vec<_> = CertificateDer::pem_slice_iter(&text)
        .collect::<Result<_, _>>()
        .map_err(|error| unusable(chain(&error)))?;
    let key = PrivateKeyDer::from_pem_slice(&text).map_err(|error| unusable(chain(&error)))?;
    let ca = match certificates.pop() {
        Some(ca) if !certificates.is_empty() => ca,
        _ => {
            return Err(unusable(
                "the file must contain both a client certificate and a CA certificate".into(),
            ));
        }
    };
    let mut roots = RootCertStore::empty();
    roots.add(ca).map_err(|error| unusable(chain(&error)))?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|error| unusable(chain(&error)))?
        .with_root_certificates(roots)
        .with_client_auth_cert(certificates, key)
        .map_err(|error| unusable(chain(&error)))?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}
