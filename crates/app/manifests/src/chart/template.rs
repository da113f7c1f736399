//! Turns a function that builds objects into a Helm template.
//!
//! The function is called for each combination of some conditions, and what differs is wrapped in `if`. Its objects may
//! hold `{{ EXPRESSION }}` in strings, `{{ range EXPRESSION }}` as a list item, and a field [`ACTION`].

use machinery::json::items;
use serde_json::{Value, json};

/// In an object: the `if` or `range` action that encloses it.
pub(super) const ACTION: &str = "$action";

/// A node under each combination of the conditions, as a bit set. It is null where it is absent.
type Cases<'a> = Vec<(usize, &'a Value)>;

pub(super) fn generate<const N: usize>(
    conditions: [&str; N],
    build: impl Fn([bool; N]) -> Vec<Value>,
) -> String {
    let built =
        Vec::from_iter((0..1 << N).map(|bits| json!(build(std::array::from_fn(|bit| bits >> bit & 1 == 1)))));
    let documents = align(&built.iter().enumerate().collect());
    documents
        .iter()
        .map(|it| node(&conditions, "---", 0, it))
        .collect()
}

/// Returns the cases of each item of a list. Items are matched by name, or else by content.
fn align<'a>(lists: &Cases<'a>) -> Vec<Cases<'a>> {
    let id = |it: &Value| {
        it.get("metadata")
            .or(it.get("name"))
            .map_or_else(|| it.clone(), |name| json!([it["kind"], name]))
    };
    let mut ids = Vec::new();
    for (_, list) in lists.iter().rev() {
        let mut next = 0;
        for item in items(list).map(id) {
            match ids[next..].iter().position(|it| *it == item) {
                Some(offset) => next += offset,
                None => ids.insert(next, item),
            }
            next += 1;
        }
    }
    let cases = |wanted: &Value| {
        lists
            .iter()
            .map(|(bits, list)| {
                (
                    *bits,
                    items(list).find(|it| id(it) == *wanted).unwrap_or(&Value::Null),
                )
            })
            .collect()
    };
    ids.iter().map(cases).collect()
}

/// `head` is `KEY:`, `-` or `---`.
fn node(conditions: &[&str], head: &str, depth: usize, cases: &Cases<'_>) -> String {
    let (indent, first) = ("  ".repeat(depth), cases[0].1);
    let action = |text: &str| format!("{indent}{{{{- {text} }}}}\n");
    let enclose = |text: &str, body: String| action(text) + &body + &action("end");
    let is_alike =
        |a: &Value, b: &Value| a.is_object() && b.is_object() || a.is_array() && b.is_array() || a == b;
    let matters = |bit: &usize| {
        cases
            .iter()
            .any(|a| cases.iter().any(|b| a.0 ^ b.0 == 1 << bit && !is_alike(a.1, b.1)))
    };
    if let Some(bit) = (0..conditions.len()).find(matters) {
        let (set, unset): (Cases<'_>, Cases<'_>) = cases.iter().partition(|it| it.0 >> bit & 1 == 1);
        let ([set, unset], condition) = (
            [set, unset].map(|it| node(conditions, head, depth, &it)),
            conditions[bit],
        );
        return match (set.is_empty(), unset.is_empty()) {
            (true, _) => enclose(&format!("if not {condition}"), unset),
            (_, true) => enclose(&format!("if {condition}"), set),
            _ => enclose(&format!("if {condition}"), set + &action("else") + &unset),
        };
    }
    let is_constant = cases.iter().all(|it| it.1 == first) && !first.to_string().contains("{{");
    let inner = depth + usize::from(head != "---");
    let body: String = match first {
        Value::Null => return String::new(),
        Value::String(text) if text.starts_with("{{ range ") => {
            return enclose(
                &text[3..text.len() - 3],
                format!("{indent}- {{{{ toJson . }}}}\n"),
            );
        }
        Value::String(text) if !is_constant => {
            return format!("{indent}{head} {{{{ {} | toJson }}}}\n", expression(text));
        }
        Value::Array(list) if !is_constant || list.iter().any(Value::is_object) => align(cases)
            .iter()
            .map(|it| node(conditions, "-", inner, it))
            .collect(),
        Value::Object(fields) if !is_constant || !fields.is_empty() => {
            let keys = std::collections::BTreeSet::from_iter(
                cases
                    .iter()
                    .filter_map(|it| it.1.as_object())
                    .flat_map(|it| it.keys()),
            );
            let field = |key: &String| {
                node(
                    conditions,
                    &format!("{key}:"),
                    inner,
                    &cases.iter().map(|it| (it.0, &it.1[key])).collect(),
                )
            };
            keys.into_iter().filter(|it| *it != ACTION).map(field).collect()
        }
        Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_) | Value::Object(_) => {
            return format!("{indent}{head} {first}\n");
        }
    };
    let text = match body.trim_start() {
        body if head == "-" && !body.starts_with("{{") => format!("{indent}- {body}"),
        _ => format!("{indent}{head}\n{body}"),
    };
    first[ACTION]
        .as_str()
        .map_or(text.clone(), |it| enclose(it, text))
}

/// Returns the pipeline that yields a string with placeholders.
fn expression(text: &str) -> String {
    // A list that is embedded as JSON.
    let text = text
        .replace("[\"{{ range ", "{{ toJson ")
        .replace(" }}\"]", " }}");
    let parts = Vec::from_iter(text.split("{{ ").flat_map(|it| it.split(" }}")));
    if let ["", whole, ""] = parts[..] {
        return whole.to_owned();
    }
    let operands = parts.iter().enumerate().filter(|it| !it.1.is_empty());
    let operands = operands.map(|(index, it)| {
        if index % 2 == 1 {
            format!("({it})")
        } else {
            json!(it).to_string()
        }
    });
    format!("print {}", Vec::from_iter(operands).join(" "))
}
