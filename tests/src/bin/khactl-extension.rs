//! An admission webhook and an external metrics API, for tests to run in a Pod.
//!
//! Usage: `khactl-extension CERTIFICATE KEY`. It serves HTTPS on port 8443. The webhook admits everything, with a warning that
//! names the caller's address. The metric `queue_length` is always 30.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use anyhow::{Context, Result};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};

const METRICS: &str = "external.metrics.k8s.io/v1beta1";

fn main() -> Result<()> {
    let argument = |number| {
        std::env::args()
            .nth(number)
            .context("usage: CERTIFICATE KEY")
    };
    let chain = vec![CertificateDer::from_pem_file(argument(1)?)?];
    let key = PrivateKeyDer::from_pem_file(argument(2)?)?;
    let config = ServerConfig::builder().with_no_client_auth();
    let config = Arc::new(config.with_single_cert(chain, key)?);
    let listener = TcpListener::bind("0.0.0.0:8443")?;
    thread::scope(|scope| {
        for stream in listener.incoming().flatten() {
            let config = Arc::clone(&config);
            // Every connection ends with an error, when its client closes it.
            scope.spawn(move || serve(config, stream).ok());
        }
    });
    Ok(())
}

/// Keeps the connection open, as real extensions do.
fn serve(config: Arc<ServerConfig>, stream: TcpStream) -> Result<()> {
    let caller = stream.peer_addr()?.ip();
    stream.set_nodelay(true)?;
    let mut reader = BufReader::new(StreamOwned::new(ServerConnection::new(config)?, stream));
    loop {
        serve_one(&mut reader, caller)?;
    }
}

fn serve_one(
    mut reader: &mut BufReader<StreamOwned<ServerConnection, TcpStream>>,
    caller: IpAddr,
) -> Result<()> {
    let head: Vec<String> = (&mut reader)
        .lines()
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty())
        .collect();
    let target = head.first().and_then(|line| line.split([' ', '?']).nth(1));
    let length = head
        .iter()
        .find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
    let mut body = Vec::new();
    (&mut reader)
        .take(length.unwrap_or(0))
        .read_to_end(&mut body)?;

    let (status, answer) = match answer(target.context("no request")?, &body, caller) {
        Some(answer) => ("200 OK", answer.to_string()),
        None => ("404 Not Found", "{}".to_owned()),
    };
    let stream = reader.get_mut();
    write!(
        stream,
        "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{answer}",
        answer.len()
    )?;
    Ok(stream.flush()?)
}

fn answer(path: &str, body: &[u8], caller: IpAddr) -> Option<Value> {
    if path == "/admit" {
        let review: Value = serde_json::from_slice(body).ok()?;
        return Some(json!({
            "apiVersion": "admission.k8s.io/v1",
            "kind": "AdmissionReview",
            "response": {"uid": review["request"]["uid"], "allowed": true, "warnings": [format!("called from {caller}")]},
        }));
    }
    match path.strip_prefix("/apis/")?.strip_prefix(METRICS)? {
        "" => Some(json!({
            "apiVersion": "v1",
            "kind": "APIResourceList",
            "groupVersion": METRICS,
            "resources": [{"name": "queue_length", "namespaced": true, "kind": "ExternalMetricValueList", "verbs": ["get"]}],
        })),
        "/namespaces/default/queue_length" => Some(json!({
            "apiVersion": METRICS,
            "kind": "ExternalMetricValueList",
            "items": [{"metricName": "queue_length", "timestamp": "2026-01-01T00:00:00Z", "value": "30"}],
        })),
        _ => None,
    }
}
