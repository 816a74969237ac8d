//! A TLS front end for a test site, with a private CA.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

pub(crate) struct Ca {
    pub(crate) certificate: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

impl Ca {
    pub(crate) fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params
            .distinguished_name
            .push(DnType::CommonName, "a mirror's authority");
        let certificate = params.self_signed(&key).unwrap().der().clone();
        Self {
            certificate,
            issuer: Issuer::new(params, key),
        }
    }

    /// A server config for `name`, whose certificate expires on January 1 of the year `expiry_year`.
    pub(crate) fn server(&self, name: &str, expiry_year: i32) -> Arc<ServerConfig> {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.not_after = date_time_ymd(expiry_year, 1, 1);
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate.der().clone()], key)
            .unwrap();
        Arc::new(config)
    }
}

/// How the server closes a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Close {
    /// With a TLS close_notify alert.
    Graceful,
    /// Without one, as after a network failure or a truncation attack.
    Cut,
}

/// Serves `site` over TLS until the test process exits. Returns the address.
pub(crate) fn serve_tls(site: SocketAddr, config: Arc<ServerConfig>, close: Close) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let config = Arc::clone(&config);
            thread::spawn(move || pass(stream, config, site, close));
        }
    });
    address
}

/// Relays one request without a body, and its response. Fails if the client rejects the handshake.
fn pass(
    stream: TcpStream,
    config: Arc<ServerConfig>,
    site: SocketAddr,
    close: Close,
) -> io::Result<()> {
    let connection = ServerConnection::new(config).map_err(io::Error::other)?;
    let mut client = StreamOwned::new(connection, stream);
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        client.read_exact(&mut byte)?;
        head.extend(byte);
    }
    let mut site = TcpStream::connect(site)?;
    site.write_all(&head)?;
    io::copy(&mut site, &mut client)?;
    if close == Close::Graceful {
        client.conn.send_close_notify();
    }
    client.flush()?;
    // Drain the socket. Closing with unread data would send a reset, which could overtake the response.
    client.sock.shutdown(Shutdown::Write)?;
    io::copy(&mut client.sock, &mut io::sink())?;
    Ok(())
}
