//! A client that speaks JSON to the API. Every call has a deadline.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::AsyncBufRead;
use http::Method;
use http::header::{ACCEPT, CONTENT_TYPE, USER_AGENT, WARNING};
use kube::config::{KubeConfigOptions, Kubeconfig};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::decode::{self, parse};
use crate::node::node_path;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than the API server waits for a webhook, so that its error arrives and names the webhook.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(35);
const PAGE_ITEMS: usize = 100;
const NAME_BYTES_MAX: usize = 253;
pub(crate) const JSON: &str = "application/json";
const METADATA: &str =
    "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json";

/// Why a call failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApiError {
    /// The API server answered with an error.
    #[error("{message}")]
    Rejected {
        /// The HTTP status.
        code: u16,
        /// The server's explanation.
        message: String,
        causes: Vec<Cause>,
    },
    /// There was no usable answer.
    #[error("the API does not answer: {0}")]
    Unreachable(String),
    /// The answer does not have the expected form. The text names what, and quotes no value.
    #[error("khactl cannot read {0}")]
    Unreadable(String),
    /// The kubeconfig or the request cannot be used.
    #[error("{0}")]
    Invalid(String),
}

/// What the API server objects to in one field. Each part may quote the request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cause {
    pub(crate) reason: String,
    pub(crate) field: String,
    pub(crate) message: String,
}

impl ApiError {
    pub(crate) fn causes(&self) -> &[Cause] {
        match self {
            Self::Rejected { causes, .. } => causes,
            _ => &[],
        }
    }

    /// The HTTP status, if the server answered.
    pub fn code(&self) -> Option<u16> {
        match self {
            Self::Rejected { code, .. } => Some(*code),
            _ => None,
        }
    }

    /// The cause for callers of any role. It omits the server's message, which a webhook or a policy may have written.
    pub fn summary(&self) -> String {
        match self {
            Self::Rejected { code, .. } => {
                format!("the Kubernetes API answers with HTTP status {code}")
            }
            other => other.to_string(),
        }
    }

    pub(crate) fn of_client(error: kube::Error) -> Self {
        let kube::Error::Api(status) = error else {
            return Self::Unreachable(root_cause(&error));
        };
        let causes = status.details.into_iter().flat_map(|it| it.causes);
        Self::Rejected {
            code: status.code,
            message: status.message,
            causes: causes
                .map(|cause| Cause {
                    reason: cause.reason,
                    field: cause.field,
                    message: cause.message,
                })
                .collect(),
        }
    }
}

/// A connection to a cluster. Clones share it.
#[derive(Clone)]
pub struct Api {
    pub(crate) client: kube::Client,
    /// See [`Self::take_unreadable`].
    unreadable: Arc<Mutex<BTreeMap<String, Vec<String>>>>,
}

impl fmt::Debug for Api {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Api")
    }
}

impl Api {
    pub(crate) fn new(client: kube::Client) -> Self {
        Self {
            client,
            unreadable: Arc::default(),
        }
    }

    /// A client for the current context of a kubeconfig. It ignores proxies, also those of the environment.
    pub async fn from_kubeconfig(yaml: &str) -> Result<Self, ApiError> {
        Self::with_connect_timeout(yaml, None).await
    }

    /// Like `from_kubeconfig`. The timeout includes the TLS handshake; `None` is the default.
    pub async fn with_connect_timeout(
        yaml: &str,
        timeout: Option<Duration>,
    ) -> Result<Self, ApiError> {
        // The parser's error would quote the text, which holds a key.
        let mut file = Kubeconfig::from_yaml(yaml)
            .map_err(|_| ApiError::Invalid("the kubeconfig cannot be parsed".to_owned()))?;
        // A placeholder, dropped below, keeps the loader from parsing HTTPS_PROXY.
        for cluster in file.clusters.iter_mut().filter_map(|c| c.cluster.as_mut()) {
            cluster.proxy_url = Some("http://unused.invalid".to_owned());
        }
        let invalid = |error: &dyn std::error::Error| ApiError::Invalid(root_cause(error));
        let mut config = kube::Config::from_custom_kubeconfig(file, &KubeConfigOptions::default())
            .await
            .map_err(|error| invalid(&error))?;
        config.proxy_url = None;
        config.default_retry = false;
        config.connect_timeout = Some(timeout.unwrap_or(CONNECT_TIMEOUT));
        let client = kube::Client::try_from(config).map_err(|error| invalid(&error))?;
        Ok(Self::new(client))
    }

