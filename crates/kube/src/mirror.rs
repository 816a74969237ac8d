//! Keeps a copy of a collection in memory, with a list and a watch. An object with an unreadable
//! field keeps its last readable version, if it has one.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::api::{escape, with_query};
use crate::decode::{self, Page, key};
use crate::{Api, ApiError};

/// The API server ends a watch after this time.
const WATCH_S: u64 = 60;
/// The time for the API server to begin a watch, and to end it.
const MARGIN: Duration = Duration::from_secs(10);

/// Objects by `NAMESPACE/NAME`. `None` until the first list.
pub type Objects<T> = Option<BTreeMap<String, T>>;

/// The position in a collection's history.
#[derive(Debug)]
pub struct Mirror {
    path: String,
    /// `None` if the collection must be listed.
    version: Option<String>,
    /// A description of each object with an unreadable field, by its key.
    unreadable: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Event {
    r#type: String,
    object: Value,
}

impl Mirror {
    /// `path` can have a selector.
    pub fn new(path: &str) -> Self {
        Self {
            path: path.to_owned(),
            version: None,
            unreadable: BTreeMap::new(),
        }
    }

    /// Updates `objects` until the watch ends, which takes at most about a minute. Call it again to
    /// continue. The receivers are notified only if a field of `T` changes.
    pub async fn follow<T: DeserializeOwned + Clone + PartialEq>(
        &mut self,
        api: &Api,
        objects: &watch::Sender<Objects<T>>,
    ) -> Result<(), ApiError> {
        // If the watch cannot begin, the next call lists: a restore may have replaced the history
        // meanwhile.
        let version = match self.version.take() {
            Some(version) => version,
            None => self.list(api, objects).await?,
        };
        let query = format!(
            "watch=1&allowWatchBookmarks=true&timeoutSeconds={WATCH_S}&resourceVersion={}",
            escape(&version)
        );
        let begun = timeout(MARGIN, api.watch(&with_query(&self.path, &query))).await;
        let mut events = begun.map_err(|_| failure("the watch did not begin"))??;
        self.version = Some(version);
        let read = async {
            loop {
                api.note_unreadable(&self.path, self.unreadable.values().cloned().collect());
                let line = events.line().await;
                let Some(line) = line.map_err(|_| failure("the watch was interrupted"))? else {
                    return Ok(());
                };
                self.version = None;
                self.version = Some(self.apply(&String::from_utf8_lossy(&line), objects)?);
            }
        };
        let ended = timeout(Duration::from_secs(WATCH_S) + MARGIN, read).await;
        ended.unwrap_or_else(|_| Err(failure("the watch timed out")))
    }

    /// Returns the version of the list.
    async fn list<T: DeserializeOwned + Clone>(
        &mut self,
        api: &Api,
        objects: &watch::Sender<Objects<T>>,
    ) -> Result<String, ApiError> {
        let (mut listed, mut next) = (BTreeMap::new(), String::new());
        self.unreadable.clear();
        loop {
            let page: Page<Value> = decode::parse(&api.page(&self.path, &next).await?)?;
            let kind = page.item_kind();
            for item in page.items.into_iter().flatten() {
                listed.insert(key(&item), self.decode(&kind, item, objects)?);
            }
            next = page.metadata.r#continue;
            if next.is_empty() {
                objects.send_replace(Some(listed));
                return Ok(page.metadata.resource_version);
            }
        }
    }

    /// Applies one line of a watch, and returns the version after it.
    fn apply<T: DeserializeOwned + Clone + PartialEq>(
        &mut self,
        line: &str,
        objects: &watch::Sender<Objects<T>>,
    ) -> Result<String, ApiError> {
        let Event { r#type, object } = decode::parse(line)?;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let (key, version) = (key(&object), text(&object["metadata"]["resourceVersion"]));
        match r#type.as_str() {
            "ADDED" | "MODIFIED" => {
                let object = self.decode(&text(&object["kind"]), object, objects)?;
                objects.send_if_modified(|objects| {
                    let objects = objects.get_or_insert_default();
                    let changed = objects.get(&key) != Some(&object);
                    objects.insert(key, object);
                    changed
                });
            }
            "DELETED" => {
                self.unreadable.remove(&key);
                objects.send_if_modified(|all| all.get_or_insert_default().remove(&key).is_some());
            }
            "BOOKMARK" => {}
            _ => return Err(failure("the watch has expired")),
        }
        Ok(version)
    }

    fn decode<T: DeserializeOwned + Clone>(
        &mut self,
        kind: &str,
        value: Value,
        objects: &watch::Sender<Objects<T>>,
    ) -> Result<T, ApiError> {
        let key = key(&value);
        let (object, lost) = decode::object(kind, value)?;
        let Some(lost) = lost else {
            self.unreadable.remove(&key);
            return Ok(object);
        };
        let known = objects
            .borrow()
            .as_ref()
            .and_then(|all| all.get(&key).cloned());
        self.unreadable.insert(key, lost);
        Ok(known.unwrap_or(object))
    }
}

fn failure(cause: &str) -> ApiError {
    ApiError::Unreachable(cause.to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[derive(Debug, Clone, Default, PartialEq, Deserialize)]
    #[serde(default)]
    struct Widget {
        size: u32,
    }

    #[test]
    fn only_changes_of_the_kept_fields_notify_and_an_error_has_no_version() {
        let (objects, mut seen) = watch::channel::<Objects<Widget>>(Some(BTreeMap::new()));
        let mut mirror = Mirror::new("/widgets");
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
            assert_eq!(mirror.apply(&line, &objects).unwrap(), version);
            assert_eq!(seen.has_changed().unwrap(), notifies, "{version}");
            assert_eq!(seen.borrow_and_update().as_ref().unwrap().len(), count);
        }
        let expired = json!({"type": "ERROR", "object": {"code": 410}}).to_string();
        assert!(mirror.apply(&expired, &objects).is_err());
    }

    #[tokio::test]
    async fn an_unreadable_object_keeps_its_last_version_and_holds_up_no_other() {
        let widget = |name: &str, size: i32| {
            json!({
                "kind": "Widget",
                "metadata": {"name": name},
                "size": size,
            })
        };
        let (objects, mut mirror) = (
            watch::Sender::<Objects<Widget>>::new(None),
            Mirror::new("/widgets"),
        );
        let sizes = || -> Vec<u32> {
            let all = objects.borrow();
            all.iter().flatten().map(|(_, it)| it.size).collect()
        };
        for (name, size) in [("a", 1), ("a", -1), ("b", -1), ("c", 3)] {
            let line = json!({"type": "MODIFIED", "object": widget(name, size)});
            mirror.apply(&line.to_string(), &objects).unwrap();
        }
        assert_eq!(sizes(), [1, 0, 3]);
        assert_eq!(mirror.unreadable["/b"], "size of the Widget b");

        let (api, server) = crate::fake::start();
        let list = json!({"kind": "WidgetList", "items": [widget("a", -1), widget("b", 2)]});
        server.lock().unwrap().put("/widgets", list);
        mirror.list(&api, &objects).await.unwrap();
        assert_eq!(sizes(), [1, 2]);
        assert!(mirror.unreadable.values().eq(["size of the Widget a"]));
    }
}
