//! Reads a mapping that configures another component, as JSON.

use serde_json::{Map, Number, Value as Json};

use super::fields::{Fields, Reader};
use super::tree::{Node, Value};

impl Reader {
    /// A mapping of any depth; empty if it is absent.
    pub(super) fn mapping(&mut self, fields: &Fields<'_>, name: &str) -> Map<String, Json> {
        self.object(fields.node(name), fields.path(name))
    }

    fn object(&mut self, node: Option<&Node>, path: String) -> Map<String, Json> {
        let fields = self.entries(node, path, None);
        let entries = fields.entries.iter();
        let object = entries
            .map(|(key, node)| ((*key).to_owned(), self.json(node, &fields.path(key))))
            .collect();
        // Validation reports the line of the key, and a nested value begins below it.
        if let Some(Value::Map(pairs)) = node.map(|node| &node.value) {
            for (key, _) in pairs {
                if let Value::Scalar { text, .. } = &key.value {
                    self.positions.record(&fields.path(text), key.position);
                }
            }
        }
        object
    }

    fn json(&mut self, node: &Node, path: &str) -> Json {
        self.positions.record(path, node.position);
        match &node.value {
            Value::Map(_) => Json::Object(self.object(Some(node), path.to_owned())),
            Value::List(items) => {
                let items = items.iter().enumerate();
                items
                    .map(|(index, item)| self.json(item, &format!("{path}[{index}]")))
                    .collect()
            }
            Value::Scalar { .. } if node.is_null() => {
                if node.is_empty() {
                    self.warn_of_empty(path, "it is read as null");
                }
                Json::Null
            }
            Value::Scalar { text, plain: true } => match text.as_str() {
                "true" | "True" | "TRUE" => true.into(),
                "false" | "False" | "FALSE" => false.into(),
                text => text
                    .parse::<Number>()
                    .map_or_else(|_| text.into(), Json::Number),
            },
            Value::Scalar { text, .. } => text.as_str().into(),
        }
    }
}
