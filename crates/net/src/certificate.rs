//! The host's own certificate, replaceable while connections are served.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{RootCertStore, ServerConfig, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use zeroize::Zeroizing;

use super::error::NetError;
use super::tls::{ALPN, clock, provider};

/// PEM texts of a TLS identity.
pub struct TlsFiles {
    /// The agents' CA (khactl-ca); during its rotation, both.
    pub ca_pem: String,
    /// The host's certificate, optionally followed by its chain.
    pub cert_pem: String,
    /// The certificate's private key.
    pub key_pem: Zeroizing<String>,
}

impl TlsFiles {
    fn ca(&self) -> Result<Vec<CertificateDer<'static>>, NetError> {
        certificates(&self.ca_pem, "CA certificate")
    }

    fn trusted(&self) -> Result<Arc<RootCertStore>, NetError> {
        let mut trusted = RootCertStore::empty();
        for certificate in self.ca()? {
            trusted
                .add(certificate)
                .map_err(|e| NetError::identity("CA certificate")(e.into()))?;
        }
        Ok(Arc::new(trusted))
    }

    /// The chain includes the CA, for joining hosts that know only the CA's pin.
    fn certified_key(&self) -> Result<Arc<CertifiedKey>, NetError> {
        let mut chain = certificates(&self.cert_pem, "certificate")?;
        for ca in self.ca()? {
            if !chain.contains(&ca) {
                chain.push(ca);
            }
        }
        let key = PrivateKeyDer::from_pem_slice(self.key_pem.as_bytes())
            .map_err(|e| NetError::identity("key")(e.into()))?;
        let key = CertifiedKey::from_der(chain, key, &provider())
            .map_err(|e| NetError::identity("certificate's key")(e.into()))?;
        Ok(Arc::new(key))
    }
}

fn certificates(pem: &str, what: &'static str) -> Result<Vec<CertificateDer<'static>>, NetError> {
    let found: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|e| NetError::identity(what)(e.into()))?;
    if found.is_empty() {
        return Err(NetError::identity(what)(
            "it contains no certificate".into(),
        ));
    }
    Ok(found)
}

/// The replaceable certificate that this host presents to clients and servers. Open connections keep the one from their handshake.
#[derive(Debug)]
pub struct LiveCertificate {
    current: ArcSwap<CertifiedKey>,
    ca: ArcSwap<RootCertStore>,
    /// Counts the replacements that removed a trusted CA.
    revocations: AtomicU64,
}

impl LiveCertificate {
    /// Loads a TLS identity.
    ///
    /// # Errors
    /// A PEM text is invalid, or the key does not match the certificate.
    pub fn new(files: &TlsFiles) -> Result<Arc<Self>, NetError> {
        Ok(Arc::new(Self {
            current: ArcSwap::new(files.certified_key()?),
            ca: ArcSwap::new(files.trusted()?),
            revocations: AtomicU64::new(0),
        }))
    }

    /// Uses this certificate and these CAs for new handshakes. Removing a CA closes all accepted connections.
    ///
    /// # Errors
    /// As for [`Self::new`]; then the old one stays.
    pub fn replace(&self, files: &TlsFiles) -> Result<(), NetError> {
        let trusted = files.trusted()?;
        self.current.store(files.certified_key()?);
        let before = self.ca.swap(Arc::clone(&trusted));
        if before.roots.iter().any(|ca| !trusted.roots.contains(ca)) {
            self.revocations.fetch_add(1, Ordering::SeqCst);
        }
        Ok(())
    }

    /// Returns a predicate that becomes true once a trusted CA is removed after this call.
    pub(super) fn revoked_since(self: &Arc<Self>) -> impl Fn() -> bool + Send + Sync + use<> {
        let (live, before) = (Arc::clone(self), self.revocations.load(Ordering::SeqCst));
        move || live.revocations.load(Ordering::SeqCst) != before
    }

    pub(super) fn ca(&self) -> Arc<RootCertStore> {
        self.ca.load_full()
    }

    /// A server configuration that presents this certificate and verifies optional client certificates.
    pub(super) fn server(self: &Arc<Self>, http1: bool) -> Result<Arc<ServerConfig>, NetError> {
        let verifier = WebPkiClientVerifier::builder_with_provider(self.ca(), provider())
            .allow_unauthenticated()
            .build()
            .map_err(|e| NetError::identity("CA certificate")(e.into()))?;
        let mut config = ServerConfig::builder_with_details(provider(), clock())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|e| NetError::identity("protocol version")(e.into()))?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::<Self>::clone(self));
        config.alpn_protocols = vec![ALPN.to_vec()];
        config
            .alpn_protocols
            .extend(http1.then(|| b"http/1.1".to_vec()));
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }
}

impl ResolvesServerCert for LiveCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current.load_full())
    }
}

impl ResolvesClientCert for LiveCertificate {
    fn resolve(
        &self,
        _root_hints: &[&[u8]],
        _schemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        Some(self.current.load_full())
    }

    fn has_certs(&self) -> bool {
        true
    }
}
