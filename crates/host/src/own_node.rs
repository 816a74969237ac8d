//! Reads a host's own Node with its kubelet's certificate, for a node agent.

use std::error::Error;

use http::{Request, StatusCode};
use khactl_tls::api::Client;
use khactl_tls::http::Tls;
use serde_json::Value;

use crate::tls::{Alpn, TlsMaterial};

const BODY_BYTES_MAX: usize = 4 << 20;

/// The Node as etcd's quorum has it. `server` is the API's URL. The caller sets the time limit.
pub async fn read(
    server: &str,
    name: &str,
    material: &TlsMaterial,
) -> Result<Value, Box<dyn Error + Send + Sync>> {
    let config = material.client_config("the kubelet's Node", Alpn::HTTP_1)?;
    let (server, tls) = Tls::for_url(config, server)?;
    let client = Client::new(server, Some(tls));
    let request = Request::get(format!("/api/v1/nodes/{name}")).body(Vec::new())?;
    let answer = client.send(request).await?;
    if answer.status() != StatusCode::OK {
        return Err(format!("HTTP status {}", answer.status()).into());
    }
    Ok(serde_json::from_slice(
        &answer.bytes(BODY_BYTES_MAX).await?,
    )?)
}
