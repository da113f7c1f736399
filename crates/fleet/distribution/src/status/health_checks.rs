//! The user's health rules for custom kinds, in the form of Flux's `healthCheckExprs`.

use fleet_api::annotations::HEALTH_CHECKS;
use fleet_api::apps::{Description, ManifestStatusView};
use fleet_api::entry::Entry;
use machinery::cel::{Binding, Budget, Program};
use machinery::json::{entries, items, text};
use machinery::meta;
use serde_json::{Value, json};

use super::report::FeedReport;
use crate::feed::Feed;
use crate::rows::Content;

/// In the order of evaluation.
const EXPRESSIONS: [&str; 3] = ["inProgress", "failed", "current"];

/// Validates a YAML list of rules.
///
/// # Errors
/// Names the first invalid rule and field.
pub fn validate_health_checks(yaml: &str) -> Result<(), String> {
    for (index, rule) in items(&parse(yaml)?).enumerate() {
        for field in EXPRESSIONS.into_iter().filter(|it| !rule[it].is_null()) {
            Program::parse(text(&rule[field]))
                .map_err(|error| format!("health check {index}: {field}: {}: {error}", rule[field]))?;
        }
    }
    Ok(())
}

fn parse(yaml: &str) -> Result<Value, String> {
    let rules = codec::yaml::parse(yaml)
        .map_err(|error| format!("health checks: {error}"))?
        .pop()
        .unwrap_or_default();
    if !rules.is_array() && !rules.is_null() {
        return Err("health checks: expected a list".to_owned());
    }
    let required = ["apiVersion", "kind", "current"];
    for (index, rule) in items(&rules).enumerate() {
        if let Some((field, _)) =
            entries(rule).find(|it| !required.iter().chain(&EXPRESSIONS).any(|known| *known == it.0))
        {
            return Err(format!("health check {index}: unknown field {field:?}"));
        }
        if let Some(field) = required.iter().find(|it| !rule[it].is_string()) {
            return Err(format!("health check {index}: {field} is required"));
        }
    }
    Ok(rules)
}

/// Returns the rules of a Subscription or Description if one may be for this feed's kind.
pub fn rules_naming<'a>(object: &'a Value, feed: &Feed) -> Option<&'a str> {
    meta::annotation(object, HEALTH_CHECKS).filter(|it| it.contains(&feed.kind))
}

/// Judges an entry of a Description's `manifestStatuses`, if there is a rule for its kind.
pub(super) fn evaluate(
    feed: &Feed,
    entry: ManifestStatusView<'_>,
    description: &Value,
    content: &Content,
) -> Option<FeedReport> {
    let report = |cause: Option<String>, has_failed| {
        Some(FeedReport {
            cause,
            has_failed,
            ..FeedReport::default()
        })
    };
    let rules = match parse(rules_naming(description, feed)?) {
        Ok(rules) => rules,
        Err(problem) => return report(Some(format!("cannot be judged: {problem}")), true),
    };
    let rule = items(&rules)
        .find(|it| it["kind"] == feed.kind && meta::gvk(it).group == meta::gvk(entry.json()).group)?;
    let raw = content
        .find(feed)
        .map(|(_, position)| Description::view(description).spec().raw().at(position));
    let mut object = match raw.map(Entry::read) {
        Some(Ok(Entry::Object(object))) => object,
        // The controllers are about to render it inline.
        Some(Ok(Entry::Reference(_))) => {
            return report(
                Some("has not been judged by its health check yet".to_owned()),
                false,
            );
        }
        Some(Ok(Entry::Sealed(_)) | Err(_)) | None => feed.to_value(),
    };
    meta::ensure_metadata(&mut object)
        .insert("generation".to_owned(), json!(entry.generation().unwrap_or(1)));
    object["status"] = entry.observed_status().clone();
    let usual = ["apiVersion", "kind", "metadata", "spec", "status"];
    let others = entries(&object)
        .map(|it| it.0.as_str())
        .filter(|it| !usual.contains(it));
    let variables = Vec::from_iter(
        usual
            .into_iter()
            .chain(others)
            .map(|it| (it, Binding::Value(&object[it]))),
    );
    for field in EXPRESSIONS.into_iter().filter(|it| !rule[it].is_null()) {
        let expression = text(&rule[field]).trim();
        match Program::parse(expression).and_then(|it| it.evaluate(&variables, None, &mut Budget::default()))
        {
            Ok(Value::Bool(false)) => {}
            Ok(Value::Bool(true)) => {
                return report(
                    (field != "current").then(|| format!("meets its health check {field}: {expression}")),
                    field == "failed",
                );
            }
            Ok(_) => {
                return report(
                    Some(format!("cannot be judged: health check {field} is not a boolean")),
                    true,
                );
            }
            // A field is usually missing only until the object's controller has written it.
            Err(error) => {
                return report(
                    Some(format!("cannot be judged yet: health check {field}: {error}")),
                    false,
                );
            }
        }
    }
    report(
        Some(format!(
            "does not meet its health check current: {}",
            text(&rule["current"]).trim()
        )),
        false,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_true_expression_decides() {
        let rules = "- apiVersion: db.io/v2\n  kind: Db\n  inProgress: status.seen != metadata.generation\n  \
                     failed: status.state == 'lost'\n  current: status.state == 'up'";
        assert_eq!(validate_health_checks(rules), Ok(()));
        let description = json!({"metadata": {"annotations": {HEALTH_CHECKS: rules}}});
        for (status, expected) in [
            (json!({"seen": 2, "state": "up"}), (true, false)),
            (json!({"seen": 2, "state": "lost"}), (false, true)),
            (json!({"seen": 1, "state": "lost"}), (false, false)),
            (json!({"seen": 2, "state": "starting"}), (false, false)),
            (json!({}), (false, false)),
        ] {
            let entry = json!({"apiVersion": "db.io/v1", "kind": "Db", "name": "a", "generation": 2, "observedStatus": status});
            let report = evaluate(
                &Feed::from_value(&entry),
                fleet_api::apps::ManifestStatus::view(&entry),
                &description,
                &crate::rows::DescriptionRow::new(&description).state.content,
            )
            .unwrap();
            assert_eq!((report.is_available(), report.has_failed), expected, "{status}");
        }
        for (from, to) in [("failed", "faild"), ("== 'up'", "=="), ("kind: Db", "")] {
            assert!(
                validate_health_checks(&rules.replace(from, to))
                    .unwrap_err()
                    .starts_with("health check 0: ")
            );
        }
    }
}
