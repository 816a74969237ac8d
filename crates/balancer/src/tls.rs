//! TLS for health checks alone: the connections of clients pass through untouched.

use std::io;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use crate::config::Identity;
use crate::error::BalancerError;

/// Builds a client that trusts the given CAs, or accepts any certificate if there are none. That is safe for the health checks of a
/// pass-through balancer: an impostor would only receive connections whose TLS handshake it cannot complete.
pub(crate) fn client_config(
    ca_pem: &[u8],
    identity: Option<&Identity>,
) -> Result<Arc<ClientConfig>, BalancerError> {
    let unusable = |cause: rustls::Error| BalancerError::Certificates {
        cause: io::Error::other(cause),
    };
    let config = if ca_pem.is_empty() {
        khactl_tls::unverified().map_err(unusable)?
    } else {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(unusable)?
            .with_root_certificates(roots(ca_pem)?);
        match identity {
            None => builder.with_no_client_auth(),
            Some(Identity(pem)) => {
                let malformed = |cause| BalancerError::Certificates {
                    cause: io::Error::other(format!("the client certificate: {cause}")),
                };
                let certificate = CertificateDer::from_pem_slice(pem).map_err(malformed)?;
                let key = PrivateKeyDer::from_pem_slice(pem).map_err(malformed)?;
                builder
                    .with_client_auth_cert(vec![certificate], key)
                    .map_err(unusable)?
            }
        }
    };
    Ok(Arc::new(config))
}

fn roots(ca_pem: &[u8]) -> Result<RootCertStore, BalancerError> {
    let unusable = |cause: io::Error| BalancerError::Certificates { cause };
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(ca_pem) {
        let certificate = certificate
            .map_err(|cause| unusable(io::Error::new(io::ErrorKind::InvalidData, cause)))?;
        roots
            .add(certificate)
            .map_err(|cause| unusable(io::Error::new(io::ErrorKind::InvalidData, cause)))?;
    }
    if roots.is_empty() {
        return Err(unusable(io::Error::new(
            io::ErrorKind::InvalidData,
            "it contains no certificate",
        )));
    }
    Ok(roots)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ca_file_without_a_certificate_is_refused() {
        assert!(matches!(
            client_config(b"not a certificate", None),
            Err(BalancerError::Certificates { .. })
        ));
    }

    #[test]
    fn an_empty_ca_disables_verification() {
        assert!(client_config(b"", None).is_ok());
    }
}
