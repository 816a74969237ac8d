//! Reads a component's `/metrics` on loopback.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use khactl_tls::http::{Connection, Tls};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

const TIMEOUT: Duration = Duration::from_secs(5);
const BYTES_MAX: usize = 16 << 20;

/// The port of etcd's plaintext metrics.
pub const ETCD_PORT: u16 = 2381;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// With `identity_pem`, a certificate and its key, it uses TLS. The server is not verified: its certificate may be self-signed,
/// and a client certificate gives it nothing that it could reuse.
pub async fn scrape(port: u16, identity_pem: Option<&str>) -> Result<Bytes, Error> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let tls = identity_pem.map(|pem| tls(pem, address)).transpose()?;
    let request = http::Request::get("/metrics")
        .header(http::header::HOST, address.to_string())
        .body(Empty::<Bytes>::new())?;
    let read = async {
        let (mut sender, _driver) = Connection::open(address, tls).await?.spawn();
        let response = sender.send_request(request).await?;
        if !response.status().is_success() {
            return Err(format!("{address} answered {}", response.status()).into());
        }
        Ok(Limited::new(response.into_body(), BYTES_MAX)
            .collect()
            .await?
            .to_bytes())
    };
    tokio::time::timeout(TIMEOUT, read).await?
}

fn tls(pem: &str, address: SocketAddr) -> Result<Tls, Error> {
    let mut config = khactl_tls::unverified()?;
    let chain = vec![CertificateDer::from_pem_slice(pem.as_bytes())?];
    let key = CertifiedKey::from_der(
        chain,
        PrivateKeyDer::from_pem_slice(pem.as_bytes())?,
        config.crypto_provider(),
    )?;
    config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(key));
    Ok(Tls::for_address(Arc::new(config), address))
}
