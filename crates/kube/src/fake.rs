//! An API server on loopback, with just enough behavior for tests.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use khactl_tls::api::Client;
use serde_json::{Value, json};

use crate::Api;

#[derive(Default)]
pub(crate) struct Server {
    pub(crate) objects: BTreeMap<String, Value>,
    /// `METHOD path`
    pub(crate) requests: Vec<String>,
    /// Answers with this status and message to requests that begin with the key.
    pub(crate) errors: BTreeMap<String, (u16, String)>,
    /// API versions such as `/apis/example.test/v1` that are not served.
    pub(crate) unserved: BTreeSet<String>,
    pub(crate) version: u64,
}

/// Every API version serves these kinds.
const KINDS: [(&str, bool); 12] = [
    ("APIService", false),
    ("CustomResourceDefinition", false),
    ("Job", true),
    ("ConfigMap", true),
    ("Deployment", true),
    ("Widget", true),
    ("Gadget", false),
    ("Namespace", false),
    ("Role", true),
    ("RoleBinding", true),
    ("ClusterRole", false),
    ("ClusterRoleBinding", false),
];

pub(crate) fn start() -> (Api, Arc<Mutex<Server>>) {
    let server = Arc::new(Mutex::new(Server::default()));
    let shared = Arc::clone(&server);
    let api = serve(move |head, body| {
        let mut server = shared.lock().unwrap();
        let dry_run = head
            .uri
            .query()
            .is_some_and(|query| query.contains("dryRun"));
        let before = dry_run.then(|| server.objects.clone());
        let answer = match server.answer(head.method.as_str(), head.uri.path(), body) {
            Ok(answer) => (200, answer),
            Err((code, message)) => {
                let details = json!({"causes": [{"field": "spec", "message": message}]});
                (
                    code,
                    json!({"code": code, "message": message, "details": details}),
                )
            }
        };
        if let Some(objects) = before {
            server.objects = objects;
        }
        answer
    });
    (api, server)
}

/// A client of a server that answers each request with a status and an object.
#[expect(
    clippy::disallowed_methods,
    reason = "the server ends with the test's runtime"
)]
pub(crate) fn serve(
    answer: impl Fn(&http::request::Parts, Value) -> (u16, Value) + Clone + Send + 'static,
) -> Api {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let client = Client::new(listener.local_addr().unwrap().to_string(), None);
    let listener = tokio::net::TcpListener::from_std(listener).unwrap();
    let service = hyper::service::service_fn(move |request: http::Request<Incoming>| {
        let answer = answer.clone();
        async move {
            let (head, body) = request.into_parts();
            let body = body.collect().await.unwrap().to_bytes();
            let (code, object) = answer(&head, serde_json::from_slice(&body).unwrap_or_default());
            let body = Full::<Bytes>::from(object.to_string());
            Ok::<_, Infallible>(http::Response::builder().status(code).body(body).unwrap())
        }
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let stream = TokioIo::new(stream);
            tokio::spawn(http1::Builder::new().serve_connection(stream, service.clone()));
        }
    });
    Api::new(client)
}

impl Server {
    /// Stores an object as any client might.
    pub(crate) fn put(&mut self, path: &str, mut object: Value) -> Value {
        self.version += 1;
        let old = self
            .objects
            .get(path)
            .map(|old| old["metadata"]["uid"].clone());
        object["metadata"]["uid"] = old.unwrap_or_else(|| format!("uid-{}", self.version).into());
        object["metadata"]["resourceVersion"] = self.version.to_string().into();
        self.objects.insert(path.to_owned(), object.clone());
        object
    }

    fn answer(&mut self, method: &str, path: &str, body: Value) -> Result<Value, (u16, String)> {
        let request = format!("{method} {path}");
        self.requests.push(request.clone());
        if let Some((_, error)) = self
            .errors
            .iter()
            .find(|(start, _)| request.starts_with(*start))
        {
            return Err(error.clone());
        }
        let missing = || (404, "not found".to_owned());
        if self
            .unserved
            .iter()
            .any(|version| path.starts_with(version))
        {
            return Err(missing());
        }
        let depth = path.matches('/').count();
        match method {
            "GET" if path == "/readyz" => Ok(json!("ok")),
            "GET" if path == "/api/v1" || (path.starts_with("/apis/") && depth == 3) => {
                let resources = KINDS.map(|(kind, namespaced)| {
                    let name = format!("{}s", kind.to_lowercase());
                    json!({"name": name, "kind": kind, "namespaced": namespaced})
                });
                Ok(json!({"resources": resources}))
            }
            "GET" => self.objects.get(path).cloned().ok_or_else(missing),
            "PATCH" if body["metadata"].get("finalizers") == Some(&Value::Null) => {
                let object = self.objects.remove(path).ok_or_else(missing)?;
                assert_eq!(body["metadata"]["uid"], object["metadata"]["uid"]);
                assert!(object["metadata"]["deletionTimestamp"].is_string());
                Ok(object)
            }
            "PATCH" if body["kind"].is_null() => {
                let mut object = self.objects.get(path).cloned().ok_or_else(missing)?;
                object["metadata"]["annotations"]
                    .as_object_mut()
                    .unwrap()
                    .remove(crate::reconcile::SET);
                Ok(self.put(path, object))
            }
            "PATCH"
                if body["kind"] == "Job"
                    && self
                        .objects
                        .get(path)
                        .is_some_and(|old| old["spec"]["template"] != body["spec"]["template"]) =>
            {
                Err((422, "field is immutable".to_owned()))
            }
            "PATCH" | "PUT" => Ok(self.put(path, body)),
            _ => {
                let object = self.objects.get_mut(path).ok_or_else(missing)?;
                assert!(body["preconditions"]["uid"].is_string());
                if body["preconditions"]["uid"] != object["metadata"]["uid"] {
                    return Err((409, "the UID differs".to_owned()));
                }
                if object["metadata"]["finalizers"].is_array() {
                    object["metadata"]["deletionTimestamp"] = "now".into();
                } else {
                    self.objects.remove(path);
                }
                Ok(json!({}))
            }
        }
    }
}
