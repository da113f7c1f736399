//! How two scrubbed answers differ, and which differences are deliberate (`deliberate.yaml`).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use serde::Deserialize;
use serde_json::Value;

use crate::server::Answer;
use crate::session::Step;
use crate::{Kind, crate_path, documents, items, text};

/// How much of answers is compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// Code, reason, the types and fields of causes, and the object.
    Meaning,
    /// Messages and warnings too.
    Wording,
}

/// One way in which two answers differ.
#[derive(Debug, Clone)]
pub(crate) struct Difference {
    /// The same for differences that likely have one cause.
    pub(crate) signature: String,
    pub(crate) real: String,
    pub(crate) ours: String,
}

/// Differences that do not fail a run.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Known {
    /// Of which kinds; none for all.
    #[serde(default)]
    pub(crate) kinds: Vec<String>,
    /// `*` stands for any text.
    signatures: Vec<String>,
    /// What the real server must have said, if that matters.
    real: Option<String>,
    /// What ours must have said.
    ours: Option<String>,
    /// What a request so far must look like, if that matters. Such a difference in an object ends its sequence.
    pub(crate) sent: Option<String>,
    pub(crate) reason: String,
}

impl Known {
    fn covers(&self, kind: &Kind, steps: &[Step], difference: &Difference) -> bool {
        (self.kinds.is_empty() || self.kinds.iter().any(|word| kind.is(word)))
            && self
                .signatures
                .iter()
                .any(|pattern| matches(pattern, &difference.signature))
            && self
                .real
                .as_ref()
                .is_none_or(|pattern| matches(pattern, &difference.real))
            && self
                .ours
                .as_ref()
                .is_none_or(|pattern| matches(pattern, &difference.ours))
            && self
                .sent
                .as_ref()
                .is_none_or(|pattern| steps.iter().any(|step| matches(pattern, &step.to_string())))
    }
}

/// Compares answers.
#[derive(Debug)]
pub struct Judge {
    depth: Depth,
    pub(crate) known: Vec<Known>,
}

impl Judge {
    /// Reads the known differences.
    ///
    /// # Errors
    /// If their file is ill-formed.
    pub fn new(depth: Depth) -> Result<Self> {
        let list = documents(&crate_path("deliberate.yaml"))?.pop();
        let known = serde_json::from_value(list.unwrap_or_default())?;
        Ok(Self { depth, known })
    }

    /// The differences that are faults, and the places in the list of those that are known.
    pub(crate) fn compare(
        &self,
        kind: &Kind,
        steps: &[Step],
        real: &Answer,
        ours: &Answer,
    ) -> (Vec<Difference>, BTreeSet<usize>) {
        let (mut faults, mut excused) = (differences(real, ours, self.depth), BTreeSet::new());
        faults.retain(|difference| {
            let entry = self
                .known
                .iter()
                .position(|entry| entry.covers(kind, steps, difference));
            excused.extend(entry);
            entry.is_none()
        });
        (faults, excused)
    }
}

fn matches(pattern: &str, text: &str) -> bool {
    let Some((head, tail)) = pattern.split_once('*') else {
        return pattern == text;
    };
    let rest = text.strip_prefix(head);
    rest.is_some_and(|rest| {
        (0..=rest.len())
            .filter_map(|at| rest.get(at..))
            .any(|rest| matches(tail, rest))
    })
}

