//! The feature level that a stored spec requires, as its fields declare it.

use serde_json::Value;

use super::reading::Document;
use super::section::Shape;
use crate::state::SUPPORTED_LEVEL;

/// The highest declared level in a stored spec, and the feature that requires it. A field or form
/// that this version lacks requires the highest level that it supports.
pub fn required_level(document: &Value) -> Option<(u32, String)> {
    let mut found = Vec::new();
    collect("", &Shape::of::<Document>(), document, &mut found);
    found.into_iter().rev().max_by_key(|(level, _)| *level)
}

fn collect(path: &str, shape: &Shape, value: &Value, found: &mut Vec<(u32, String)>) {
    let below = |key: &str| format!("{path}.{key}").trim_start_matches('.').to_owned();
    match (shape, value) {
        (Shape::Section(..) | Shape::Either(_), Value::Object(entries)) => {
            let fields = shape.fields();
            for (key, value) in entries {
                let Some(field) = fields.iter().find(|field| field.name == *key) else {
                    found.push((SUPPORTED_LEVEL, below(key)));
                    continue;
                };
                found.extend(field.level.map(|level| (level, below(key))));
                if let Some((level, newer, feature)) = &field.value_level
                    && newer == value
                {
                    found.push((*level, (*feature).to_owned()));
                }
                collect(&below(key), &field.shape, value, found);
            }
        }
        (Shape::Map(shape), Value::Object(entries)) => {
            for (key, value) in entries {
                collect(&below(key), shape, value, found);
            }
        }
        (Shape::List(shape), Value::Array(items)) => {
            for item in items {
                collect(path, shape, item, found);
            }
        }
        (Shape::Mapping, _) | (Shape::Schema(_), Value::Array(_)) => {}
        (_, Value::Object(_) | Value::Array(_)) => found.push((SUPPORTED_LEVEL, path.to_owned())),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::section::Stored;

    /// Counts the fields that neither declare a level nor are below one that does.
    fn without_level(shape: &Shape) -> usize {
        if let Shape::List(inner) | Shape::Map(inner) = shape {
            return without_level(inner);
        }
        let counts = shape.fields().into_iter().map(|field| {
            if field.level.is_none() {
                return 1 + without_level(&field.shape);
            }
            assert!(
                field.stored != Stored::Always,
                "{} needs .omitted()",
                field.name
            );
            0
        });
        counts.sum()
    }

    #[test]
    fn every_field_that_level_6_lacks_declares_its_level() {
        const FIELDS_OF_LEVEL_6: usize = 447;
        assert_eq!(
            without_level(&Shape::of::<Document>()),
            FIELDS_OF_LEVEL_6,
            "give the new field a .level(), and do not change this number"
        );
    }
}
