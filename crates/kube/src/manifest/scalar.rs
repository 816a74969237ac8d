//! The types of YAML scalars as kubectl reads them: `0644` is octal, and `yes` and `off` are booleans.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

pub(super) fn resolve(text: &str, plain: bool, tag: Option<&str>) -> Result<Value, &'static str> {
    match tag {
        Some("binary") => {
            let encoded: String = text.split_whitespace().collect();
            let bytes = STANDARD.decode(encoded).ok();
            let decoded = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
            decoded
                .map(Value::from)
                .ok_or("this !!binary value is not base64 of UTF-8 text")
        }
        Some("int" | "float" | "bool" | "null") => untagged(text),
        None if plain => untagged(text),
        _ => Ok(text.into()),
    }
}

fn untagged(text: &str) -> Result<Value, &'static str> {
    Ok(match text {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
            true.into()
        }
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            false.into()
        }
        _ if matches!(
            text.trim_start_matches(['+', '-']),
            ".inf" | ".Inf" | ".INF" | ".nan" | ".NaN" | ".NAN"
        ) =>
        {
            return Err("JSON has no infinity and no NaN; quote the value");
        }
        _ => number(text).unwrap_or_else(|| text.into()),
    })
}

fn number(text: &str) -> Option<Value> {
    if !text.starts_with(|first: char| first.is_ascii_digit() || "+-.".contains(first)) {
        return None;
    }
    let text = text.replace('_', "").to_ascii_lowercase();
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(&text);
    let (radix, digits) = [(16, "0x"), (8, "0o"), (2, "0b"), (8, "0")]
        .into_iter()
        .find_map(|(radix, prefix)| Some((radix, unsigned.strip_prefix(prefix)?)))
        .filter(|(_, digits)| !digits.is_empty())
        .unwrap_or((10, unsigned));
    if !digits.starts_with('+')
        && let Ok(magnitude) = u64::from_str_radix(digits, radix)
    {
        if !text.starts_with('-') {
            return Some(magnitude.into());
        }
        if let Ok(negative) = i64::try_from(-i128::from(magnitude)) {
            return Some(negative.into());
        }
    }
    let float = text.parse::<f64>().ok().filter(|float| float.is_finite())?;
    // Go writes 1.0 and 1e3 as integers, so integer fields accept them.
    Some(
        float
            .to_string()
            .parse::<i64>()
            .map_or_else(|_| float.into(), Value::from),
    )
}