fn differences(real: &Answer, ours: &Answer, depth: Depth) -> Vec<Difference> {
    let mut found = Vec::new();
    let told = |signature: String| Difference {
        signature,
        real: summary(real),
        ours: summary(ours),
    };
    if real.code != ours.code {
        let why = gist(if real.is_success() { ours } else { real });
        return vec![told(format!("code {} here {}: {why}", real.code, ours.code))];
    }
    if real.is_success() {
        values("", Some(&real.body), Some(&ours.body), &mut found);
    } else if real.body["reason"] != ours.body["reason"] {
        found.push(told(format!(
            "reason {} here {}: {}",
            real.body["reason"],
            ours.body["reason"],
            gist(real)
        )));
    } else {
        let (wanted, given) = (causes(real), causes(ours));
        let lacking = wanted
            .difference(&given)
            .next()
            .map(|cause| format!("cause lacking: {}", general(cause)));
        let surplus = given
            .difference(&wanted)
            .next()
            .map(|cause| format!("cause surplus: {}", general(cause)));
        found.extend(lacking.or(surplus).map(told));
        if depth == Depth::Wording && found.is_empty() && messages(real) != messages(ours) {
            found.push(told(format!("message: {}", gist(real))));
        }
    }
    if depth == Depth::Wording {
        let [wanted, given] = [real, ours].map(|answer| answer.warnings.iter().collect::<BTreeSet<_>>());
        found.extend(
            wanted
                .symmetric_difference(&given)
                .next()
                .map(|warning| Difference {
                    signature: format!("warning: {}", plain_words(warning)),
                    real: real.warnings.join(" "),
                    ours: ours.warnings.join(" "),
                }),
        );
    }
    let mut seen = BTreeSet::new();
    found.retain(|difference| seen.insert(difference.signature.clone()));
    found
}

fn summary(answer: &Answer) -> String {
    let message = if answer.is_success() {
        ""
    } else {
        text(&answer.body["message"])
    };
    format!("{} {message}", answer.code)
}

fn causes(answer: &Answer) -> BTreeSet<String> {
    // One without a type only repeats the message.
    let causes = items(&answer.body["details"]["causes"])
        .iter()
        .filter(|cause| !text(&cause["reason"]).is_empty());
    causes
        .map(|cause| format!("{} {}", text(&cause["reason"]), text(&cause["field"])))
        .collect()
}

/// The messages of the causes, whose order is often that of a hash map; without causes that of the whole.
fn messages(answer: &Answer) -> BTreeSet<&str> {
    match items(&answer.body["details"]["causes"]) {
        [] => [text(&answer.body["message"])].into(),
        causes => causes.iter().map(|cause| text(&cause["message"])).collect(),
    }
}

/// What a refusal is about, without its particulars.
fn gist(answer: &Answer) -> String {
    match causes(answer).first() {
        Some(cause) => general(cause),
        None => plain_words(text(&answer.body["message"])),
    }
}

fn plain_words(message: &str) -> String {
    let words = message.split(' ').map(|word| word.trim_end_matches([':', ',']));
    let plain =
        words.filter(|word| !word.is_empty() && word.chars().all(|letter| letter.is_ascii_lowercase()));
    plain.take(12).collect::<Vec<_>>().join(" ")
}

/// A field's path without indexes and keys.
fn general(path: &str) -> String {
    path.split(['[', ']']).step_by(2).collect::<Vec<_>>().join("[]")
}

fn values(path: &str, real: Option<&Value>, ours: Option<&Value>, found: &mut Vec<Difference>) {
    if real == ours {
        return;
    }
    if path.ends_with(".metadata.managedFields") && real.is_some() {
        let before = found.len();
        managers(real.map_or(&[], items), ours.map_or(&[], items), found);
        if found.len() > before || real.map(|list| items(list).len()) == ours.map(|list| items(list).len()) {
            return;
        }
    }
    if let (Some(Value::Object(real)), Some(Value::Object(ours))) = (real, ours) {
        let is_alike = !path.is_empty() || real.get("kind") == ours.get("kind");
        let keys: BTreeSet<_> = real
            .keys()
            .chain(ours.keys())
            .filter(|key| is_alike || *key == "kind")
            .collect();
        for key in keys {
            values(&format!("{path}.{key}"), real.get(key), ours.get(key), found);
        }
    } else if let (Some(Value::Array(real)), Some(Value::Array(ours))) = (real, ours)
        && real.len() == ours.len()
    {
        let path = if path == ".items" {
            String::new()
        } else {
            format!("{path}[]")
        };
        real.iter()
            .zip(ours)
            .for_each(|(real, ours)| values(&path, Some(real), Some(ours), found));
    } else {
        found.push(difference("field", path, real, ours));
    }
}

