//! Reads a host's own Node with its kubelet's certificate, for a node agent, which has no Kubernetes client.

use std::error::Error;

use http::header::HOST;
use http::{Request, StatusCode, Uri};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Bytes;
use khactl_tls::http::{Connection, Tls};
use rustls_pki_types::ServerName;
use serde_json::Value;

use crate::tls::{Alpn, TlsMaterial};

const BODY_BYTES_MAX: usize = 4 << 20;

/// The Node as etcd's quorum has it. `server` is the API's URL. The caller sets the time limit.
pub async fn read(
    server: &str,
    name: &str,
    material: &TlsMaterial,
) -> Result<Value, Box<dyn Error + Send + Sync>> {
    let url: Uri = server.parse()?;
    let authority = url.authority().ok_or("the API's URL has no host")?;
    let host = authority.host().trim_matches(['[', ']']);
    let tls = Tls {
        config: material.client_config("the kubelet's Node", Alpn::HTTP_1)?,
        name: ServerName::try_from(host.to_owned())?,
    };
    let address = (host, authority.port_u16().unwrap_or(443));
    let (mut sender, _driver) = Connection::open(address, Some(tls)).await?.spawn();
    let request = Request::get(format!("/api/v1/nodes/{name}"))
        .header(HOST, authority.as_str())
        .body(Empty::<Bytes>::new())?;
    sender.ready().await?;
    let response = sender.send_request(request).await?;
    if response.status() != StatusCode::OK {
        return Err(format!("HTTP status {}", response.status()).into());
    }
    let body = Limited::new(response.into_body(), BODY_BYTES_MAX);
    Ok(serde_json::from_slice(&body.collect().await?.to_bytes())?)
}