    /// Reads a path such as `/api/v1/namespaces`.
    pub async fn get(&self, path: &str) -> Result<Value, ApiError> {
        self.read(path, JSON).await
    }

    /// Reads a path that is not JSON, such as `/metrics`.
    pub async fn text(&self, path: &str) -> Result<String, ApiError> {
        self.send(Method::GET, path, ["text/plain", JSON], Vec::new())
            .await
    }

    /// The object at a path; `None` if there is none.
    pub(crate) async fn find<T: DeserializeOwned>(
        &self,
        path: &str,
    ) -> Result<Option<T>, ApiError> {
        optional(self.read(path, JSON).await)
    }

    /// Like `find`, but fetches only the metadata.
    pub(crate) async fn metadata<T: DeserializeOwned>(
        &self,
        path: &str,
    ) -> Result<Option<T>, ApiError> {
        optional(self.read(path, METADATA).await)
    }

    /// Like `find`, for a name from a field that the API does not validate. No object has an invalid name.
    pub(crate) async fn find_named<T: DeserializeOwned>(
        &self,
        collection: &str,
        name: &str,
    ) -> Result<Option<T>, ApiError> {
        if !is_name(name) {
            return Ok(None);
        }
        self.find(&format!("{collection}/{name}")).await
    }

    /// Reads a collection page by page, keeping only the fields of `T`. An object with an unreadable field is listed without it.
    pub(crate) async fn list<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<T>, ApiError> {
        let (mut items, mut unreadable, mut next) = (Vec::new(), Vec::new(), String::new());
        loop {
            let page = decode::page(&self.page(path, &next).await?, &mut unreadable)?;
            items.extend(page.items.into_iter().flatten());
            next = page.metadata.r#continue;
            if next.is_empty() {
                self.note_unreadable(path, unreadable);
                return Ok(items);
            }
        }
    }

    /// The text of one page of a collection. `next` is the previous page's `continue` token.
    pub(crate) async fn page(&self, path: &str, next: &str) -> Result<String, ApiError> {
        let path = with_query(
            path,
            &format!("limit={PAGE_ITEMS}&continue={}", escape(next)),
        );
        self.send(Method::GET, &path, [JSON; 2], Vec::new()).await
    }

    pub(crate) fn note_unreadable(&self, path: &str, fields: Vec<String>) {
        self.unreadable().insert(path.to_owned(), fields);
    }

    /// For each collection that was read since the last call, a description of each object that had an unreadable field.
    pub fn take_unreadable(&self) -> BTreeMap<String, Vec<String>> {
        std::mem::take(&mut self.unreadable())
    }

