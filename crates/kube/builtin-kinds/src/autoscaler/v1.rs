//! Conversion to and from `autoscaling/v1`, which only has CPU utilization. Other fields round-trip through
//! annotations, as JSON in an older layout; one table serves both directions.

use machinery::json::{items, text};
use serde_json::{Map, Value, json};

use crate::paths::{edit, remove_fields_at};
use crate::{field_mut, list_mut, lookup, set_field};
use FieldType::{Fields, Labels, List, Number, Quantity, Text, Time};

const V1: &str = "autoscaling/v1";
pub(super) const V2: &str = "autoscaling/v2";
const TARGET_CPU_FIELD: &str = "targetCPUUtilizationPercentage";
const CURRENT_CPU_FIELD: &str = "currentCPUUtilizationPercentage";
const CURRENT_METRICS_ANNOTATION: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
/// The target CPU utilization of an autoscaler without metrics.
pub(super) const DEFAULT_CPU_UTILIZATION: i64 = 80;

#[derive(Clone, Copy)]
enum FieldType {
    Text,
    Number,
    Quantity,
    Time,
    Labels,
    List(&'static FieldType),
    Fields(&'static [FieldMapping]),
}

/// A field's name in an annotation, its path in v2, its type, and its default JSON.
type FieldMapping = (&'static str, &'static str, FieldType, Option<&'static str>);

const DEFAULT_ZERO: Option<&str> = Some("\"0\"");
const DEFAULT_NULL: Option<&str> = Some("null");

const fn same_name(name: &'static str, field_type: FieldType) -> FieldMapping {
    (name, name, field_type, None)
}

const REQUIREMENT: FieldType = Fields(&[
    same_name("key", Text),
    same_name("operator", Text),
    same_name("values", List(&Text)),
]);
const SELECTOR: FieldType = Fields(&[
    same_name("matchLabels", Labels),
    same_name("matchExpressions", List(&REQUIREMENT)),
]);
const REFERENCE: FieldType = Fields(&[
    same_name("kind", Text),
    same_name("name", Text),
    same_name("apiVersion", Text),
]);
const DESCRIBED_OBJECT: FieldMapping = ("target", "describedObject", REFERENCE, None);
const METRIC_NAME: FieldMapping = ("metricName", "metric.name", Text, None);
const METRIC_SELECTOR: FieldMapping = ("selector", "metric.selector", SELECTOR, None);
const EXTERNAL_METRIC_SELECTOR: FieldMapping = ("metricSelector", "metric.selector", SELECTOR, None);

const METRIC: FieldType = {
    const UTILIZATION: FieldMapping = (
        "targetAverageUtilization",
        "target.averageUtilization",
        Number,
        None,
    );
    const AVERAGE: FieldMapping = ("targetAverageValue", "target.averageValue", Quantity, None);
    const OBJECT: FieldType = Fields(&[
        DESCRIBED_OBJECT,
        METRIC_NAME,
        ("targetValue", "target.value", Quantity, DEFAULT_ZERO),
        METRIC_SELECTOR,
        ("averageValue", "target.averageValue", Quantity, None),
    ]);
    const EXTERNAL: FieldType = Fields(&[
        METRIC_NAME,
        EXTERNAL_METRIC_SELECTOR,
        ("targetValue", "target.value", Quantity, None),
        AVERAGE,
    ]);
    const RESOURCE: FieldType = Fields(&[same_name("name", Text), UTILIZATION, AVERAGE]);
    const CONTAINER: FieldType = Fields(&[
        same_name("name", Text),
        UTILIZATION,
        AVERAGE,
        same_name("container", Text),
    ]);
    Fields(&[
        same_name("type", Text),
        same_name("object", OBJECT),
        same_name("pods", Fields(&[METRIC_NAME, AVERAGE, METRIC_SELECTOR])),
        same_name("resource", RESOURCE),
        same_name("containerResource", CONTAINER),
        same_name("external", EXTERNAL),
    ])
};

const METRIC_STATUS: FieldType = {
    const UTILIZATION: FieldMapping = (
        "currentAverageUtilization",
        "current.averageUtilization",
        Number,
        None,
    );
    const AVERAGE: FieldMapping = (
        "currentAverageValue",
        "current.averageValue",
        Quantity,
        DEFAULT_ZERO,
    );
    const VALUE: FieldMapping = ("currentValue", "current.value", Quantity, DEFAULT_ZERO);
    const OBJECT: FieldType = Fields(&[
        DESCRIBED_OBJECT,
        METRIC_NAME,
        VALUE,
        METRIC_SELECTOR,
        ("averageValue", "current.averageValue", Quantity, None),
    ]);
    const EXTERNAL: FieldType = Fields(&[
        METRIC_NAME,
        EXTERNAL_METRIC_SELECTOR,
        VALUE,
        ("currentAverageValue", "current.averageValue", Quantity, None),
    ]);
    const RESOURCE: FieldType = Fields(&[same_name("name", Text), UTILIZATION, AVERAGE]);
    const CONTAINER: FieldType = Fields(&[
        same_name("name", Text),
        UTILIZATION,
        AVERAGE,
        same_name("container", Text),
    ]);
    Fields(&[
        same_name("type", Text),
        same_name("object", OBJECT),
        same_name("pods", Fields(&[METRIC_NAME, AVERAGE, METRIC_SELECTOR])),
        same_name("resource", RESOURCE),
        same_name("containerResource", CONTAINER),
        same_name("external", EXTERNAL),
    ])
};

const BEHAVIOR: FieldType = {
    const POLICY: FieldType = Fields(&[
        ("Type", "type", Text, None),
        ("Value", "value", Number, None),
        ("PeriodSeconds", "periodSeconds", Number, None),
    ]);
    const RULES: FieldType = Fields(&[
        (
            "StabilizationWindowSeconds",
            "stabilizationWindowSeconds",
            Number,
            DEFAULT_NULL,
        ),
        ("SelectPolicy", "selectPolicy", Text, DEFAULT_NULL),
        ("Policies", "policies", List(&POLICY), DEFAULT_NULL),
        ("Tolerance", "tolerance", Quantity, DEFAULT_NULL),
    ]);
    Fields(&[
        ("ScaleUp", "scaleUp", RULES, DEFAULT_NULL),
        ("ScaleDown", "scaleDown", RULES, DEFAULT_NULL),
    ])
};

const CONDITION: FieldType = Fields(&[
    same_name("type", Text),
    same_name("status", Text),
    ("lastTransitionTime", "lastTransitionTime", Time, DEFAULT_NULL),
    same_name("reason", Text),
    same_name("message", Text),
]);

/// The round-trip annotations, each with the v2 path of its value.
const ROUND_TRIP_ANNOTATIONS: [(&str, &str, FieldType); 4] = [
    (
        "autoscaling.alpha.kubernetes.io/metrics",
        "spec.metrics",
        List(&METRIC),
    ),
    (
        "autoscaling.alpha.kubernetes.io/behavior",
        "spec.behavior",
        BEHAVIOR,
    ),
    (
        CURRENT_METRICS_ANNOTATION,
        "status.currentMetrics",
        List(&METRIC_STATUS),
    ),
    (
        "autoscaling.alpha.kubernetes.io/conditions",
        "status.conditions",
        List(&CONDITION),
    ),
];

impl FieldType {
    /// Encodes a v2 value for an annotation, with its fields in table order.
    fn encode(self, value: &Value) -> String {
        match self {
            Text | Number | Quantity | Time | Labels => value.to_string(),
            List(field_type) => {
                let items: Vec<String> = items(value).map(|item| field_type.encode(item)).collect();
                format!("[{}]", items.join(","))
            }
            Fields(mappings) => {
                let field = |&(name, path, field_type, default_json): &FieldMapping| {
                    let value = lookup(value, path);
                    let json = if value.is_null() {
                        default_json?.to_owned()
                    } else {
                        field_type.encode(value)
                    };
                    Some(format!("\"{name}\":{json}"))
                };
                format!(
                    "{{{}}}",
                    mappings.iter().filter_map(field).collect::<Vec<_>>().join(",")
                )
            }
        }
    }

    /// Decodes an annotation's value into its v2 form. Returns `None` for a malformed value, which must not reach the
    /// v2 object because v2 clients could not read it.
    fn decode(self, value: &Value) -> Option<Value> {
        match self {
            Text => value.as_str().map(Value::from),
            Number => i32::try_from(value.as_i64()?).ok().map(Value::from),
            Quantity => Some(
                machinery::quantity::Quantity::from_json(value)
                    .ok()?
                    .to_string()
                    .into(),
            ),
            Time => Some(format!("{:.0}", value.as_str()?.parse::<jiff::Timestamp>().ok()?).into()),
            Labels => value
                .as_object()?
                .values()
                .all(Value::is_string)
                .then(|| value.clone()),
            List(field_type) => value
                .as_array()?
                .iter()
                .map(|item| field_type.decode(item))
                .collect(),
            Fields(mappings) => {
                let mut decoded = json!({});
                for (key, value) in value.as_object()?.iter().filter(|(_, value)| !value.is_null()) {
                    if let Some((_, path, field_type, _)) = mappings
                        .iter()
                        .find(|mapping| mapping.0.eq_ignore_ascii_case(key))
                    {
                        *entry_at(&mut decoded, path)? = field_type.decode(value)?;
                    }
                }
                Some(decoded)
            }
        }
    }
}

/// Returns the value at a dotted path, creating it if it is missing.
fn entry_at<'a>(value: &'a mut Value, path: &str) -> Option<&'a mut Value> {
    path.split('.').try_fold(value, field_mut)
}

fn take_field(value: &mut Value, path: &str, name: &str) -> Option<Value> {
    let parent = path
        .split('.')
        .try_fold(value, |value, step| value.get_mut(step))?;
    parent
        .as_object_mut()?
        .remove(name)
        .filter(|value| !value.is_null())
}

/// Builds the CPU utilization metric, the only one that v1 has a field for.
pub(super) fn cpu_utilization_metric(percent: &Value) -> Value {
    let target = json!({"type": "Utilization", "averageUtilization": percent});
    json!({"type": "Resource", "resource": {"name": "cpu", "target": target}})
}

/// Returns the percentage of a CPU utilization metric. `value_field` is `target` or `current`.
fn cpu_percent(metric: &Value, value_field: &str) -> Option<i64> {
    let is_cpu = metric["type"] == "Resource" && metric["resource"]["name"] == "cpu";
    metric["resource"][value_field]["averageUtilization"]
        .as_i64()
        .filter(|_| is_cpu)
}

/// Applies `change`, which expects v2, to an autoscaler of either version.
pub(super) fn edit_as_v2(autoscaler: &mut Value, change: fn(&mut Value)) {
    let version = if autoscaler["apiVersion"] == V1 { V1 } else { V2 };
    let has_current_metrics = autoscaler["metadata"]["annotations"][CURRENT_METRICS_ANNOTATION].is_string();
    convert(autoscaler, V2);
    drop_annotations(autoscaler);
    change(autoscaler);
    convert(autoscaler, version);
    // Keep the current metrics annotation only if the client sent it. The conversion to v2 and back would otherwise
    // add it, with an average value of 0.
    if !has_current_metrics {
        remove_fields_at(autoscaler, "metadata.annotations", &[CURRENT_METRICS_ANNOTATION]);
    }
}

/// Converts an autoscaler to `api_version`.
pub(super) fn convert(autoscaler: &mut Value, api_version: &str) {
    match (autoscaler["apiVersion"] == V1, api_version == V1) {
        (false, true) => to_v1(autoscaler),
        (true, false) => to_v2(autoscaler),
        (true, true) | (false, false) => return,
    }
    set_field(autoscaler, "apiVersion", api_version);
}

fn to_v1(autoscaler: &mut Value) {
    edit(autoscaler, "spec", |spec| {
        let percent = items(&spec["metrics"]).find_map(|metric| cpu_percent(metric, "target"));
        set_field(spec, TARGET_CPU_FIELD, percent);
        if let Some(metrics) = list_mut(spec, "metrics") {
            metrics.retain(|metric| cpu_percent(metric, "target").is_none());
        }
    });
    edit(autoscaler, "status", |status| {
        let percent = items(&status["currentMetrics"])
            .rev()
            .find_map(|metric| cpu_percent(metric, "current"));
        set_field(status, CURRENT_CPU_FIELD, percent);
        crate::default_field(status, "currentReplicas", 0);
    });
    for (annotation, path, field_type) in ROUND_TRIP_ANNOTATIONS {
        let (parent, name) = path.split_once('.').unwrap_or_default();
        if let Some(value) = take_field(autoscaler, parent, name).filter(|value| *value != json!([]))
            && let Some(annotations) = entry_at(autoscaler, "metadata.annotations")
        {
            set_field(annotations, annotation, field_type.encode(&value));
        }
    }
}

fn to_v2(autoscaler: &mut Value) {
    let current = take_field(autoscaler, "status", CURRENT_CPU_FIELD).map(|percent| {
        let current = json!({"averageUtilization": percent});
        json!([{"type": "Resource", "resource": {"name": "cpu", "current": current}}])
    });
    if let Some(status) = autoscaler.get_mut("status").and_then(Value::as_object_mut) {
        status.insert("currentMetrics".to_owned(), current.into());
        status.retain(|name, count| name != "currentReplicas" || *count != 0);
    }
    for (annotation, path, field_type) in ROUND_TRIP_ANNOTATIONS {
        let text = text(&autoscaler["metadata"]["annotations"][annotation]);
        if let Some(value) = serde_json::from_str(text)
            .ok()
            .and_then(|value| field_type.decode(&value))
            && value != json!([])
            && value != json!({})
            && let Some(destination) = entry_at(autoscaler, path)
        {
            *destination = value;
        }
    }
    drop_annotations(autoscaler);
    // In the older layout, the field that is set determines the target type.
    for (sources, field, type_if_set, type_if_unset) in [
        ("*", "averageUtilization", "Utilization", "AverageValue"),
        ("object", "averageValue", "AverageValue", "Value"),
        ("external", "value", "Value", "AverageValue"),
    ] {
        edit(autoscaler, &format!("spec.metrics.*.{sources}"), |source| {
            if let Some(target) = field_mut(source, "target") {
                let kind = if target[field].is_null() {
                    type_if_unset
                } else {
                    type_if_set
                };
                set_field(target, "type", kind);
            }
        });
    }
    let percent = take_field(autoscaler, "spec", TARGET_CPU_FIELD);
    if let Some(metrics) = field_mut(autoscaler, "spec").and_then(|spec| list_mut(spec, "metrics")) {
        let percent = percent.or_else(|| metrics.is_empty().then(|| DEFAULT_CPU_UTILIZATION.into()));
        metrics.extend(percent.as_ref().map(cpu_utilization_metric));
    }
}

fn drop_annotations(autoscaler: &mut Value) {
    remove_fields_at(
        autoscaler,
        "metadata.annotations",
        &ROUND_TRIP_ANNOTATIONS.map(|(annotation, ..)| annotation),
    );
    if autoscaler["metadata"]["annotations"]
        .as_object()
        .is_some_and(Map::is_empty)
    {
        remove_fields_at(autoscaler, "metadata", &["annotations"]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn v2_fields_round_trip_through_v1() {
        let rules =
            json!({"selectPolicy": "Min", "policies": [{"type": "Pods", "value": 1, "periodSeconds": 5}]});
        let queue = json!({"metric": {"name": "queue"}, "target": {"type": "Value", "value": "3"}});
        let original = json!({
            "apiVersion": V2, "metadata": {"name": "h"},
            "spec": {
                "behavior": {"scaleDown": rules},
                "metrics": [{"type": "External", "external": queue}, cpu_utilization_metric(&json!(50))],
            },
            "status": {"conditions": [{"type": "AbleToScale", "status": "True"}], "currentMetrics": null},
        });
        let mut autoscaler = original.clone();
        convert(&mut autoscaler, V1);
        assert_eq!(autoscaler["spec"], json!({TARGET_CPU_FIELD: 50}));
        assert_eq!(
            autoscaler["metadata"]["annotations"][ROUND_TRIP_ANNOTATIONS[0].0],
            r#"[{"type":"External","external":{"metricName":"queue","targetValue":"3"}}]"#
        );
        convert(&mut autoscaler, V2);
        assert_eq!(autoscaler, original);
    }

    #[test]
    fn drops_a_malformed_annotation() {
        for text in [
            "",
            "{}",
            "[1]",
            r#"[{"type":1}]"#,
            r#"[{"pods":{"targetAverageValue":"much"}}]"#,
        ] {
            let mut autoscaler =
                json!({"apiVersion": V1, "metadata": {"annotations": {ROUND_TRIP_ANNOTATIONS[0].0: text}}});
            convert(&mut autoscaler, V2);
            let spec = json!({"metrics": [cpu_utilization_metric(&json!(DEFAULT_CPU_UTILIZATION))]});
            assert_eq!(
                autoscaler,
                json!({"apiVersion": V2, "metadata": {}, "spec": spec}),
                "{text}"
            );
        }
    }
}
