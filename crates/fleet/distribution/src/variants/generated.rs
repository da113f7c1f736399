//! Keeps what a chart generates, such as a password, for as long as the chart and its values stay the same.

use std::collections::BTreeMap;

use fleet_api::annotations::GENERATED;
use machinery::meta;
use serde_json::{Value, json};

/// Returns the JSON pointers to the innermost values that differ.
fn differences(a: &Value, b: &Value, pointer: &str) -> Vec<String> {
    match (a, b) {
        _ if a == b => Vec::new(),
        (Value::Object(a), Value::Object(b)) if a.keys().eq(b.keys()) => {
            let below = |key: &str| format!("{pointer}/{}", key.replace('~', "~0").replace('/', "~1"));
            a.iter()
                .flat_map(|(key, it)| differences(it, &b[key], &below(key)))
                .collect()
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => (0..a.len())
            .flat_map(|it| differences(&a[it], &b[it], &format!("{pointer}/{it}")))
            .collect(),
        _ => vec![pointer.to_owned()],
    }
}

/// Marks the fields in which an object differs from a second rendering of the same `inputs`, and returns them.
pub fn mark(object: &mut Value, second: &Value, inputs: &Value) -> Vec<String> {
    let fields = differences(object, second, "");
    if !fields.is_empty() {
        // A name may be generated too.
        let name = Some(meta::name(object)).filter(|it| *it == meta::name(second));
        let identity = name.map_or_else(
            || without(object, &fields),
            |it| json!([meta::kind(object), meta::namespace(object), it]),
        );
        let record = json!([super::digest(&json!([inputs, identity])), fields]);
        meta::set_annotation(object, GENERATED, &record.to_string());
    }
    fields
}

fn without(object: &Value, fields: &[String]) -> Value {
    let mut object = object.clone();
    for field in fields {
        object.pointer_mut(field).map(Value::take);
    }
    object
}

/// Returns the digest of an object's inputs with each of its marked fields.
pub fn marks(object: &Value) -> Vec<(String, String)> {
    let record = meta::annotation(object, GENERATED).and_then(|it| serde_json::from_str(it).ok());
    let (inputs, fields): (String, Vec<String>) = record.unwrap_or_default();
    fields.into_iter().map(|it| (inputs.clone(), it)).collect()
}

/// Gives each marked field the value that it has in a `stored` object with the same inputs, or else in the first such object.
pub fn restore<'a>(objects: &mut [Value], stored: impl Iterator<Item = &'a Value>) {
    let mut known = BTreeMap::new();
    for object in stored {
        known.extend(
            marks(object)
                .into_iter()
                .filter_map(|it| object.pointer(&it.1).map(|value| (it, value.clone()))),
        );
    }
    for object in objects {
        for mark in marks(object) {
            if let Some(value) = object.pointer_mut(&mark.1) {
                *value = known.entry(mark).or_insert_with(|| value.clone()).clone();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_generated_value_lasts_as_long_as_its_inputs() {
        let render = |name: &str, inputs: u8, random: u8| {
            let object =
                |it: u8| json!({"kind": "Secret", "metadata": {"name": name}, "list": [{"a/b": it}, random]});
            let mut first = object(random);
            assert_eq!(mark(&mut first, &object(0), &json!(inputs)), ["/list/0/a~1b"]);
            first
        };
        let mut all = [
            render("a", 1, 2),
            render("b", 1, 3),
            render("a", 2, 4),
            render("a", 2, 5),
        ];
        restore(&mut all, [render("a", 1, 1)].iter());
        let expected = [(1, 2), (3, 3), (4, 4), (4, 5)].map(|it| json!([{"a/b": it.0}, it.1]));
        assert_eq!(all.map(|it| it["list"].clone()), expected);
    }
}
