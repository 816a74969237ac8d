//! Keeps a copy of a collection in memory, with a list and a watch.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures::{AsyncBufReadExt, StreamExt};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::api::escape;
use crate::{Api, ApiError};

const PAGE_ITEMS: usize = 100;
/// The API server ends a watch after this time.
const WATCH_S: u64 = 60;
/// The time for the API server to begin a watch, and to end it.
const MARGIN: Duration = Duration::from_secs(10);

/// Objects by `NAMESPACE/NAME`. `None` until the first list.
pub type Objects<T> = Option<BTreeMap<String, T>>;

/// The position in a collection's history.
#[derive(Debug)]
pub struct Mirror {
    /// Ends with `?` or `&`.
    path: String,
    /// `None` if the collection must be listed.
    version: Option<String>,
}

#[derive(Deserialize)]
struct Event {
    r#type: String,
    object: Value,
}

impl Mirror {
    /// `path` can have a selector.
    pub fn new(path: &str) -> Self {
        let separator = if path.contains('?') { '&' } else { '?' };
        Self {
            path: format!("{path}{separator}"),
            version: None,
        }
    }

    /// Updates `objects` until the watch ends, which takes at most about a minute. Call it again to continue. The receivers are notified
    /// only if a field of `T` changes.
    pub async fn follow<T: DeserializeOwned + PartialEq>(
        &mut self,
        api: &Api,
        objects: &watch::Sender<Objects<T>>,
    ) -> Result<(), ApiError> {
        // If the watch cannot begin, the next call lists: a restore may have replaced the history meanwhile.
        let version = match self.version.take() {
            Some(version) => version,
            None => self.list(api, objects).await?,
        };
        let path = format!(
            "{}watch=1&allowWatchBookmarks=true&timeoutSeconds={WATCH_S}&resourceVersion={}",
            self.path,
            escape(&version)
        );
        let request = http::Request::get(path).body(Vec::new());
        let request = request.map_err(|error| ApiError::Invalid(error.to_string()))?;
        let Ok(Ok(stream)) = timeout(MARGIN, api.0.request_stream(request)).await else {
            return Err(failure("the watch did not begin"));
        };
        self.version = Some(version);
        let read = async {
            let mut lines = pin!(stream.lines());
            while let Some(line) = lines.next().await {
                let line = line.map_err(|_| failure("the watch was interrupted"))?;
                self.version = None;
                self.version = Some(apply(&line, objects)?);
            }
            Ok(())
        };
        let ended = timeout(Duration::from_secs(WATCH_S) + MARGIN, read).await;
        ended.unwrap_or_else(|_| Err(failure("the watch timed out")))
    }

    /// Returns the version of the list.
    async fn list<T: DeserializeOwned>(
        &self,
        api: &Api,
        objects: &watch::Sender<Objects<T>>,
    ) -> Result<String, ApiError> {
        let (mut listed, mut next) = (BTreeMap::new(), String::new());
        loop {
            let path = format!("{}limit={PAGE_ITEMS}&continue={}", self.path, escape(&next));
            let page = api.get(&path).await?;
            for item in page["items"].as_array().into_iter().flatten() {
                listed.insert(key(item), parse(item)?);
            }
            metadata(&page, "continue").clone_into(&mut next);
            if next.is_empty() {
                objects.send_replace(Some(listed));
                return Ok(metadata(&page, "resourceVersion").to_owned());
            }
        }
    }
}

/// Applies one line of a watch, and returns the version after it.
fn apply<T: DeserializeOwned + PartialEq>(
    line: &str,
    objects: &watch::Sender<Objects<T>>,
) -> Result<String, ApiError> {
    let event: Event =
        serde_json::from_str(line).map_err(|_| failure("the watch sent invalid JSON"))?;
    let key = key(&event.object);
    match event.r#type.as_str() {
        "ADDED" | "MODIFIED" => {
            let object: T = parse(&event.object)?;
            objects.send_if_modified(|objects| {
                let objects = objects.get_or_insert_default();
                let changed = objects.get(&key) != Some(&object);
                objects.insert(key, object);
                changed
            });
        }
        "DELETED" => {
            objects
                .send_if_modified(|objects| objects.get_or_insert_default().remove(&key).is_some());
        }
        "BOOKMARK" => {}
        _ => return Err(failure("the watch has expired")),
    }
    Ok(metadata(&event.object, "resourceVersion").to_owned())
}

fn metadata<'a>(object: &'a Value, field: &str) -> &'a str {
    object["metadata"][field].as_str().unwrap_or_default()
}

fn key(object: &Value) -> String {
    format!(
        "{}/{}",
        metadata(object, "namespace"),
        metadata(object, "name")
    )
}

fn parse<T: DeserializeOwned>(object: &Value) -> Result<T, ApiError> {
    T::deserialize(object).map_err(|_| failure("an object has an unexpected field type"))
}

fn failure(cause: &str) -> ApiError {
    ApiError::Unreachable(cause.to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    struct Widget {
        size: u32,
    }

    #[test]
    fn only_changes_of_the_kept_fields_notify_and_an_error_has_no_version() {
        let (objects, mut seen) = watch::channel::<Objects<Widget>>(Some(BTreeMap::new()));
        for (kind, size, version, notifies, count) in [
            ("ADDED", 1, "7", true, 1),
            ("MODIFIED", 1, "8", false, 1),
            ("MODIFIED", 2, "9", true, 1),
            ("BOOKMARK", 0, "10", false, 1),
            ("DELETED", 2, "11", true, 0),
        ] {
            let object =
                json!({"metadata": {"name": "a", "resourceVersion": version}, "size": size});
            let line = json!({"type": kind, "object": object}).to_string();
            assert_eq!(apply(&line, &objects).unwrap(), version);
            assert_eq!(seen.has_changed().unwrap(), notifies, "{version}");
            assert_eq!(seen.borrow_and_update().as_ref().unwrap().len(), count);
        }
        let expired = json!({"type": "ERROR", "object": {"code": 410}}).to_string();
        assert!(apply(&expired, &objects).is_err());
    }
}
