//! Client TLS configuration from PEM files: trusted CAs and the client identity.
//!
//! Keys are not printed, not even in debug output.

use std::fmt;
use std::sync::Arc;

use rustls::ClientConfig;

use crate::error::HostError;

/// Protocols offered in the handshake, in the order of preference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Alpn(&'static [&'static [u8]]);

impl Alpn {
    /// HTTP/2 alone, which gRPC needs.
    pub const H2: Self = Self(&[b"h2"]);
    /// HTTP/1.1 alone, which probes use.
    pub const HTTP_1: Self = Self(&[b"http/1.1"]);

    fn protocols(self) -> Vec<Vec<u8>> {
        self.0.iter().map(|name| name.to_vec()).collect()
    }
}

/// PEM texts of a client.
#[derive(Clone, Default)]
pub struct TlsMaterial {
    /// The CAs that the server's certificate must chain to.
    pub ca_pem: Vec<u8>,
    /// The client's certificate chain and private key.
    pub identity: Option<(Vec<u8>, Vec<u8>)>,
}

impl fmt::Debug for TlsMaterial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsMaterial")
            .field("identity", &self.identity.is_some())
            .finish_non_exhaustive()
    }
}

impl TlsMaterial {
    /// Builds the client configuration. `purpose` appears in errors.
    pub fn client_config(
        &self,
        purpose: &'static str,
        alpn: Alpn,
    ) -> Result<Arc<ClientConfig>, HostError> {
        let identity = self.identity.as_ref();
        let identity = identity.map(|(chain, key)| (chain.as_slice(), key.as_slice()));
        let mut config = khactl_tls::verified(&self.ca_pem, identity)
            .map_err(|reason| HostError::Tls { purpose, reason })?;
        config.alpn_protocols = alpn.protocols();
        Ok(Arc::new(config))
    }
}

/// A configuration that accepts any server certificate. kube-controller-manager and kube-scheduler
/// self-sign one at every start, and the CA of external API servers is unknown. Used by
/// [`crate::probe::Probe::https_unverified`], whose callers do not trust the response.
pub(crate) fn unverified() -> Result<Arc<ClientConfig>, HostError> {
    let mut config = khactl_tls::unverified().map_err(|error| HostError::Tls {
        purpose: "a loopback probe",
        reason: error.to_string(),
    })?;
    config.alpn_protocols = Alpn::HTTP_1.protocols();
    Ok(Arc::new(config))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn material_without_a_ca_is_refused() {
        let error = TlsMaterial::default()
            .client_config("etcd", Alpn::H2)
            .unwrap_err();
        assert!(error.to_string().contains("no CA certificate"), "{error}");
        let broken = TlsMaterial {
            ca_pem: b"-----BEGIN CERTIFICATE-----\n!\n".to_vec(),
            identity: None,
        };
        assert!(broken.client_config("etcd", Alpn::H2).is_err());
    }

    #[test]
    fn debug_output_holds_no_key() {
        let material = TlsMaterial {
            ca_pem: b"ca".to_vec(),
            identity: Some((b"cert".to_vec(), b"secret".to_vec())),
        };
        let secret = format!("{:?}", b"secret".to_vec());
        assert!(!format!("{material:?}").contains(&secret));
    }
}