    fn unreadable(&self) -> MutexGuard<'_, BTreeMap<String, Vec<String>>> {
        let locked = self.unreadable.lock();
        locked.unwrap_or_else(PoisonError::into_inner)
    }

    /// Succeeds once the API server is ready.
    pub async fn ready(&self) -> Result<(), ApiError> {
        let headers = [JSON; 2];
        self.send(Method::GET, "/readyz", headers, Vec::new())
            .await
            .map(drop)
    }

    /// Creates a Lease as a dry run. That passes admission and reads through etcd's quorum, and stores nothing.
    pub async fn try_write(&self) -> Result<(), ApiError> {
        let path = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases?dryRun=All";
        let lease = serde_json::json!({"metadata": {"generateName": "khactl-write-check-"}});
        self.write(Method::POST, path, &lease).await
    }

    /// The first few admission webhooks whose rules match [`Self::try_write`], each with its configuration. Selectors are ignored.
    pub async fn webhooks_of_writes(&self) -> Vec<String> {
        const NAMED_MAX: usize = 5;
        fn items(array: &Value) -> impl Iterator<Item = &Value> {
            array.as_array().into_iter().flatten()
        }
        let has = |list: &Value, wanted: &str| {
            items(list).any(|it| it == wanted || it == "*" || it == "*/*")
        };
        let matches = |rule: &Value| {
            has(&rule["operations"], "CREATE")
                && has(&rule["apiGroups"], "coordination.k8s.io")
                && has(&rule["resources"], "leases")
        };
        let mut names = Vec::new();
        for kind in [
            "mutatingwebhookconfigurations",
            "validatingwebhookconfigurations",
        ] {
            let listed = self
                .get(&format!("/apis/admissionregistration.k8s.io/v1/{kind}"))
                .await;
            for owner in items(&listed.unwrap_or_default()["items"]) {
                let called =
                    items(&owner["webhooks"]).filter(|hook| items(&hook["rules"]).any(matches));
                names.extend(called.map(|hook| {
                    format!("{} of {kind} {}", hook["name"], owner["metadata"]["name"])
                }));
            }
        }
        names.truncate(NAMED_MAX);
        names
    }

    /// POST, PUT or DELETE with a JSON body.
    pub(crate) async fn write(
        &self,
        method: Method,
        path: &str,
        body: &Value,
    ) -> Result<(), ApiError> {
        let body = body.to_string().into_bytes();
        self.send(method, path, [JSON; 2], body).await.map(drop)
    }

    /// Posts an object. Returns the warnings, which a rejection has too, and the outcome.
    pub(crate) async fn create_with_warnings(
        &self,
        path: &str,
        object: String,
    ) -> Result<(Vec<String>, Result<(), ApiError>), ApiError> {
        let request = request(Method::POST, path, [JSON; 2], object.into_bytes())?;
        within(WRITE_TIMEOUT, async {
            let answer = self.client.send(request.map(Into::into)).await;
            let (head, body) = answer.map_err(ApiError::of_client)?.into_parts();
            let body = body.collect_bytes().await.map_err(ApiError::of_client)?;
            let outcome = head.status.is_success().then_some(()).ok_or_else(|| {
                let status: Value = serde_json::from_slice(&body).unwrap_or_default();
                ApiError::Rejected {
                    code: head.status.as_u16(),
                    message: status["message"].as_str().unwrap_or_default().to_owned(),
                    causes: Vec::new(),
                }
            });
            let warnings = head.headers.get_all(WARNING).into_iter();
            let warnings = warnings.map(|it| String::from_utf8_lossy(it.as_bytes()).into_owned());
            Ok((warnings.collect(), outcome))
        })
        .await
    }

    /// A JSON merge patch.
    pub(crate) async fn merge(&self, path: &str, changes: &Value) -> Result<(), ApiError> {
        let headers = [METADATA, "application/merge-patch+json"];
        let body = changes.to_string().into_bytes();
        self.send(Method::PATCH, path, headers, body)
            .await
            .map(drop)
    }

    /// Like `merge`. The API stores dates that it cannot parse again, such as one in the year 10000, and then rejects every patch that
    /// leaves one in the object. This patch drops the parts in which a kubelet can put a date, and the API keeps their stored values.
    pub(crate) async fn merge_node(&self, name: &str, mut changes: Value) -> Result<(), ApiError> {
        changes["status"] = Value::Null;
        changes["metadata"]["managedFields"] = Value::Null;
        self.merge(&node_path(name), &changes).await
    }

    /// Like `merge`, but returns the whole object.
    pub(crate) async fn merged(&self, path: &str, changes: &Value) -> Result<Value, ApiError> {
        let headers = [JSON, "application/merge-patch+json"];
        let body = changes.to_string().into_bytes();
        parse(&self.send(Method::PATCH, path, headers, body).await?)
    }

    /// Server-side apply. khactl takes the fields over from other managers.
    pub(crate) async fn apply<T: DeserializeOwned>(
        &self,
        path: &str,
        object: &Value,
    ) -> Result<T, ApiError> {
        self.send_apply(path, object, "force=true", METADATA).await
    }

    /// Like `apply`, but fails with 409 and the fields to which other managers have given other values.
    pub(crate) async fn apply_unforced<T: DeserializeOwned>(
        &self,
        path: &str,
        object: &Value,
    ) -> Result<T, ApiError> {
        self.send_apply(path, object, "force=false", METADATA).await
    }

    /// The whole object that `apply` would store.
    pub(crate) async fn dry_run(&self, path: &str, object: &Value) -> Result<Value, ApiError> {
        self.send_apply(path, object, "force=true&dryRun=All", JSON)
            .await
    }

    async fn send_apply<T: DeserializeOwned>(
        &self,
        path: &str,
        object: &Value,
        options: &str,
        accept: &str,
    ) -> Result<T, ApiError> {
        let path = format!("{path}?fieldManager=khactl&fieldValidation=Strict&{options}");
        let headers = [accept, "application/apply-patch+yaml"];
        let body = yaml_safe_json(object).into_bytes();
        parse(&self.send(Method::PATCH, &path, headers, body).await?)
    }

    async fn read<T: DeserializeOwned>(&self, path: &str, accept: &str) -> Result<T, ApiError> {
        let text = self.send(Method::GET, path, [accept, JSON], Vec::new());
        parse(&text.await?)
            .map_err(|_| ApiError::Unreadable(format!("the API's answer for {path}")))
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        headers: [&str; 2],
        body: Vec<u8>,
    ) -> Result<String, ApiError> {
        let timeout = if method == Method::GET {
            READ_TIMEOUT
        } else {
            WRITE_TIMEOUT
        };
        self.send_within(timeout, method, path, headers, body).await
    }

    pub(crate) async fn send_within(
        &self,
        timeout: Duration,
        method: Method,
        path: &str,
        headers: [&str; 2],
        body: Vec<u8>,
    ) -> Result<String, ApiError> {
        let request = request(method, path, headers, body)?;
        within(timeout, async {
            let stream = self.client.request_stream(request).await;
            read_text(stream.map_err(ApiError::of_client)?).await
        })
        .await
    }
}

