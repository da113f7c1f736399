//! Events of the core group and of `events.k8s.io`. Validation is stricter for `events.k8s.io`, but its errors still
//! use the core group's field names.

use serde_json::{Value, json};

use crate::formats::{dns_subdomain, path_segment, qualified_name};
use crate::{Dependents, Field, Strategy};

pub(crate) static EVENT: Strategy = Strategy {
    name: path_segment,
    validate: Some(validate),
    validate_update: Some(validate_update),
    convert: Some(convert),
    dependents: Dependents::None,
    create_on_update: true,
    ..Strategy::PLAIN
};

/// The fields whose names differ between the core group and `events.k8s.io`.
const RENAMED_FIELDS: &[(&str, &str)] = &[
    ("involvedObject", "regarding"),
    ("message", "note"),
    ("reportingComponent", "reportingController"),
    ("source", "deprecatedSource"),
    ("firstTimestamp", "deprecatedFirstTimestamp"),
    ("lastTimestamp", "deprecatedLastTimestamp"),
    ("count", "deprecatedCount"),
];
/// The deprecated fields of the core group's Event.
const DEPRECATED_FIELDS: [&str; 4] = ["firstTimestamp", "lastTimestamp", "count", "source"];
/// The other fields that identify an event.
const IDENTITY_FIELDS: [&str; 9] = [
    "involvedObject",
    "reason",
    "message",
    "type",
    "eventTime",
    "action",
    "related",
    "reportingController",
    "reportingInstance",
];

fn is_core(event: Field) -> bool {
    event.text_at("apiVersion") == "v1"
}

/// Translates a core group field name to the event's API group.
fn field_name(event: Field, core_name: &'static str) -> &'static str {
    let renamed = RENAMED_FIELDS
        .iter()
        .find(|(name, _)| *name == core_name && !is_core(event));
    renamed.map_or(core_name, |(_, new)| new)
}

fn field_by_core_name<'a>(event: &'a Field<'a>, core_name: &'static str) -> Field<'a> {
    event.at(field_name(*event, core_name)).reported_as(core_name)
}

fn validate(event: Field) {
    validate_namespace(event);
    if event.has("eventTime") {
        event
            .at(field_name(event, "reportingComponent"))
            .required()
            .or_empty()
            .is(qualified_name);
        for name in ["reportingInstance", "action", "reason"] {
            check_max_length(event.at(name).required(), 128);
        }
        check_max_length(field_by_core_name(&event, "message"), 1_024);
    }
    if is_core(event) {
        return;
    }
    if let Some(series) = event.get("series").filter(Field::changed) {
        let count = series.at("count");
        without_value(count).must(count.int() >= Some(2), "should be at least 2");
        series.at("lastObservedTime").required();
    }
    if !event.is_update() {
        event.at("metadata.name").optional().is(dns_subdomain);
        event.at("eventTime").required();
        let event_type = event.text_at("type");
        without_value(event.at("type")).must(
            matches!(event_type, "Normal" | "Warning"),
            format_args!("has invalid value: {event_type:.128}"),
        );
        for deprecated_field in DEPRECATED_FIELDS.map(|name| field_by_core_name(&event, name)) {
            without_value(deprecated_field).must(deprecated_field.is_empty(), "needs to be unset");
        }
    }
}

/// Checks that an event is in the namespace of its involved object, or in `default` if that object is cluster-scoped.
/// An event with `eventTime` may be in any namespace if the object is namespaced, and in `kube-system` too if it is
/// not.
fn validate_namespace(event: Field) {
    let (event_namespace, involved_object) = (
        event.text_at("metadata.namespace"),
        field_by_core_name(&event, "involvedObject"),
    );
    let involved_namespace = involved_object.at("namespace").or_empty();
    let is_valid_namespace = match involved_namespace.text() {
        "" => event_namespace == "default" || event_namespace == "kube-system" && event.has("eventTime"),
        involved_namespace => event_namespace == involved_namespace || event.has("eventTime"),
    };
    involved_namespace.must(is_valid_namespace, "does not match event.namespace");
}

/// Hides a field's value, because Event validation errors omit values.
fn without_value(field: Field) -> Field {
    field.with_value(&Value::Null).or_empty()
}

fn check_max_length(text: Field, limit: usize) {
    without_value(text).must(
        text.len() <= limit,
        format_args!("can have at most {limit} characters"),
    );
}

fn validate_update(event: Field) {
    for name in IDENTITY_FIELDS
        .into_iter()
        .chain(DEPRECATED_FIELDS)
        .filter(|_| !is_core(event))
    {
        let field = event.at(field_name(event, name));
        field
            .reported_as(name)
            .must(!field.changed(), "field is immutable");
    }
}

fn convert(event: &mut Value, api_version: &str) {
    let Some(map) = event.as_object_mut() else { return };
    for (core_name, new) in RENAMED_FIELDS {
        let (from, to) = if api_version == "v1" {
            (new, core_name)
        } else {
            (core_name, new)
        };
        if let Some(value) = map.remove(*from) {
            map.insert((*to).to_owned(), value);
        }
    }
    // The core group serializes these fields even when they are empty.
    if api_version == "v1" {
        for name in ["reportingComponent", "reportingInstance"] {
            map.entry(name).or_insert(json!(""));
        }
    } else {
        map.retain(|_, value| value != "");
    }
    map.insert("apiVersion".to_owned(), json!(api_version));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::rejections;

    fn event_with_count(count: u32) -> Value {
        json!({"apiVersion": "v1", "metadata": {"name": "e", "namespace": "a"}, "involvedObject": {"namespace": "a"},
            "type": "Normal", "message": "m", "count": count, "reportingComponent": "", "reportingInstance": ""})
    }

    fn to_events_v1(mut event: Value) -> Value {
        convert(&mut event, "events.k8s.io/v1");
        event
    }

    #[test]
    fn converts_both_ways() {
        let mut event = to_events_v1(event_with_count(2));
        assert_eq!(
            (&event["note"], &event["deprecatedCount"]),
            (&json!("m"), &json!(2))
        );
        convert(&mut event, "v1");
        assert_eq!(event, event_with_count(2));
    }

    #[test]
    fn shares_the_namespace_of_its_involved_object() {
        let mut event = event_with_count(1);
        assert_eq!(rejections(validate, &event, None), "");
        for involved_namespace in ["b", ""] {
            event["involvedObject"]["namespace"] = json!(involved_namespace);
            assert_eq!(
                rejections(validate, &event, None),
                "Invalid involvedObject.namespace"
            );
        }
    }

    #[test]
    fn only_core_events_may_have_a_count_without_a_series() {
        assert_eq!(
            rejections(validate_update, &event_with_count(2), Some(&event_with_count(1))),
            ""
        );
        let (old, new) = (
            to_events_v1(event_with_count(1)),
            to_events_v1(event_with_count(2)),
        );
        assert_eq!(rejections(validate_update, &new, Some(&old)), "Invalid count");
        assert_eq!(
            rejections(validate, &old, None),
            "Required eventTime, Invalid count"
        );
    }
}