fn difference(what: &str, path: &str, real: Option<&Value>, ours: Option<&Value>) -> Difference {
    let how = match (real, ours) {
        (None, _) => "surplus",
        (_, None) => "lacking",
        (Some(_), Some(_)) => "differs",
    };
    let [real, ours] = [real, ours].map(|value| value.map_or_else(|| "nothing".to_owned(), Value::to_string));
    Difference {
        signature: format!("{what} {how}: {path}"),
        real,
        ours,
    }
}

/// Entries are matched by whose they are: their order goes by the second in which each was written.
fn managers(real: &[Value], ours: &[Value], found: &mut Vec<Difference>) {
    let [real, ours] = [real, ours].map(|entries| {
        let id = |entry: &Value| {
            ["operation", "subresource", "manager", "apiVersion"].map(|field| text(&entry[field]).to_owned())
        };
        entries
            .iter()
            .map(|entry| (id(entry), entry))
            .collect::<BTreeMap<_, _>>()
    });
    for id in real.keys().chain(ours.keys()).collect::<BTreeSet<_>>() {
        let (real, ours) = (real.get(id).copied(), ours.get(id).copied());
        let how = format!("{}/{}", id[0], id[1]);
        let Some((real, ours)) = real.zip(ours) else {
            found.push(difference("manager", &format!("{how} {}", id[2]), real, ours));
            continue;
        };
        for field in ["time", "fieldsType"] {
            values(
                &format!("managedFields {how} {field}"),
                real.get(field),
                ours.get(field),
                found,
            );
        }
        found.extend(owned(
            &format!("{how} "),
            real.get("fieldsV1"),
            ours.get("fieldsV1"),
        ));
    }
}

/// The first difference between two sets of fields.
fn owned(path: &str, real: Option<&Value>, ours: Option<&Value>) -> Option<Difference> {
    let (Some(Value::Object(wanted)), Some(Value::Object(given))) = (real, ours) else {
        return (real != ours).then(|| difference("ownership", path, real, ours));
    };
    let key = wanted
        .keys()
        .chain(given.keys())
        .find(|key| wanted.get(*key) != given.get(*key))?;
    let path = match key.strip_prefix("f:") {
        Some(field) => format!("{path}.{field}"),
        None if key == "." => format!("{path} itself"),
        None => format!("{path}[]"),
    };
    owned(&path, wanted.get(key), given.get(key))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_part_of_an_answer_counts() {
        let refusal = |field: &str| json!({"details": {"causes": [{"reason": "Bad", "field": field}]}});
        let owning = |fields: Value| json!({"metadata": {"managedFields": [{"operation": "Apply", "fieldsV1": fields}]}});
        for (real, ours, expected) in [
            ((200, json!({"a": 1})), (200, json!({"a": 1})), ""),
            (
                (422, refusal("a[0].b")),
                (200, json!({})),
                "code 422 here 200: Bad a[].b",
            ),
            (
                (422, refusal("a[0]")),
                (422, refusal("a[1]")),
                "cause lacking: Bad a[]",
            ),
            (
                (409, json!({"reason": "A"})),
                (409, json!({})),
                "reason \"A\" here null: ",
            ),
            (
                (200, json!({"a": [{"b": null}]})),
                (200, json!({"a": [{}]})),
                "field lacking: .a[].b",
            ),
            (
                (200, owning(json!({}))),
                (200, owning(json!({"f:a": {}}))),
                "ownership surplus: Apply/ .a",
            ),
        ] {
            let [real, ours] = [real, ours].map(|(code, body)| Answer {
                code,
                body,
                warnings: Vec::new(),
            });
            let found = differences(&real, &ours, Depth::Meaning);
            assert_eq!(
                found.into_iter().map(|found| found.signature).collect::<String>(),
                expected
            );
        }
    }
}