fn request(
    method: Method,
    path: &str,
    [accept, content_type]: [&str; 2],
    body: Vec<u8>,
) -> Result<http::Request<Vec<u8>>, ApiError> {
    http::Request::builder()
        .method(method)
        .uri(path)
        .header(ACCEPT, accept)
        .header(CONTENT_TYPE, content_type)
        .header(USER_AGENT, concat!("khactl/", env!("CARGO_PKG_VERSION")))
        .body(body)
        .map_err(|error| ApiError::Invalid(error.to_string()))
}

async fn within<T>(
    timeout: Duration,
    answer: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, ApiError> {
    let answer = tokio::time::timeout(timeout, answer).await;
    answer.unwrap_or_else(|_| {
        let seconds = timeout.as_secs();
        Err(ApiError::Unreachable(format!(
            "timed out after {seconds} s"
        )))
    })
}

/// Replaces invalid UTF-8, which the API server passes on in an object's `managedFields`.
async fn read_text(stream: impl AsyncBufRead) -> Result<String, ApiError> {
    let mut body = Vec::new();
    // `read_to_end` takes quadratic time, because it clears its whole spare capacity whenever it has waited for a chunk.
    futures::io::copy_buf(stream, &mut body)
        .await
        .map_err(|error| ApiError::Unreachable(root_cause(&error)))?;
    Ok(String::from_utf8(body)
        .unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()))
}

/// Adds parameters to a path that may have some already.
pub(crate) fn with_query(path: &str, query: &str) -> String {
    let separator = if path.contains('?') { '&' } else { '?' };
    format!("{path}{separator}{query}")
}

/// Whether the text is safe as a path segment. Every DNS name is.
pub(crate) fn is_name(text: &str) -> bool {
    text.starts_with(char::is_alphanumeric) && text.len() <= NAME_BYTES_MAX && escape(text) == text
}

/// The API server parses an apply patch as YAML, which rejects or folds some characters that JSON leaves unescaped.
fn yaml_safe_json(object: &Value) -> String {
    let special = |c: char| {
        matches!(
            c,
            '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}'
        )
    };
    let json = object.to_string();
    let mut safe = String::with_capacity(json.len());
    for character in json.chars() {
        if special(character) {
            let _ = write!(safe, "\\u{:04x}", u32::from(character));
        } else {
            safe.push(character);
        }
    }
    safe
}

fn optional<T>(outcome: Result<T, ApiError>) -> Result<Option<T>, ApiError> {
    match outcome {
        Err(error) if error.code() == Some(404) => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// Percent-encodes one path segment or query value.
pub(crate) fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~:".contains(&byte) {
            escaped.push(byte.into());
        } else {
            let _ = write!(escaped, "%{byte:02X}");
        }
    }
    escaped
}

/// Returns the innermost cause, because the outer layers only name libraries.
pub(crate) fn root_cause(error: &dyn std::error::Error) -> String {
    let innermost = std::iter::successors(Some(error), |error| error.source()).last();
    innermost.unwrap_or(error).to_string()
}

#[cfg(test)]
mod tests {
    use futures::{StreamExt as _, TryStreamExt as _, stream};

    use super::*;

    #[tokio::test]
    async fn a_large_answer_in_small_chunks_is_read_within_the_deadline() {
        const CHUNK: [u8; 1024] = [b'x'; 1024];
        const CHUNKS: usize = 64 * 1024;
        let chunks = stream::iter(0..CHUNKS).then(|_| async {
            tokio::task::yield_now().await;
            Ok(CHUNK)
        });
        let read = read_text(Box::pin(chunks).into_async_read());
        let text = tokio::time::timeout(READ_TIMEOUT, read).await.unwrap();
        assert_eq!(text.unwrap().len(), CHUNKS * CHUNK.len());
    }
}
