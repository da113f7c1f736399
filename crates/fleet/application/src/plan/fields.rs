//! Compares two objects field by field. [Secret values](crate::mask) are never shown.

use std::collections::BTreeSet;

use fleet_api::annotations::KUBECTL_LAST_APPLIED as LAST_APPLIED;
use serde_json::{Map, Value, json};

use crate::mask;

/// One field that differs.
#[derive(Debug, Clone, PartialEq)]
pub struct Field {
    /// The field's path, such as `spec.template.spec.containers[web].image`.
    pub path: String,
    pub change: Change,
}

/// How a field changes.
#[derive(Debug, Clone, PartialEq)]
pub enum Change {
    /// The old and new values; `None` if the field is absent.
    Shown(Option<Value>, Option<Value>),
    /// The values are secret, so only the action is given: `added`, `removed` or `changed`.
    Hidden(&'static str),
}

impl Field {
    /// Returns the machine-readable form.
    pub fn to_value(&self) -> Value {
        match &self.change {
            Change::Shown(old, new) => json!({"path": self.path, "old": old, "new": new}),
            Change::Hidden(action) => json!({"path": self.path, "hidden": action}),
        }
    }

    /// Formats the change as one line.
    pub fn to_line(&self) -> String {
        match &self.change {
            Change::Hidden(action) => format!("{}: {action}, its value is not shown", self.path),
            Change::Shown(old, new) => {
                let (old, new) = (text(old.as_ref()), text(new.as_ref()));
                let (old, new) = shortened(&old, &new);
                format!("{}: {old} -> {new}", self.path)
            }
        }
    }
}

/// Returns the fields that differ between two objects, ordered by name. The last-applied annotation is ignored.
pub fn diff(old: &Value, new: &Value) -> Vec<Field> {
    let mut differ = Differ { fields: Vec::new() };
    if old != new {
        let [old, new] = mask::numbered(old, new);
        differ.values(&mut Vec::new(), Some(&old), Some(&new));
    }
    differ.fields
}

/// Returns a line for each field that differs between two objects.
pub fn changed_fields(old: &Value, new: &Value) -> Vec<String> {
    diff(old, new).iter().map(Field::to_line).collect()
}

struct Differ {
    fields: Vec<Field>,
}

/// A step into an object, or into a list.
#[derive(Clone, PartialEq)]
enum Step {
    Key(String),
    Item(String),
}

impl Differ {
    fn values(&mut self, path: &mut Vec<Step>, old: Option<&Value>, new: Option<&Value>) {
        if old == new || is_last_applied(path) {
            return;
        }
        let hidden = old.into_iter().chain(new).any(mask::has_numbered);
        match (old, new) {
            (Some(Value::Object(old)), Some(Value::Object(new))) => self.maps(path, old, new),
            (Some(Value::Array(old)), Some(Value::Array(new))) => self.lists(path, old, new),
            // The keys are not secret.
            (Some(Value::Object(old)), None) if hidden => self.maps(path, old, &Map::new()),
            (None, Some(Value::Object(new))) if hidden => self.maps(path, &Map::new(), new),
            // The annotations map appears with its first entry and disappears with its last, so compare the entries.
            (Some(Value::Object(old)), None) if is_annotations(path) => self.maps(path, old, &Map::new()),
            (None, Some(Value::Object(new))) if is_annotations(path) => self.maps(path, &Map::new(), new),
            (old, new) => {
                let change = match (old, new) {
                    (None, _) if hidden => Change::Hidden("added"),
                    (_, None) if hidden => Change::Hidden("removed"),
                    _ if hidden => Change::Hidden("changed"),
                    (old, new) => Change::Shown(old.cloned(), new.cloned()),
                };
                self.fields.push(Field {
                    path: format_path(path),
                    change,
                });
            }
        }
    }

    fn maps(&mut self, path: &mut Vec<Step>, old: &Map<String, Value>, new: &Map<String, Value>) {
        let keys: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
        for key in keys {
            path.push(Step::Key(key.clone()));
            self.values(path, old.get(key), new.get(key));
            path.pop();
        }
    }

