//! Compares CEL rules with results recorded from kube-apiserver 1.34 (`tests/realkube/record-cel.py`).
//!
//! Each rule of `data/cel.jsonl` is added to the schema of `data/cel-subject.json`. If kube-apiserver rejected the
//! CRD, the record has the error in `refused`. Otherwise it has an `answer` and an `estimate`. The `answer` is the
//! rule's result for the subject's value. The `estimate` is the factor by which a million evaluations exceed the cost
//! budget, which reveals the rule's exact cost.
//!
//! Rules use `self.show[TEXT]` to expose a computed value: the lookup fails with a message that contains the text.

use machinery::cel::Budget;
use machinery::schema::{Schema, structural_problems};
use serde_json::{Value, json};

/// Message prefixes that are followed by a parser's error, which differs between Go and Rust.
const PARSER_ERROR_PREFIXES: [&str; 4] = [
    "Syntax error",
    "error parsing regexp",
    "during conversion from string",
    "IP Address",
];

fn schema(subject: &Value, rule: &str, max_items: u64) -> Value {
    let mut item = subject["schema"].clone();
    item["x-kubernetes-validations"] = json!([{"rule": rule, "message": "false"}]);
    json!({"type": "object", "properties": {"spec": {"type": "array", "maxItems": max_items, "items": item}}})
}

fn text_after<'a>(message: &'a str, marker: &str) -> &'a str {
    message.split_once(marker).map_or(message, |(_, rest)| rest)
}

fn evaluate(subject: &Value, rule: &str) -> Value {
    let single_item = schema(subject, rule, 1);
    if let Some(cause) = structural_problems(&single_item, "", &mut Budget::default()).first() {
        return json!({"refused": text_after(&cause.message, "\"}: ")});
    }
    let cost_errors = structural_problems(
        &schema(subject, &format!("[] == [] && ({rule}\n)"), 1_000_000),
        "",
        &mut Budget::default(),
    );
    let parsed = Schema::from_openapi(&single_item).expect("the schema passed validation");
    let causes = parsed.validate(&json!({"spec": [subject["value"]]}));
    json!({
        "estimate": text_after(&cost_errors[0].message, "factor of ").split(" (").next(),
        "answer": causes.first().map_or("true", |cause| text_after(&cause.message, "\"object\": ")),
    })
}

fn comparable_message(message: &Value) -> Option<&str> {
    let message = message.as_str()?;
    let prefix_ends = PARSER_ERROR_PREFIXES
        .iter()
        .filter_map(|marker| Some(message.find(marker)? + marker.len()));
    Some(&message[..prefix_ends.min().unwrap_or(message.len())])
}

#[test]
fn rejections_costs_and_results_match_kube_apiserver() {
    let subject: Value = serde_json::from_str(include_str!("../data/cel-subject.json")).unwrap();
    let mut differences = Vec::new();
    for line in include_str!("../data/cel.jsonl").lines() {
        let recorded: Value = serde_json::from_str(line).unwrap();
        let actual = evaluate(&subject, recorded["rule"].as_str().unwrap());
        // Both servers reject this rule, but our message differs because we declare `reverse` for lists (see
        // docs/reference/kube-apiserver.md).
        if recorded["rule"] == "self.show[self.s.reverse()]" && actual["refused"].is_string() {
            continue;
        }
        let differs =
            |field: &&str| comparable_message(&actual[field]) != comparable_message(&recorded[field]);
        if ["refused", "estimate", "answer"].iter().any(differs) {
            differences.push(format!("{recorded}\n  actual: {actual}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
