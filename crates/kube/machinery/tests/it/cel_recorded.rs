//! Rules in CEL against what kube-apiserver 1.34 said of them (`tests/realkube/record-cel.py`).
//!
//! Each rule of `data/cel.jsonl` is put on the schema of `data/cel-subject.json`. Either the definition was `refused`, or
//! there is the `answer` for the subject's value, and the `estimate`: by how much the rule exceeds the budget when it is
//! asked a million times, which tells its cost to the unit. `self.show[TEXT]` fails with a message that holds the text.

use machinery::cel::Budget;
use machinery::schema::{Schema, structural_problems};
use serde_json::{Value, json};

/// Behind these, Kubernetes passes on the words of a parser of Go's, and we those of ours.
const OWN_WORDS: [&str; 4] = [
    "Syntax error",
    "error parsing regexp",
    "during conversion from string",
    "IP Address",
];

fn schema(subject: &Value, rule: &str, times: u64) -> Value {
    let mut item = subject["schema"].clone();
    item["x-kubernetes-validations"] = json!([{"rule": rule, "message": "false"}]);
    json!({"type": "object", "properties": {"spec": {"type": "array", "maxItems": times, "items": item}}})
}

fn behind<'a>(message: &'a str, mark: &str) -> &'a str {
    message.split_once(mark).map_or(message, |(_, rest)| rest)
}

fn answers(subject: &Value, rule: &str) -> Value {
    let once = schema(subject, rule, 1);
    if let Some(cause) = structural_problems(&once, "", &mut Budget::default()).first() {
        return json!({"refused": behind(&cause.message, "\"}: ")});
    }
    let often = structural_problems(
        &schema(subject, &format!("[] == [] && ({rule}\n)"), 1_000_000),
        "",
        &mut Budget::default(),
    );
    let read = Schema::from_openapi(&once).expect("it was accepted");
    let causes = read.validate(&json!({"spec": [subject["value"]]}));
    json!({
        "estimate": behind(&often[0].message, "factor of ").split(" (").next(),
        "answer": causes.first().map_or("true", |cause| behind(&cause.message, "\"object\": ")),
    })
}

fn comparable(message: &Value) -> Option<&str> {
    let message = message.as_str()?;
    let ends = OWN_WORDS
        .iter()
        .filter_map(|mark| Some(message.find(mark)? + mark.len()));
    Some(&message[..ends.min().unwrap_or(message.len())])
}

#[test]
fn rules_are_refused_priced_and_answered_as_by_kubernetes() {
    let subject: Value = serde_json::from_str(include_str!("../data/cel-subject.json")).unwrap();
    let mut differences = Vec::new();
    for line in include_str!("../data/cel.jsonl").lines() {
        let recorded: Value = serde_json::from_str(line).unwrap();
        let ours = answers(&subject, recorded["rule"].as_str().unwrap());
        // Refused here too, but `reverse` is not undeclared: lists have it (see docs/differences.md).
        if recorded["rule"] == "self.show[self.s.reverse()]" && ours["refused"].is_string() {
            continue;
        }
        let differs = |field: &&str| comparable(&ours[field]) != comparable(&recorded[field]);
        if ["refused", "estimate", "answer"].iter().any(differs) {
            differences.push(format!("{recorded}\n  here: {ours}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
