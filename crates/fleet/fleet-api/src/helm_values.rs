//! Merges and sets values as Helm does.

pub mod layers;

use serde_json::{Value, json};

/// Helm's limit on the depth of a path.
const MAX_DEPTH: usize = 30;

pub fn as_map(values: Value) -> Option<Value> {
    Some(if values.is_null() { json!({}) } else { values }).filter(Value::is_object)
}

/// A null is kept, because it removes a default of the chart.
pub fn merge(merged: &mut Value, values: &Value) {
    match (merged, values) {
        (Value::Object(merged), Value::Object(values)) => {
            for (key, value) in values {
                merge(merged.entry(key).or_insert(Value::Null), value);
            }
        }
        (merged, values) => merged.clone_from(values),
    }
}

#[derive(Debug)]
pub enum Segment {
    Key(String),
    Index(u16),
}

/// Splits at a separator that no backslash escapes, and removes the escapes.
fn split(text: &str, separator: char) -> Vec<String> {
    let (mut parts, mut last, mut characters) = (Vec::new(), String::new(), text.chars());
    while let Some(character) = characters.next() {
        match character {
            '\\' => last.extend(characters.next()),
            _ if character == separator => parts.push(std::mem::take(&mut last)),
            _ => last.push(character),
        }
    }
    parts.push(last);
    parts
}

/// Parses the key of a `helm --set`.
pub fn parse_path(path: &str) -> Option<Vec<Segment>> {
    let mut segments = Vec::new();
    for part in split(path, '.') {
        let mut pieces = part.split('[');
        segments.push(Segment::Key(
            pieces.next().filter(|it| !it.is_empty())?.to_owned(),
        ));
        for index in pieces {
            segments.push(Segment::Index(index.strip_suffix(']')?.parse().ok()?));
        }
    }
    (segments.len() <= MAX_DEPTH).then_some(segments)
}

/// Parses the value of a `helm --set`. If it `is_text`, that of a `--set-string`.
pub fn parse_value(content: &str, is_text: bool) -> Option<Value> {
    let typed = |text: &String| match (&*text.to_lowercase(), text.parse::<i64>()) {
        _ if is_text => json!(text),
        ("null", _) => Value::Null,
        (word @ ("true" | "false"), _) => json!(word == "true"),
        (digits, Ok(number)) if digits == "0" || !digits.starts_with('0') => json!(number),
        _ => json!(text),
    };
    let list = content
        .strip_prefix('{')
        .and_then(|it| it.strip_suffix('}'))
        .filter(|it| split(it, '}').len() == 1);
    match (list, &split(content, ',')[..]) {
        (Some(list), _) => Some(split(list, ',').iter().map(typed).collect()),
        (None, [only]) if !content.starts_with('{') => Some(typed(only)),
        (None, _) => None,
    }
}

pub fn set(mut values: &mut Value, path: &[Segment], value: Value) -> Option<()> {
    for segment in path {
        if values.is_null() {
            *values = if matches!(segment, Segment::Key(_)) {
                json!({})
            } else {
                json!([])
            };
        }
        values = match (values, segment) {
            (Value::Object(map), Segment::Key(key)) => map.entry(key).or_insert(Value::Null),
            (Value::Array(list), Segment::Index(index)) => {
                let index = usize::from(*index);
                list.resize(list.len().max(index + 1), Value::Null);
                &mut list[index]
            }
            _ => return None,
        };
    }
    *values = value;
    Some(())
}

/// Returns `PATH=NUMBER` for `helm --set` if the value at a path is an integer, or a list of them. Helm reads every number in a
/// values file as a float.
pub fn integer_argument(values: &Value, path: &str) -> Option<String> {
    let value = parse_path(path)?
        .iter()
        .fold(values, |value, segment| match segment {
            Segment::Key(key) => &value[key],
            Segment::Index(index) => &value[usize::from(*index)],
        });
    let number = |it: &Value| it.as_i64().map(|it| it.to_string());
    let text = match value.as_array().filter(|it| !it.is_empty()) {
        Some(list) => format!(
            "{{{}}}",
            list.iter().map(number).collect::<Option<Vec<_>>>()?.join(",")
        ),
        None => number(value)?,
    };
    (!path.contains([',', '='])).then(|| format!("{path}={text}"))
}
