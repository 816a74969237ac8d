//! The JSON schema of `cluster.yaml`, derived from the spec types. The reader does not use it; tests/tests/documents
//! checks that both have the same fields, limits and defaults.

use std::borrow::Cow;

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Value, json};

use super::valid::Document;
use super::{ComponentSpec, Exec, HttpGet, TcpSocket};

/// The content of docs/reference/cluster.schema.json.
pub fn json_schema() -> Value {
    let mut schema = SchemaSettings::draft2020_12()
        .with_transform(RecursiveTransform(remove_null))
        .with_transform(RecursiveTransform(simplify))
        .into_generator()
        .into_root_schema_for::<Document<'_>>()
        .to_value();
    // The order must not depend on whether another crate enables serde_json's `preserve_order`.
    schema.sort_all_objects();
    schema
}

/// The fields of a probe that the reader turns into an optional `ProbeAction`.
#[derive(JsonSchema)]
#[schemars(rename_all = "camelCase")]
#[expect(dead_code, reason = "only its schema is used")]
pub(super) struct ProbeChoice {
    /// Set to false to disable the probe. No other field is allowed then.
    enabled: Option<bool>,
    /// An HTTP request that must return a status from 200 to 399.
    http_get: Option<HttpGet>,
    /// A TCP connection that must be accepted.
    tcp_socket: Option<TcpSocket>,
    /// A command that must exit with status 0. It runs as the component's user.
    exec: Option<Exec>,
}

/// A [`ComponentSpec`] with `profile` and `compareEvery` instead of `leaderElection`.
pub(super) struct EtcdSpec;

impl JsonSchema for EtcdSpec {
    fn schema_name() -> Cow<'static, str> {
        "EtcdSpec".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut schema = ComponentSpec::json_schema(generator);
        if let Some(Value::Object(properties)) = schema.get_mut("properties") {
            properties.remove("leaderElection");
            let description = "etcd's timing: `standard` (100 ms heartbeat, 1 s election timeout), or `fast` (25 ms, 250 ms), which \
                               requires feature level 1.";
            let profile = json!({"description": description, "type": "string", "enum": ["standard", "fast"], "default": "standard"});
            properties.insert("profile".to_owned(), profile);
            let description = "How often khad compares the members' data, from 1s to 24h, in place of etcd's own periodic check, which \
                               can stop writes for seconds. `never` leaves the check to etcd. A change between the two \
                               restarts etcd. A new cluster gets `4h`. Requires feature level 6, and `never` level 7.";
            let interval =
                json!({"description": description, "type": "string", "examples": ["4h"]});
            properties.insert("compareEvery".to_owned(), interval);
        }
        schema
    }
}

/// The schema of the strings in a list or map.
pub(super) fn strings(examples: &[&str]) -> Value {
    json!({"type": "string", "examples": examples})
}

/// The value of a flag, or the values of a repeated one.
pub(super) fn flag_values() -> Value {
    json!({"type": ["string", "array"], "items": {"type": "string"}, "minItems": 1, "examples": ["30"]})
}

/// One range or two, as a string or a list.
pub(super) fn cidrs(_: &mut SchemaGenerator) -> Schema {
    schemars::json_schema!({"type": ["string", "array"], "items": {"type": "string"}, "maxItems": 2})
}

/// A number of nodes, or a percentage.
pub(super) fn max_unavailable(_: &mut SchemaGenerator) -> Schema {
    schemars::json_schema!({"type": ["integer", "string"], "minimum": 1, "maximum": 1000, "pattern": "^([1-9][0-9]?|100)%$", "examples": [2, "25%"]})
}

/// A taint in kubectl's notation, or as a mapping.
pub(super) fn taint() -> Value {
    json!({"type": ["string", "object"], "required": ["key", "effect"], "examples": ["dedicated=batch:NoSchedule"]})
}

/// For a type whose missing fields the reader fills in without a `Default`.
pub(super) fn all_optional(schema: &mut Schema) {
    schema.remove("required");
}

/// An optional field is omitted from a spec, not set to null.
fn remove_null(schema: &mut Schema) {
    if let Some(Value::Array(types)) = schema.get("type")
        && let [only, null] = types.as_slice()
        && null == "null"
    {
        schema.insert("type".to_owned(), only.clone());
    }
    if let Some(Value::Array(choices)) = schema.get("anyOf")
        && let [Value::Object(only), null] = choices.as_slice()
        && null["type"] == "null"
    {
        let only = only.clone();
        schema.remove("anyOf");
        schema.ensure_object().extend(only);
    }
}

/// Rejects unknown fields, as the reader does, and removes details of the Rust representation.
fn simplify(schema: &mut Schema) {
    if schema.get("properties").is_some() {
        schema.insert("additionalProperties".to_owned(), false.into());
    }
    // Integer widths such as `uint32` are not standard formats.
    schema.remove("format");
    // The defaults of a section are on its fields.
    if schema.get("$ref").is_some() && schema.get("default").is_some_and(Value::is_object) {
        schema.remove("default");
    }
    if let Some(Value::String(description)) = schema.get_mut("description") {
        *description = description.replace('\n', " ");
    }
    if let Some(Value::Array(variants)) = schema.get("oneOf")
        && let Some(names) = variants
            .iter()
            .map(|variant| variant.get("const").cloned())
            .collect()
    {
        schema.remove("oneOf");
        schema.insert("type".to_owned(), "string".into());
        schema.insert("enum".to_owned(), Value::Array(names));
    }
}
