//! Compares patches, quantities, selectors and schemas with results for random input, recorded from k8s.io/apimachinery
//! and apiextensions-apiserver v0.34.0 (`tests/data/*.jsonl`, one case per line). `RECORDINGS` may name a folder with
//! larger recordings of the same names.

#![expect(
    clippy::disallowed_methods,
    reason = "the tests may read larger recordings from disk"
)]

use machinery::patch::{json_merge_diff, json_patch, merge_patch, strategic_diff, strategic_merge};
use machinery::quantity::Quantity;
use machinery::schema::Schema;
use machinery::selector::{FieldSelector, LabelSelector};
use machinery::{Gvk, builtin};
use serde_json::Value;

fn load_cases(name: &str, committed: &str) -> Vec<Value> {
    let text = std::env::var("RECORDINGS")
        .ok()
        .and_then(|folder| std::fs::read_to_string(format!("{folder}/{name}.jsonl")).ok())
        .unwrap_or_else(|| committed.to_owned());
    text.lines()
        .map(|line| serde_json::from_str(line).expect("JSON"))
        .collect()
}

/// Runs over all cases and shows the first few that differ.
/// `run` returns pairs of actual and expected results.
fn check(name: &str, committed: &str, run: impl Fn(&Value) -> Vec<(String, String)>) {
    let mut mismatches = Vec::new();
    let cases = load_cases(name, committed);
    assert!(!cases.is_empty());
    for case in &cases {
        for (actual, expected) in run(case) {
            if actual != expected {
                mismatches.push(format!("case {case}\ngot  {actual}\nwant {expected}\n"));
            }
        }
    }
    let first_mismatches: Vec<&str> = mismatches.iter().take(5).map(String::as_str).collect();
    assert!(
        mismatches.is_empty(),
        "{} of {} differ:\n{}",
        mismatches.len(),
        cases.len(),
        first_mismatches.join("\n")
    );
}

/// Removes the directives and nulls that Kubernetes leaves in items that it adds verbatim.
fn strip_directives(value: &Value) -> Value {
    match value {
        Value::Object(map) => map
            .iter()
            .filter(|(key, value)| !key.starts_with('$') && !value.is_null())
            .map(|(key, value)| (key.clone(), strip_directives(value)))
            .collect(),
        Value::Array(items) => items.iter().map(strip_directives).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value.clone(),
    }
}

