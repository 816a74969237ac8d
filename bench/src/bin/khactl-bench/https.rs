//! A GET on a new connection that reads only the status. Running curl for every poll would cost more than the work being measured.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

/// A local connect takes under a millisecond. One to an unassigned address must not delay the next poll.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(100);

/// A starting API server stalls requests; the next poll retries.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// `HTTP/1.1 200`
const STATUS_BYTES: usize = 12;

/// A TLS configuration that trusts the CAs in a PEM file; `None` until the file exists.
pub(crate) fn trust(ca_file: &Path) -> Option<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_file_iter(ca_file).ok()? {
        roots.add(certificate.ok()?).ok()?;
    }
    let config = ClientConfig::builder()
        .with_root_certificates(roots)
        .with_no_client_auth();
    Some(Arc::new(config))
}

/// Whether `GET path` is answered with 200 in plain text.
pub(crate) fn http_ok(address: SocketAddr, path: &str) -> bool {
    connect(address).is_some_and(|stream| get(stream, address, path).is_some())
}

/// Whether `GET path` is answered with 200 over TLS, by a server whose certificate is for this
/// address.
pub(crate) fn https_ok(address: SocketAddr, path: &str, trust: &Arc<ClientConfig>) -> bool {
    let Some(stream) = connect(address) else {
        return false;
    };
    let name = ServerName::IpAddress(address.ip().into());
    ClientConnection::new(Arc::clone(trust), name)
        .is_ok_and(|tls| get(StreamOwned::new(tls, stream), address, path).is_some())
}

fn connect(address: SocketAddr) -> Option<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).ok()?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT)).ok()?;
    stream.set_write_timeout(Some(RESPONSE_TIMEOUT)).ok()?;
    Some(stream)
}

fn get(mut stream: impl Read + Write, address: SocketAddr, path: &str) -> Option<()> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).ok()?;
    let mut status = [0; STATUS_BYTES];
    stream.read_exact(&mut status).ok()?;
    status.ends_with(b" 200").then_some(())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use super::*;

    fn answered(answer: &'static str) -> bool {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let server = thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut request = [0; 512];
            let length = stream.read(&mut request).unwrap();
            assert!(request[..length].starts_with(b"GET /readyz HTTP/1.1\r\n"));
            stream.write_all(answer.as_bytes()).unwrap();
        });
        let ok = http_ok(address, "/readyz");
        server.join().unwrap();
        ok
    }

    #[test]
    fn only_an_answer_of_200_counts_as_ready() {
        assert!(answered("HTTP/1.1 200 OK\r\n\r\nok"));
        assert!(!answered("HTTP/1.1 500 Internal Server Error\r\n\r\n"));
        assert!(!answered("HTTP/1.1"));
    }

    #[test]
    fn a_closed_port_is_not_ready() {
        let address = {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            listener.local_addr().unwrap()
        };
        assert!(!http_ok(address, "/readyz"));
    }
}
