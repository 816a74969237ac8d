//! Tests that `khactl bundle create` takes its proxy, proxy exceptions and trusted CAs from the environment. The server returns 404 for
//! everything, so each command fails quickly. Resuming downloads is tested in khactl-bundle.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

/// Nothing listens at the discard port.
const NO_PROXY_THERE: &str = "http://127.0.0.1:9";

/// An HTTPS server that always returns 404. It also acts as a proxy to itself for a client that starts with CONNECT.
struct Site {
    address: SocketAddr,
    ca_pem: String,
    connects: Arc<Mutex<Vec<String>>>,
}

impl Site {
    fn start() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let ca_pem = params.self_signed(&key).unwrap().pem();
        let config = server(&Issuer::new(params, key));

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let site = Self {
            address: listener.local_addr().unwrap(),
            ca_pem,
            connects: Arc::default(),
        };
        let connects = Arc::clone(&site.connects);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (config, connects) = (Arc::clone(&config), Arc::clone(&connects));
                thread::spawn(move || answer(stream, config, &connects));
            }
        });
        site
    }

    fn ca_file(&self, directory: &Path) -> String {
        let file = directory.join("authority.pem");
        std::fs::write(&file, &self.ca_pem).unwrap();
        file.display().to_string()
    }

    fn take_connects(&self) -> Vec<String> {
        std::mem::take(&mut *self.connects.lock().unwrap())
    }
}

fn server(issuer: &Issuer<'_, KeyPair>) -> Arc<ServerConfig> {
    let key = KeyPair::generate().unwrap();
    let names = ["mirror.test".to_owned(), "127.0.0.1".to_owned()];
    let certificate = CertificateParams::new(names).unwrap();
    let certificate = certificate.signed_by(&key, issuer).unwrap();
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

fn answer(
    mut stream: TcpStream,
    config: Arc<ServerConfig>,
    connects: &Mutex<Vec<String>>,
) -> io::Result<()> {
    let mut first = [0];
    stream.peek(&mut first)?;
    if first == *b"C" {
        // Byte by byte: what follows the head is TLS.
        let head = BufReader::with_capacity(1, stream.try_clone()?);
        for (at, line) in head.lines().enumerate() {
            let line = line?;
            if line.is_empty() {
                break;
            }
            if at == 0 {
                connects.lock().unwrap().push(line);
            }
        }
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
    }
    let connection = ServerConnection::new(config).map_err(io::Error::other)?;
    let mut client = StreamOwned::new(connection, stream);
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        client.read_exact(&mut byte)?;
        head.extend(byte);
    }
    client.write_all(b"HTTP/1.1 404 None\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")?;
    client.conn.send_close_notify();
    client.flush()
}

/// Runs the command and returns its error code.
fn create(directory: &Path, from: &str, environment: &[(&str, &str)]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_khactl"));
    for name in ["ALL_PROXY", "HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY"] {
        command.env_remove(name).env_remove(name.to_lowercase());
    }
    let output = command
        .args(["-o", "json", "bundle", "create", "--kubernetes", "v1.30.1"])
        .args([
            "--etcd",
            "v3.5.16",
            "--from",
            from,
            "--out",
            "bundle.tar.gz",
        ])
        .env_remove("SSL_CERT_DIR")
        .envs(environment.iter().copied())
        .current_dir(directory)
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{text}");
    let error: serde_json::Value = serde_json::from_str(&text).expect("JSON");
    error["code"].as_str().expect("a code").to_owned()
}

#[test]
fn proxy_and_cas_come_from_the_environment() {
    let directory = tempfile::tempdir().unwrap();
    let error_code =
        |from: &str, environment: &[(&str, &str)]| create(directory.path(), from, environment);
    let (site, untrusted) = (Site::start(), Site::start());
    let proxy = format!("http://{}", site.address);
    let trusted = site.ca_file(directory.path());

    let through = [
        ("HTTPS_PROXY", proxy.as_str()),
        ("SSL_CERT_FILE", trusted.as_str()),
    ];
    assert_eq!(error_code("https://mirror.test", &through), "KHA1203");
    assert_eq!(
        site.take_connects(),
        ["CONNECT mirror.test:443 HTTP/1.1"],
        "the proxy was asked, once"
    );

    let direct = format!("https://{}", site.address);
    let bypass = [
        ("HTTPS_PROXY", NO_PROXY_THERE),
        ("NO_PROXY", "localhost,127.0.0.1"),
        ("SSL_CERT_FILE", trusted.as_str()),
    ];
    assert_eq!(error_code(&direct, &bypass), "KHA1203");
    assert!(site.take_connects().is_empty(), "no proxy was asked");
    // An unsupported proxy does not matter for a host that bypasses it.
    let bypass_socks = [
        ("ALL_PROXY", "socks5://127.0.0.1:1080"),
        ("NO_PROXY", "127.0.0.1"),
        ("SSL_CERT_FILE", trusted.as_str()),
    ];
    assert_eq!(error_code(&direct, &bypass_socks), "KHA1203");

    let direct = format!("https://{}", untrusted.address);
    let unknown = [("SSL_CERT_FILE", trusted.as_str())];
    assert_eq!(error_code(&direct, &unknown), "KHA1214");

    let socks = [("HTTPS_PROXY", "socks5://127.0.0.1:1080")];
    assert_eq!(error_code("https://mirror.test", &socks), "KHA1201");
}
