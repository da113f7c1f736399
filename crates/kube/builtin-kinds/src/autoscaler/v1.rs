//! Conversion to and from `autoscaling/v1`, which only has CPU utilization. Other fields round-trip through
//! annotations, as JSON in an older layout; one table serves both directions.

use machinery::json::{items, text};
use serde_json::{Map, Value, json};

use crate::paths::{drop_at, edit};
use crate::{field_mut, list_mut, lookup, set_field};
use Shape::{Fields, Labels, List, Number, Quantity, Text, Time};

const V1: &str = "autoscaling/v1";
pub(super) const V2: &str = "autoscaling/v2";
const TARGET: &str = "targetCPUUtilizationPercentage";
const CURRENT: &str = "currentCPUUtilizationPercentage";
const CURRENT_METRICS: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
/// The target CPU utilization of an autoscaler without metrics.
pub(super) const DEFAULT_PERCENT: i64 = 80;

#[derive(Clone, Copy)]
enum Shape {
    Text,
    Number,
    Quantity,
    Time,
    Labels,
    List(&'static Shape),
    Fields(&'static [FieldMapping]),
}

/// A field's name in an annotation, its path in v2, its shape, and its default JSON.
type FieldMapping = (&'static str, &'static str, Shape, Option<&'static str>);

const ZERO: Option<&str> = Some("\"0\"");
const NULL: Option<&str> = Some("null");

const fn same_name(name: &'static str, shape: Shape) -> FieldMapping {
    (name, name, shape, None)
}

const REQUIREMENT: Shape = Fields(&[
    same_name("key", Text),
    same_name("operator", Text),
    same_name("values", List(&Text)),
]);
const SELECTOR: Shape = Fields(&[
    same_name("matchLabels", Labels),
    same_name("matchExpressions", List(&REQUIREMENT)),
]);
const REFERENCE: Shape = Fields(&[
    same_name("kind", Text),
    same_name("name", Text),
    same_name("apiVersion", Text),
]);
const DESCRIBED_OBJECT: FieldMapping = ("target", "describedObject", REFERENCE, None);
const NAME: FieldMapping = ("metricName", "metric.name", Text, None);
const METRIC_SELECTOR: FieldMapping = ("selector", "metric.selector", SELECTOR, None);
const EXTERNAL_METRIC_SELECTOR: FieldMapping = ("metricSelector", "metric.selector", SELECTOR, None);

const METRIC: Shape = {
    const UTILIZATION: FieldMapping = (
        "targetAverageUtilization",
        "target.averageUtilization",
        Number,
        None,
    );
    const AVERAGE: FieldMapping = ("targetAverageValue", "target.averageValue", Quantity, None);
    const OBJECT: Shape = Fields(&[
        DESCRIBED_OBJECT,
        NAME,
        ("targetValue", "target.value", Quantity, ZERO),
        METRIC_SELECTOR,
        ("averageValue", "target.averageValue", Quantity, None),
    ]);
    const EXTERNAL: Shape = Fields(&[
        NAME,
        EXTERNAL_METRIC_SELECTOR,
        ("targetValue", "target.value", Quantity, None),
        AVERAGE,
    ]);
    const RESOURCE: Shape = Fields(&[same_name("name", Text), UTILIZATION, AVERAGE]);
    const CONTAINER: Shape = Fields(&[
        same_name("name", Text),
        UTILIZATION,
        AVERAGE,
        same_name("container", Text),
    ]);
    Fields(&[
        same_name("type", Text),
        same_name("object", OBJECT),
        same_name("pods", Fields(&[NAME, AVERAGE, METRIC_SELECTOR])),
        same_name("resource", RESOURCE),
        same_name("containerResource", CONTAINER),
        same_name("external", EXTERNAL),
    ])
};

const METRIC_STATUS: Shape = {
    const UTILIZATION: FieldMapping = (
        "currentAverageUtilization",
        "current.averageUtilization",
        Number,
        None,
    );
    const AVERAGE: FieldMapping = ("currentAverageValue", "current.averageValue", Quantity, ZERO);
    const VALUE: FieldMapping = ("currentValue", "current.value", Quantity, ZERO);
    const OBJECT: Shape = Fields(&[
        DESCRIBED_OBJECT,
        NAME,
        VALUE,
        METRIC_SELECTOR,
        ("averageValue", "current.averageValue", Quantity, None),
    ]);
    const EXTERNAL: Shape = Fields(&[
        NAME,
        EXTERNAL_METRIC_SELECTOR,
        VALUE,
        ("currentAverageValue", "current.averageValue", Quantity, None),
    ]);
    const RESOURCE: Shape = Fields(&[same_name("name", Text), UTILIZATION, AVERAGE]);
    const CONTAINER: Shape = Fields(&[
        same_name("name", Text),
        UTILIZATION,
        AVERAGE,
        same_name("container", Text),
    ]);
    Fields(&[
        same_name("type", Text),
        same_name("object", OBJECT),
        same_name("pods", Fields(&[NAME, AVERAGE, METRIC_SELECTOR])),
        same_name("resource", RESOURCE),
        same_name("containerResource", CONTAINER),
        same_name("external", EXTERNAL),
    ])
};

const BEHAVIOR: Shape = {
    const POLICY: Shape = Fields(&[
        ("Type", "type", Text, None),
        ("Value", "value", Number, None),
        ("PeriodSeconds", "periodSeconds", Number, None),
    ]);
    const RULES: Shape = Fields(&[
        (
            "StabilizationWindowSeconds",
            "stabilizationWindowSeconds",
            Number,
            NULL,
        ),
        ("SelectPolicy", "selectPolicy", Text, NULL),
        ("Policies", "policies", List(&POLICY), NULL),
        ("Tolerance", "tolerance", Quantity, NULL),
    ]);
    Fields(&[
        ("ScaleUp", "scaleUp", RULES, NULL),
        ("ScaleDown", "scaleDown", RULES, NULL),
    ])
};

const CONDITION: Shape = Fields(&[
    same_name("type", Text),
    same_name("status", Text),
    ("lastTransitionTime", "lastTransitionTime", Time, NULL),
    same_name("reason", Text),
    same_name("message", Text),
]);

/// The round-trip annotations, each with the v2 path of its value.
const ANNOTATIONS: [(&str, &str, Shape); 4] = [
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
    (CURRENT_METRICS, "status.currentMetrics", List(&METRIC_STATUS)),
    (
        "autoscaling.alpha.kubernetes.io/conditions",
        "status.conditions",
        List(&CONDITION),
    ),
];

impl Shape {
    /// Encodes a v2 value for an annotation, with its fields in table order.
    fn write(self, value: &Value) -> String {
        match self {
            Text | Number | Quantity | Time | Labels => value.to_string(),
            List(shape) => {
                let items: Vec<String> = items(value).map(|item| shape.write(item)).collect();
                format!("[{}]", items.join(","))
            }
            Fields(mappings) => {
                let field = |&(name, path, shape, default_json): &FieldMapping| {
                    let value = lookup(value, path);
                    let json = if value.is_null() {
                        default_json?.to_owned()
                    } else {
                        shape.write(value)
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

    /// Decodes an annotation's value. Returns `None` if it is malformed, because v2 clients could not read it.
    fn read(self, value: &Value) -> Option<Value> {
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
            List(shape) => value.as_array()?.iter().map(|item| shape.read(item)).collect(),
            Fields(mappings) => {
                let mut decoded = json!({});
                for (key, value) in value.as_object()?.iter().filter(|(_, value)| !value.is_null()) {
                    if let Some((_, path, shape, _)) = mappings
                        .iter()
                        .find(|mapping| mapping.0.eq_ignore_ascii_case(key))
                    {
                        *entry_at(&mut decoded, path)? = shape.read(value)?;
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

fn take(value: &mut Value, path: &str, name: &str) -> Option<Value> {
    let parent = path
        .split('.')
        .try_fold(value, |value, step| value.get_mut(step))?;
    parent
        .as_object_mut()?
        .remove(name)
        .filter(|value| !value.is_null())
}

/// Builds the CPU utilization metric, the only one that v1 has a field for.
pub(super) fn cpu_target(percent: &Value) -> Value {
    let target = json!({"type": "Utilization", "averageUtilization": percent});
    json!({"type": "Resource", "resource": {"name": "cpu", "target": target}})
}

/// Returns the percentage of a CPU utilization metric. `side` is `target` or `current`.
fn cpu_percent(metric: &Value, side: &str) -> Option<i64> {
    let is_cpu = metric["type"] == "Resource" && metric["resource"]["name"] == "cpu";
    metric["resource"][side]["averageUtilization"]
        .as_i64()
        .filter(|_| is_cpu)
}

/// Applies `change`, which expects v2, to an autoscaler of either version.
pub(super) fn as_v2(autoscaler: &mut Value, change: fn(&mut Value)) {
    let version = if autoscaler["apiVersion"] == V1 { V1 } else { V2 };
    let has_current_metrics = autoscaler["metadata"]["annotations"][CURRENT_METRICS].is_string();
    convert(autoscaler, V2);
    drop_annotations(autoscaler);
    change(autoscaler);
    convert(autoscaler, version);
    // The round trip would add an average value of 0 that the client did not send.
    if !has_current_metrics {
        drop_at(autoscaler, "metadata.annotations", &[CURRENT_METRICS]);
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
        set_field(spec, TARGET, percent);
        if let Some(metrics) = list_mut(spec, "metrics") {
            metrics.retain(|metric| cpu_percent(metric, "target").is_none());
        }
    });
    edit(autoscaler, "status", |status| {
        let percent = items(&status["currentMetrics"])
            .rev()
            .find_map(|metric| cpu_percent(metric, "current"));
        set_field(status, CURRENT, percent);
        crate::default_field(status, "currentReplicas", 0);
    });
    for (annotation, path, shape) in ANNOTATIONS {
        let (part, name) = path.split_once('.').unwrap_or_default();
        if let Some(value) = take(autoscaler, part, name).filter(|value| *value != json!([]))
            && let Some(annotations) = entry_at(autoscaler, "metadata.annotations")
        {
            set_field(annotations, annotation, shape.write(&value));
        }
    }
}

fn to_v2(autoscaler: &mut Value) {
    let current = take(autoscaler, "status", CURRENT).map(|percent| {
        let current = json!({"averageUtilization": percent});
        json!([{"type": "Resource", "resource": {"name": "cpu", "current": current}}])
    });
    if let Some(status) = autoscaler.get_mut("status").and_then(Value::as_object_mut) {
        status.insert("currentMetrics".to_owned(), current.into());
        status.retain(|name, count| name != "currentReplicas" || *count != 0);
    }
    for (annotation, path, shape) in ANNOTATIONS {
        let text = text(&autoscaler["metadata"]["annotations"][annotation]);
        if let Some(value) = serde_json::from_str(text)
            .ok()
            .and_then(|value| shape.read(&value))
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
    let percent = take(autoscaler, "spec", TARGET);
    if let Some(metrics) = field_mut(autoscaler, "spec").and_then(|spec| list_mut(spec, "metrics")) {
        let percent = percent.or_else(|| metrics.is_empty().then(|| DEFAULT_PERCENT.into()));
        metrics.extend(percent.as_ref().map(cpu_target));
    }
}

fn drop_annotations(autoscaler: &mut Value) {
    drop_at(
        autoscaler,
        "metadata.annotations",
        &ANNOTATIONS.map(|(annotation, ..)| annotation),
    );
    if autoscaler["metadata"]["annotations"]
        .as_object()
        .is_some_and(Map::is_empty)
    {
        drop_at(autoscaler, "metadata", &["annotations"]);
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
                "metrics": [{"type": "External", "external": queue}, cpu_target(&json!(50))],
            },
            "status": {"conditions": [{"type": "AbleToScale", "status": "True"}], "currentMetrics": null},
        });
        let mut autoscaler = original.clone();
        convert(&mut autoscaler, V1);
        assert_eq!(autoscaler["spec"], json!({TARGET: 50}));
        assert_eq!(
            autoscaler["metadata"]["annotations"][ANNOTATIONS[0].0],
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
                json!({"apiVersion": V1, "metadata": {"annotations": {ANNOTATIONS[0].0: text}}});
            convert(&mut autoscaler, V2);
            let spec = json!({"metrics": [cpu_target(&json!(DEFAULT_PERCENT))]});
            assert_eq!(
                autoscaler,
                json!({"apiVersion": V2, "metadata": {}, "spec": spec}),
                "{text}"
            );
        }
    }
}
