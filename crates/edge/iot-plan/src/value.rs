//! Property values, which are text on both sides, compared by their EdgeX type.

use serde_json::Value;

/// The decimals with which EdgeX 3 reports every float (Go's `%e`). EdgeX 4 reports as many as are needed.
const ROUNDED_DECIMALS: usize = 6;

/// A JSON value as text: a string without quotes, `null` as the empty string.
pub fn as_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}

/// Whether a reading of an EdgeX value type matches the desired value. A value that does not parse is compared as text.
pub fn matches_desired_value(value_type: &str, desired: &str, actual: &str) -> bool {
    desired == actual || compare_typed(value_type, desired.trim(), actual.trim()).unwrap_or(false)
}

fn compare_typed(value_type: &str, desired: &str, actual: &str) -> Option<bool> {
    let json = |text| serde_json::from_str::<Value>(text).ok();
    if value_type.starts_with("Object") {
        return Some(json(desired)? == json(actual)?);
    }
    if let Some(element) = value_type.strip_suffix("Array") {
        let (desired, actual) = (parse_array(desired)?, parse_array(actual)?);
        let mut pairs = desired.iter().zip(&actual);
        return Some(
            desired.len() == actual.len()
                && pairs.all(|(one, other)| matches_desired_value(element, one, other)),
        );
    }
    Some(match value_type {
        "Bool" => parse_bool(desired)? == parse_bool(actual)?,
        "Float32" => {
            let desired: f32 = desired.parse().ok()?;
            desired == actual.parse::<f32>().ok()? || rounds_to(desired.into(), actual)?
        }
        "Float64" => {
            let desired: f64 = desired.parse().ok()?;
            desired == actual.parse::<f64>().ok()? || rounds_to(desired, actual)?
        }
        _ if value_type.starts_with("Int") || value_type.starts_with("Uint") => {
            desired.parse::<i128>().ok()? == actual.parse::<i128>().ok()?
        }
        _ => false,
    })
}

fn rounds_to(desired: f64, actual: &str) -> Option<bool> {
    let (_, decimals) = actual.split_once('e')?.0.split_once('.')?;
    let rounded: f64 = format!("{desired:.ROUNDED_DECIMALS$e}").parse().ok()?;
    Some(decimals.len() == ROUNDED_DECIMALS && rounded == actual.parse::<f64>().ok()?)
}

/// Go's `strconv.ParseBool`, which device services use.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Parses an array: JSON in a desired value, or unquoted `[a, b]` in a reading.
fn parse_array(text: &str) -> Option<Vec<String>> {
    if let Ok(strings) = serde_json::from_str::<Vec<String>>(text) {
        return Some(strings);
    }
    let inside = text.strip_prefix('[')?.strip_suffix(']')?;
    Some(inside.split(',').map(|item| item.trim().to_owned()).collect())
}
