//! The JSON schema of `cluster.yaml`, generated from the declarations of its fields.

use serde_json::{Map, Value, json};

use super::change::Change;
use super::reading::Document;
use super::section::{Field, Section, Shape, Stored};

/// The content of docs/reference/cluster.schema.json.
pub fn json_schema() -> Value {
    let mut definitions = Map::new();
    let mut schema = of_section(&Document::fields(), &mut definitions);
    definitions["ClusterSpec"]["anyOf"] =
        json!([{"required": ["vip"]}, {"required": ["endpoint"]}]);
    schema["$defs"] = definitions.into();
    schema["$schema"] = "https://json-schema.org/draft/2020-12/schema".into();
    schema["title"] = "khactl cluster spec".into();
    schema["description"] =
        "The file that `khactl init`, `khactl preflight` and `khactl config apply` read.".into();
    // The order must not depend on whether another crate enables serde_json's `preserve_order`.
    schema.sort_all_objects();
    schema
}

fn of_section(fields: &[&Field], definitions: &mut Map<String, Value>) -> Value {
    let mut schema = json!({"type": "object", "additionalProperties": false});
    for field in fields {
        schema["properties"][&field.name] = of_field(field, definitions);
    }
    let required = fields.iter().filter(|field| field.is_required);
    let required: Vec<_> = required.map(|field| field.name.as_str()).collect();
    if !required.is_empty() {
        schema["required"] = required.into();
    }
    schema
}

fn of_field(field: &Field, definitions: &mut Map<String, Value>) -> Value {
    let mut schema = of_shape(&field.shape, &field.examples, definitions);
    schema["description"] = match field.level {
        Some(level) => format!("{} Requires feature level {level}.", field.doc).into(),
        None => field.doc.into(),
    };
    let empty = match field.shape {
        _ if field.is_required || field.stored != Stored::Always => None,
        Shape::List(_) => Some(json!([])),
        Shape::Map(_) | Shape::Mapping => Some(json!({})),
        _ => None,
    };
    let change = field.change.map(|change| match change {
        Change::Live => "live",
        Change::Drains => "drain",
        Change::RolledOut | Change::Restarts(..) => "rolling",
        Change::Fixed(_) => "fixed",
    });
    let most = match field.shape {
        Shape::Map(_) => "maxProperties",
        _ => "maxItems",
    };
    for (keyword, value) in [
        ("default", field.default.clone().or(empty)),
        ("minItems", field.min_items.map(Value::from)),
        (most, field.max_items.map(Value::from)),
        ("x-change", change.map(Value::from)),
    ] {
        if let Some(value) = value {
            schema[keyword] = value;
        }
    }
    schema
}

fn of_shape(shape: &Shape, examples: &[&str], definitions: &mut Map<String, Value>) -> Value {
    let mut inner = |shape| of_shape(shape, examples, definitions);
    let mut schema = match shape {
        Shape::Flag => json!({"type": "boolean"}),
        Shape::Text | Shape::Hidden => json!({"type": "string"}),
        Shape::Number(low, high) => json!({"type": "integer", "minimum": low, "maximum": high}),
        Shape::Words(words) => json!({"type": "string", "enum": words}),
        Shape::Schema(text) => serde_json::from_str(text).expect("a schema is JSON"),
        Shape::Mapping => json!({"type": "object", "additionalProperties": true}),
        Shape::List(item) => json!({"type": "array", "items": inner(item)}),
        Shape::Map(value) => json!({"type": "object", "additionalProperties": inner(value)}),
        Shape::Either(shapes) => json!({"anyOf": shapes.iter().map(inner).collect::<Vec<_>>()}),
        Shape::Section(name, fields) => {
            let definition = of_section(fields, definitions);
            definitions.insert((*name).to_owned(), definition);
            json!({"$ref": format!("#/$defs/{name}")})
        }
    };
    if matches!(shape, Shape::Text | Shape::Schema(_)) && !examples.is_empty() {
        schema["examples"] = examples.into();
    }
    schema
}