    /// Matches named items by name, so that inserting one at the front does not change the others.
    fn lists(&mut self, path: &mut Vec<Step>, old: &[Value], new: &[Value]) {
        if let (Some(old_names), Some(new_names)) = (names(old), names(new)) {
            let position = |names: &[&str], name: &str| names.iter().position(|it| *it == name);
            let removed = old_names
                .iter()
                .filter(|name| position(&new_names, name).is_none());
            for name in removed.chain(&new_names) {
                let old = position(&old_names, name).map(|index| &old[index]);
                let new = position(&new_names, name).map(|index| &new[index]);
                path.push(Step::Item((*name).to_owned()));
                self.values(path, old, new);
                path.pop();
            }
            let common = |names: &[&str], others: &[&str]| -> Vec<String> {
                let common = names.iter().filter(|name| others.contains(name));
                common.map(|name| (*name).to_owned()).collect()
            };
            let (before, after) = (common(&old_names, &new_names), common(&new_names, &old_names));
            if before != after {
                self.fields.push(Field {
                    path: format!("{} (order)", format_path(path)),
                    change: Change::Shown(Some(json!(before)), Some(json!(after))),
                });
            }
            return;
        }
        for index in 0..old.len().max(new.len()) {
            path.push(Step::Item(index.to_string()));
            self.values(path, old.get(index), new.get(index));
            path.pop();
        }
    }
}

fn is_annotations(path: &[Step]) -> bool {
    matches!(path, [Step::Key(a), Step::Key(b)] if a == "metadata" && b == "annotations")
}

fn is_last_applied(path: &[Step]) -> bool {
    matches!(path, [head @ .., Step::Key(key)] if is_annotations(head) && key == LAST_APPLIED)
}

/// Returns the names of a list's items, if each has a unique one.
fn names(list: &[Value]) -> Option<Vec<&str>> {
    let names: Vec<&str> = list
        .iter()
        .map(|item| {
            item.as_object()?
                .get("name")
                .filter(|it| !mask::has_numbered(it))?
                .as_str()
        })
        .collect::<Option<_>>()?;
    let distinct: BTreeSet<&&str> = names.iter().collect();
    (distinct.len() == names.len()).then_some(names)
}

fn format_path(path: &[Step]) -> String {
    let mut text = String::new();
    for step in path {
        match step {
            Step::Key(key) if key.contains(['.', '[', ' ']) || key.is_empty() => {
                text.push_str(&format!("[{key:?}]"));
            }
            Step::Key(key) => {
                if !text.is_empty() {
                    text.push('.');
                }
                text.push_str(key);
            }
            Step::Item(item) => text.push_str(&format!("[{item}]")),
        }
    }
    text
}

fn text(value: Option<&Value>) -> String {
    match value {
        None => "(none)".to_owned(),
        // Print a string unquoted, unless it has line breaks or could be mistaken for another type.
        Some(Value::String(text)) if is_plain(text) => text.clone(),
        Some(value) => value.to_string(),
    }
}

fn is_plain(text: &str) -> bool {
    !text.is_empty()
        && !text.chars().any(char::is_control)
        && text.trim() == text
        && serde_json::from_str::<Value>(text).is_err()
}

/// The maximum number of characters of a value that a line shows.
const MAX_VALUE_CHARS: usize = 48;
/// The number of characters that are shown before the first difference.
const CONTEXT_CHARS: usize = 12;

/// Truncates long texts so that their first difference stays visible.
fn shortened(old: &str, new: &str) -> (String, String) {
    let common = old.chars().zip(new.chars()).take_while(|(a, b)| a == b).count();
    let is_long = |text: &str| text.chars().count() > MAX_VALUE_CHARS;
    let skip = if (is_long(old) || is_long(new)) && common > CONTEXT_CHARS {
        common - CONTEXT_CHARS
    } else {
        0
    };
    let cut = |text: &str| {
        let mut shown: String = text.chars().skip(skip).take(MAX_VALUE_CHARS).collect();
        if skip > 0 {
            shown.insert(0, '…');
        }
        if text.chars().count() > skip + MAX_VALUE_CHARS {
            shown.push('…');
        }
        shown
    };
    (cut(old), cut(new))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_the_fields_that_differ() {
        for (old, new, expected) in [
            (json!({"a": 1}), json!({"a": 1}), &[] as &[&str]),
            (
                json!({"a": 1, "b": {"c": "x"}, "gone": true}),
                json!({"a": 2, "b": {"c": "y", "d": ""}}),
                &[
                    "a: 1 -> 2",
                    "b.c: x -> y",
                    "b.d: (none) -> \"\"",
                    "gone: true -> (none)",
                ],
            ),
            (
                json!({"labels": {"app.kubernetes.io/name": "a"}}),
                json!({"labels": {"app.kubernetes.io/name": "b"}}),
                &["labels[\"app.kubernetes.io/name\"]: a -> b"],
            ),
            (
                json!({"on": true, "n": 1}),
                json!({"on": "true", "n": "1"}),
                &["n: 1 -> \"1\"", "on: true -> \"true\""],
            ),
            (
                json!({"list": [1, 2, 3]}),
                json!({"list": [1, 4]}),
                &["list[1]: 2 -> 4", "list[2]: 3 -> (none)"],
            ),
            (
                json!({"containers": [{"name": "web", "image": "a"}]}),
                json!({"containers": [{"name": "proxy"}, {"name": "web", "image": "b"}]}),
                &[
                    "containers[proxy]: (none) -> {\"name\":\"proxy\"}",
                    "containers[web].image: a -> b",
                ],
            ),
            (
                json!({"containers": [{"name": "a"}, {"name": "b"}, {"name": "c"}]}),
                json!({"containers": [{"name": "b"}, {"name": "a"}]}),
                &[
                    "containers[c]: {\"name\":\"c\"} -> (none)",
                    "containers (order): [\"a\",\"b\"] -> [\"b\",\"a\"]",
                ],
            ),
            (
                json!({"ports": [{"name": "a", "port": 1}, {"port": 2}]}),
                json!({"ports": [{"name": "a", "port": 1}, {"port": 3}]}),
                &["ports[1].port: 2 -> 3"],
            ),
            (
                json!({"metadata": {}}),
                json!({"metadata": {"annotations": {LAST_APPLIED: "{}", "note": "n"}}}),
                &["metadata.annotations.note: (none) -> n"],
            ),
            (
                json!({"metadata": {}}),
                json!({"metadata": {"annotations": {LAST_APPLIED: "{}"}}}),
                &[],
            ),
        ] {
            assert_eq!(changed_fields(&old, &new), expected, "{old} {new}");
        }
    }

    #[test]
    fn never_shows_secret_values() {
        let secret = |rest: Value| {
            let mut secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s",
                "annotations": {LAST_APPLIED: format!("{rest}")}}});
            machinery::patch::merge_patch(&mut secret, &rest);
            secret
        };
        let same = secret(json!({"type": "Opaque", "data": {"a": "c2VjcmV0", "b": "c2VjcmV0"}}));
        for (other, expected) in [
            (
                json!({"type": "TLS", "data": {"a": "c2VjcmV0Mg==", "c": "c2VjcmV0"}}),
                &[
                    "data.a: changed, its value is not shown",
                    "data.b: removed, its value is not shown",
                    "data.c: added, its value is not shown",
                    "type: Opaque -> TLS",
                ] as &[&str],
            ),
            (
                json!({"type": "Opaque", "stringData": {"a": "secret"}}),
                &[
                    "data.a: removed, its value is not shown",
                    "data.b: removed, its value is not shown",
                    "stringData.a: added, its value is not shown",
                ],
            ),
            (
                json!({"type": "Opaque", "data": "c2VjcmV0"}),
                &["data: changed, its value is not shown"],
            ),
        ] {
            let other = secret(other);
            assert_eq!(changed_fields(&same, &other), expected);
            let fields = diff(&same, &other);
            let all: Vec<Value> = fields.iter().map(Field::to_value).collect();
            assert!(!json!(all).to_string().contains("c2VjcmV0"), "{all:?}");
        }
    }

    #[test]
    fn long_values_are_cut_where_they_differ() {
        let long = |end: &str| format!("{}{end}", "x".repeat(100));
        let line = &changed_fields(&json!({"a": long("old")}), &json!({"a": long("new")}))[0];
        assert_eq!(line, "a: …xxxxxxxxxxxxold -> …xxxxxxxxxxxxnew");
        let line = &changed_fields(&json!({"a": "b"}), &json!({"a": long("")}))[0];
        assert_eq!(*line, format!("a: b -> {}…", "x".repeat(48)));
        let line = &changed_fields(&json!({"a": "one\n"}), &json!({"a": "one\ntwo\n"}))[0];
        assert_eq!(line, "a: \"one\\n\" -> \"one\\ntwo\\n\"");
    }
}
