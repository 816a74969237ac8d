//! What the checks of `khactl check` are made of, and the calls that only they make.

pub mod kubelet;
mod outcome;
pub mod pods;
mod session;

use std::time::Duration;

use http::{Method, Request, StatusCode, header};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::io::AsyncRead;

use crate::api::{Api, ApiError, WRITE_TIMEOUT, escape, root_cause};
use crate::decode::parse;

pub use kubelet::shell;
pub use outcome::{Fault, Outcome};
pub use pods::Pod;
pub use session::{Cluster, Session, items, lifetime_s, name_of, retry};

const STREAM_TIMEOUT: Duration = Duration::from_secs(10);
/// Any 16 bytes will do: the key guards against caching proxies, which TLS excludes.
const WEBSOCKET_KEY: &str = "AAAAAAAAAAAAAAAAAAAAAA==";

/// Returns the object as it was stored.
pub async fn create(api: &Api, collection: &str, object: &Value) -> Result<Value, ApiError> {
    let (headers, body) = (["application/json"; 2], object.to_string().into_bytes());
    let sent = api.send_within(WRITE_TIMEOUT, Method::POST, collection, headers, body);
    parse(&sent.await?)
}

/// Succeeds also if the object is gone, or is a namespace that is already terminating.
pub async fn delete(api: &Api, path: &str) -> Result<(), ApiError> {
    let options = json!({"apiVersion": "v1", "kind": "DeleteOptions"});
    match api.write(Method::DELETE, path, &options).await {
        Err(error) if matches!(error.code(), Some(404 | 409)) => Ok(()),
        outcome => outcome,
    }
}

/// Reads a collection, keeping only the fields of `T`.
pub async fn list<T: DeserializeOwned>(api: &Api, collection: &str) -> Result<Vec<T>, ApiError> {
    api.list(collection).await
}

/// Creates an empty object, watches it, deletes it, and waits for the event.
pub async fn write_and_watch(api: &Api, collection: &str) -> Result<(), ApiError> {
    let object = json!({"metadata": {"generateName": "watched-"}});
    let created = create(api, collection, &object).await?;
    let [name, version] = ["name", "resourceVersion"]
        .map(|field| created["metadata"][field].as_str().unwrap_or_default());
    let query = format!("watch=1&resourceVersion={version}&fieldSelector=metadata.name%3D{name}");
    let mut events = bounded("the watch", api.watch(&format!("{collection}?{query}"))).await?;
    delete(api, &format!("{collection}/{name}")).await?;
    let event = bounded("the watch", events.line())
        .await?
        .unwrap_or_default();
    let event = String::from_utf8_lossy(&event);
    match parse::<Value>(&event)?["type"].as_str() {
        Some("MODIFIED" | "DELETED") => Ok(()),
        _ => Err(ApiError::Invalid(format!(
            "the watch ended with {}",
            event.trim()
        ))),
    }
}

/// Reads a container's log, or a Pod's answer through the proxy. The API server refuses a request
/// that accepts only plain text.
pub async fn log(api: &Api, path: &str) -> Result<String, ApiError> {
    let headers = ["*/*", "application/json"];
    api.send_within(STREAM_TIMEOUT, Method::GET, path, headers, Vec::new())
        .await
}

/// Starts a shell script in a container of the Pod at a path. Returns a WebSocket, which carries
/// stdout.
pub async fn exec(
    api: &Api,
    pod: &str,
    container: &str,
    script: &str,
) -> Result<impl AsyncRead + Unpin + use<>, ApiError> {
    let command = format!("command=sh&command=-c&command={}", escape(script));
    let path = format!("{pod}/exec?container={container}&stdout=true&{command}");
    let request = Request::get(path)
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, "websocket")
        .header(header::SEC_WEBSOCKET_VERSION, "13")
        .header(header::SEC_WEBSOCKET_KEY, WEBSOCKET_KEY)
        .header(header::SEC_WEBSOCKET_PROTOCOL, "v4.channel.k8s.io")
        .body(Vec::new())
        .map_err(|error| ApiError::Invalid(error.to_string()))?;
    let answer = bounded("exec", api.client.send(request)).await?;
    if answer.status() == StatusCode::SWITCHING_PROTOCOLS {
        return bounded("exec", answer.upgraded()).await;
    }
    let refusal = async { Ok::<_, ApiError>(ApiError::rejection(answer).await) };
    Err(bounded("exec", refusal).await?)
}

async fn bounded<T, E: std::error::Error>(
    what: &str,
    call: impl Future<Output = Result<T, E>>,
) -> Result<T, ApiError> {
    let seconds = STREAM_TIMEOUT.as_secs();
    tokio::time::timeout(STREAM_TIMEOUT, call)
        .await
        .map_err(|_| ApiError::Unreachable(format!("{what} timed out after {seconds} s")))?
        .map_err(|error| ApiError::Unreachable(root_cause(&error)))
}