/// Sorts lists, so that a comparison ignores the two cases in which our order differs from Kubernetes'. Lists of
/// scalars are always sorted, because Kubernetes ignores a pure reordering of them. Lists of objects are sorted only
/// with `include_object_lists`: after a deletion, Kubernetes orders them by an array that it has already overwritten.
fn sort_lists(value: &Value, include_object_lists: bool) -> Value {
    match value {
        Value::Object(map) => map
            .iter()
            .map(|(key, value)| (key.clone(), sort_lists(value, include_object_lists)))
            .collect(),
        Value::Array(items) => {
            let mut items: Vec<Value> = items
                .iter()
                .map(|item| sort_lists(item, include_object_lists))
                .collect();
            if include_object_lists || items.iter().all(|item| !item.is_object()) {
                items.sort_by_key(Value::to_string);
            }
            Value::Array(items)
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value.clone(),
    }
}

#[test]
fn strategic_patches() {
    let deployment_schema = builtin::schema(&Gvk::new("apps/v1", "Deployment")).expect("a built-in kind");
    check("strategic", include_str!("../data/strategic.jsonl"), |case| {
        let [original, modified, current] = ["original", "modified", "current"].map(|name| &case[name]);
        let mut results = Vec::new();
        let has_deletions = case["patch"].to_string().contains("\"$patch\":\"delete\"");
        let normalize = |value: &Value| sort_lists(&strip_directives(value), has_deletions).to_string();
        let format_result = |value: Result<Value, _>| match value {
            Ok(value) => normalize(&value),
            Err(error) => format!("{error:?}"),
        };
        if case["error"].is_null() {
            let expected = normalize(&case["result"]);
            results.push((
                format_result(strategic_merge(current, &case["patch"], deployment_schema)),
                expected.clone(),
            ));
            let patch = strategic_diff(original, modified, current, deployment_schema).expect("a patch");
            results.push((
                format_result(strategic_merge(current, &patch, deployment_schema)),
                expected,
            ));
        }
        // `plain` is the result of using `modified` itself as the patch.
        if case["plainError"].is_null() {
            let expected = normalize(&case["plain"]);
            results.push((
                format_result(strategic_merge(current, modified, deployment_schema)),
                expected,
            ));
        }
        let mut with_recorded_patch = current.clone();
        merge_patch(&mut with_recorded_patch, &case["merge"]);
        let mut with_computed_patch = current.clone();
        merge_patch(
            &mut with_computed_patch,
            &json_merge_diff(original, modified, current),
        );
        results.push((with_computed_patch.to_string(), with_recorded_patch.to_string()));
        results
    });
}

#[test]
fn quantities() {
    // A case is `[input, canonical form or null if invalid, other quantity, comparison, sum, millis]`.
    check("quantity", include_str!("../data/quantity.jsonl"), |case| {
        let text = case[0].as_str().expect("a string");
        let Some(expected) = case[1].as_str() else {
            let actual = Quantity::parse(text).map_or("refused".to_owned(), |quantity| quantity.to_string());
            return vec![(actual, "refused".to_owned())];
        };
        let Ok(quantity) = Quantity::parse(text) else {
            return vec![("refused".to_owned(), expected.to_owned())];
        };
        let mut results = vec![(quantity.to_string(), expected.to_owned())];
        if let Some(other) = case[2].as_str() {
            let other = Quantity::parse(other).expect("a quantity");
            results.push(((quantity.cmp(&other) as i32).to_string(), case[3].to_string()));
            let sum = quantity.checked_add(&other).expect("no overflow").to_string();
            results.push((sum, case[4].as_str().expect("a string").to_owned()));
            if let Some(milli) = case[5].as_str().filter(|text| !text.is_empty()) {
                results.push((quantity.milli().to_string(), milli.to_owned()));
            }
        }
        results
    });
}

#[test]
fn json_patches() {
    // A case is `[document, patch, result, error]`.
    check("json-patch", include_str!("../data/json-patch.jsonl"), |case| {
        let actual = match json_patch(&case[0], &case[1]) {
            Ok(value) => value.to_string(),
            Err(error) => error.to_string(),
        };
        let expected = case[3]
            .as_str()
            .map_or_else(|| case[2].to_string(), ToOwned::to_owned);
        vec![(actual, expected)]
    });
}

#[test]
fn label_selectors() {
    // A case is `[input, canonical form, labels, whether they match]` or `[input, null, error]`.
    check("labels", include_str!("../data/labels.jsonl"), |case| {
        let text = case[0].as_str().expect("a string");
        match (LabelSelector::parse(text), case[1].as_str()) {
            (Ok(selector), Some(expected)) => vec![
                (selector.to_string(), expected.to_owned()),
                (selector.matches_labels(&case[2]).to_string(), case[3].to_string()),
            ],
            (Ok(selector), None) => vec![(selector.to_string(), case[2].to_string())],
            (Err(error), Some(expected)) => vec![(error.to_string(), expected.to_owned())],
            (Err(error), None) => vec![(error.to_string(), case[2].as_str().expect("a string").to_owned())],
        }
    });
}

#[test]
fn field_selectors() {
    // A case is `[input, canonical form]` or `[input, null, error]`.
    check("fields", include_str!("../data/fields.jsonl"), |case| {
        let text = case[0].as_str().expect("a string");
        match (FieldSelector::parse(text), case[1].as_str()) {
            (Ok(selector), Some(expected)) => vec![(selector.to_string(), expected.to_owned())],
            (Ok(selector), None) => vec![(selector.to_string(), case[2].to_string())],
            (Err(error), Some(expected)) => vec![(error.to_string(), expected.to_owned())],
            (Err(error), None) => vec![(error.to_string(), case[2].as_str().expect("a string").to_owned())],
        }
    });
}

#[test]
fn schemas() {
    check("schemas", include_str!("../data/schemas.jsonl"), |case| {
        let schema = Schema::from_openapi(&case["schema"]).expect("a schema");
        let mut object = case["object"].clone();
        let unknown = schema.prune(&mut object);
        let expected: Vec<String> = serde_json::from_value(case["unknown"].clone()).unwrap_or_default();
        schema.fill_defaults(&mut object);
        let mut problems: Vec<String> = schema
            .validate(&object)
            .into_iter()
            .map(|cause| format!("{} | {}: {}", cause.reason, cause.field, cause.message))
            .collect();
        problems.sort();
        let recorded: Vec<String> =
            serde_json::from_value(case["errors"].clone()).expect("a list of strings");
        vec![
            (unknown.join("\n"), expected.join("\n")),
            (object.to_string(), case["defaulted"].to_string()),
            (problems.join("\n"), recorded.join("\n")),
        ]
    });
}
