//! Converts objects between the versions of their resource, as kube-apiserver does. Pure.

use bytes::Bytes;
use query::Gvr;
use serde_json::{Value, json};

const HPA_ANNOTATION: &str = "autoscaling.alpha.kubernetes.io";
const EMPTY_SELECTOR_KEY: &str = "pdb.kubernetes.io/deprecated-v1beta1-empty-selector-match";
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";

#[derive(Clone, Copy, PartialEq, Eq)]
enum TargetSchema {
    Old,
    New,
}

/// A built-in resource that has a different schema in one old version.
pub(super) struct SchemaChange {
    group: &'static str,
    resource: &'static str,
    pub(super) old_version: &'static str,
    /// The keys, or short paths, that only the old schema has.
    pub(super) old_fields: &'static str,
    /// The keys that only the new schema has.
    pub(super) new_fields: &'static str,
    convert: fn(&mut Value, TargetSchema),
}

static SCHEMA_CHANGES: [SchemaChange; 4] = [
    SchemaChange {
        group: "autoscaling",
        resource: "horizontalpodautoscalers",
        old_version: "v1",
        old_fields: "targetCPUUtilizationPercentage currentCPUUtilizationPercentage",
        new_fields: "metrics currentMetrics behavior conditions",
        convert: convert_autoscaler,
    },
    SchemaChange {
        group: "discovery.k8s.io",
        resource: "endpointslices",
        old_version: "v1beta1",
        old_fields: "topology",
        new_fields: "deprecatedTopology zone",
        convert: convert_endpoint_slice,
    },
    SchemaChange {
        group: "networking.k8s.io",
        resource: "ingresses",
        old_version: "v1beta1",
        old_fields: "spec.backend serviceName servicePort",
        new_fields: "defaultBackend service",
        convert: convert_ingress,
    },
    SchemaChange {
        group: "policy",
        resource: "poddisruptionbudgets",
        old_version: "v1beta1",
        old_fields: "",
        new_fields: "",
        convert: convert_disruption_budget,
    },
];

pub(super) fn schema_change(gvr: &Gvr) -> Option<&'static SchemaChange> {
    SCHEMA_CHANGES
        .iter()
        .find(|it| it.group == gvr.group && it.resource == gvr.resource)
}

/// Returns the versions of a built-in resource that search can serve by converting the one stored version.
pub(crate) fn converted_versions(gvr: &Gvr) -> &'static [&'static str] {
    match (&*gvr.group, &*gvr.resource) {
        ("autoscaling", "horizontalpodautoscalers") => &["v1", "v2beta2", "v2"],
        ("batch", "cronjobs") => &["v1beta1", "v1"],
        _ if schema_change(gvr).is_some() => &["v1beta1", "v1"],
        _ => &[],
    }
}

/// Whether this is a built-in resource whose versions share a schema, or are converted here.
pub(super) fn is_convertible(gvr: &Gvr) -> bool {
    const NOT_CONVERTED: [&str; 3] = [
        "apiextensions.k8s.io",
        "flowcontrol.apiserver.k8s.io",
        "resource.k8s.io",
    ];
    crate::sync::select::is_built_in_group(&gvr.group) && !NOT_CONVERTED.contains(&gvr.group.as_str())
}

/// Converts a stored object to the requested version, if any.
pub(super) fn in_version(json: &Bytes, stored: &Gvr, version: Option<&str>) -> Bytes {
    let Some(version) = version.filter(|version| *version != stored.version) else {
        return json.clone();
    };
    let Ok(mut object) = serde_json::from_slice::<Value>(json) else {
        return json.clone();
    };
    set_field(
        &mut object,
        &["apiVersion"],
        json!(format!("{}/{version}", stored.group)),
    );
    match schema_change(stored) {
        Some(change) if change.old_version == version => (change.convert)(&mut object, TargetSchema::Old),
        Some(change) if change.old_version == stored.version => {
            (change.convert)(&mut object, TargetSchema::New)
        }
        Some(_) | None => {}
    }
    object.to_string().into()
}

/// Removes and returns a field; null if it is absent.
fn take_field(value: &mut Value, path: &[&str]) -> Value {
    let taken = path.split_last().and_then(|(last, parents)| {
        let parent = parents.iter().try_fold(value, |value, key| value.get_mut(key))?;
        parent.as_object_mut()?.remove(*last)
    });
    taken.unwrap_or_default()
}

/// Sets a field and its parents, unless the new value is null.
fn set_field(value: &mut Value, path: &[&str], new: Value) {
    match path.split_first() {
        _ if new.is_null() => {}
        None => *value = new,
        Some((key, rest)) if value.is_object() || value.is_null() => set_field(&mut value[key], rest, new),
        Some(_) => {}
    }
}

/// Moves a field between its old path and its new one.
fn move_field(value: &mut Value, to: TargetSchema, old: &[&str], new: &[&str]) {
    let (source, target) = if to == TargetSchema::New {
        (old, new)
    } else {
        (new, old)
    };
    let moved = take_field(value, source);
    set_field(value, target, moved);
}

/// Converts a field that is always present in the old version, and omitted in the new version when it is zero.
fn convert_omitted_zero(value: &mut Value, path: &[&str], zero: Value, to: TargetSchema) {
    let current = take_field(value, path);
    match to {
        TargetSchema::Old if current.is_null() => set_field(value, path, zero),
        TargetSchema::New if current == zero => {}
        TargetSchema::Old | TargetSchema::New => set_field(value, path, current),
    }
}

fn items_at<'a>(value: &'a mut Value, pointer: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    value
        .pointer_mut(pointer)
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
}

fn convert_ingress(object: &mut Value, to: TargetSchema) {
    let convert = |backend: Option<&mut Value>| {
        let Some(backend) = backend else { return };
        let is_named = backend["servicePort"].is_string() || backend["service"]["port"]["name"].is_string();
        let port = if is_named { "name" } else { "number" };
        move_field(backend, to, &["serviceName"], &["service", "name"]);
        move_field(backend, to, &["servicePort"], &["service", "port", port]);
        if to == TargetSchema::Old {
            take_field(backend, &["service"]);
        }
    };
    move_field(object, to, &["spec", "backend"], &["spec", "defaultBackend"]);
    for pointer in ["/spec/backend", "/spec/defaultBackend"] {
        convert(object.pointer_mut(pointer));
    }
    for path in items_at(object, "/spec/rules").flat_map(|rule| items_at(rule, "/http/paths")) {
        convert(path.get_mut("backend"));
    }
}

fn convert_endpoint_slice(object: &mut Value, to: TargetSchema) {
    for endpoint in items_at(object, "/endpoints") {
        let node = endpoint["nodeName"].clone();
        move_field(
            endpoint,
            TargetSchema::Old,
            &["topology"],
            &["deprecatedTopology"],
        );
        move_field(endpoint, to, &["topology", ZONE_LABEL], &["zone"]);
        let hostname = take_field(endpoint, &["topology", HOSTNAME_LABEL]);
        let hostname = match to {
            TargetSchema::Old if hostname.is_null() => node,
            TargetSchema::New if hostname == node => Value::Null,
            TargetSchema::Old | TargetSchema::New => hostname,
        };
        set_field(endpoint, &["topology", HOSTNAME_LABEL], hostname);
        let topology = take_field(endpoint, &["topology"]);
        if topology != json!({}) {
            set_field(
                endpoint,
                &[if to == TargetSchema::Old {
                    "topology"
                } else {
                    "deprecatedTopology"
                }],
                topology,
            );
        }
    }
}

/// An empty selector selects no pod in `v1beta1`, and every pod in `v1`.
fn convert_disruption_budget(object: &mut Value, to: TargetSchema) {
    let marker = |operator| json!({"matchExpressions": [{"key": EMPTY_SELECTOR_KEY, "operator": operator}]});
    let (none, all) = (marker("Exists"), marker("DoesNotExist"));
    let (empty_before, empty_after) = if to == TargetSchema::New {
        (none, all)
    } else {
        (all, none)
    };
    match object.pointer_mut("/spec/selector") {
        Some(selector) if *selector == json!({}) => *selector = empty_before,
        Some(selector) if *selector == empty_after => *selector = json!({}),
        Some(_) | None => {}
    }
}

/// `v1` has a field for the CPU utilization, and keeps the rest in annotations.
fn convert_autoscaler(object: &mut Value, to: TargetSchema) {
    if object["status"].is_object() {
        convert_omitted_zero(object, &["status", "currentReplicas"], json!(0), to);
    }
    // Each entry has the v2 section and field, the v1 annotation's name, and for metrics which value they hold.
    for (part, field, name, target_or_current) in [
        ("spec", "metrics", "metrics", "target"),
        ("status", "currentMetrics", "current-metrics", "current"),
        ("spec", "behavior", "behavior", ""),
        ("status", "conditions", "conditions", ""),
    ] {
        let (name, cpu_field) = (
            format!("{HPA_ANNOTATION}/{name}"),
            format!("{target_or_current}CPUUtilizationPercentage"),
        );
        let annotation = ["metadata", "annotations", &name];
        let cpu_of = |metric: &Value| {
            let utilization = &metric["resource"][target_or_current]["averageUtilization"];
            (metric["resource"]["name"] == "cpu" && !utilization.is_null()).then(|| utilization.clone())
        };
        let mut value = match to {
            TargetSchema::Old => take_field(object, &[part, field]),
            TargetSchema::New => {
                serde_json::from_str(take_field(object, &annotation).as_str().unwrap_or_default())
                    .unwrap_or_default()
            }
        };
        if field == "behavior" {
            value = convert_key_case(&value, to);
        } else if !target_or_current.is_empty() {
            let mut metrics = machinery::json::list(&value).to_vec();
            if to == TargetSchema::Old {
                set_field(
                    object,
                    &[part, &cpu_field],
                    metrics.iter().find_map(cpu_of).unwrap_or_default(),
                );
                metrics.retain(|metric| target_or_current == "current" || cpu_of(metric).is_none());
            }
            metrics
                .iter_mut()
                .for_each(|it| convert_metric(it, target_or_current, to));
            if to == TargetSchema::New {
                let cpu = take_field(object, &[part, &cpu_field]);
                if !cpu.is_null() && metrics.iter().all(|metric| cpu_of(metric).is_none()) {
                    let mut added = json!({"type": "Resource", "resource": {"name": "cpu", format!("{target_or_current}AverageUtilization"): cpu}});
                    convert_metric(&mut added, target_or_current, to);
                    metrics.push(added);
                }
            }
            value = json!(Some(metrics).filter(|metrics| !metrics.is_empty()));
        }
        match to {
            TargetSchema::Old if value.is_null() => {}
            TargetSchema::Old => set_field(object, &annotation, json!(value.to_string())),
            TargetSchema::New => set_field(object, &[part, field], value),
        }
    }
}

/// Converts one metric of an autoscaler, whose `target_or_current` is `target` or `current`.
fn convert_metric(metric: &mut Value, target_or_current: &str, to: TargetSchema) {
    let sources = metric.as_object_mut().into_iter().flatten();
    for (kind, source) in sources.filter(|(_, source)| source.is_object()) {
        let is_object = kind == "object";
        let selector = if kind == "external" {
            "metricSelector"
        } else {
            "selector"
        };
        let average = if is_object {
            "averageValue".to_owned()
        } else {
            format!("{target_or_current}AverageValue")
        };
        if is_object && to == TargetSchema::New {
            move_field(source, to, &["target"], &["describedObject"]);
        }
        move_field(source, to, &["metricName"], &["metric", "name"]);
        move_field(source, to, &[selector], &["metric", "selector"]);
        let required = match kind.as_str() {
            "object" => Some(format!("{target_or_current}Value")),
            "external" if target_or_current == "current" => Some("currentValue".to_owned()),
            _ => None,
        };
        if let Some(field) = required
            .as_ref()
            .filter(|_| to == TargetSchema::New && !source[&average].is_null())
        {
            convert_omitted_zero(source, &[field], json!("0"), to);
        }
        let mut target_type = "";
        for (old, new, name) in [
            (format!("{target_or_current}Value"), "value", "Value"),
            (average, "averageValue", "AverageValue"),
            (
                format!("{target_or_current}AverageUtilization"),
                "averageUtilization",
                "Utilization",
            ),
        ] {
            move_field(source, to, &[&old], &[target_or_current, new]);
            if !source[target_or_current][new].is_null() {
                target_type = name;
            }
        }
        if to == TargetSchema::Old {
            if let Some(field) = &required {
                convert_omitted_zero(source, &[field], json!("0"), to);
            }
            take_field(source, &["metric"]);
            take_field(source, &[target_or_current]);
            move_field(source, to, &["target"], &["describedObject"]);
        } else if target_or_current == "target" {
            set_field(source, &[target_or_current, "type"], json!(target_type));
        }
    }
}

/// The `behavior` annotation of an autoscaler uses capitalized Go field names, and contains nulls.
fn convert_key_case(value: &Value, to: TargetSchema) -> Value {
    if let Some(items) = value.as_array() {
        return items.iter().map(|item| convert_key_case(item, to)).collect();
    }
    let Some(fields) = value.as_object() else {
        return value.clone();
    };
    let field = |(name, value): (&String, &Value)| {
        let (first, rest) = name.split_at(name.ceil_char_boundary(1));
        let first = if to == TargetSchema::New {
            first.to_lowercase()
        } else {
            first.to_uppercase()
        };
        (first + rest, convert_key_case(value, to))
    };
    fields
        .iter()
        .filter(|(_, value)| !value.is_null())
        .map(field)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks both directions between two forms of an object.
    fn check(resource: &str, [old_version, new_version]: [&str; 2], old: Value, new: Value) {
        let (resource, group) = resource.split_once('.').unwrap();
        let forms = [(old_version, old), (new_version, new)].map(|(version, mut object)| {
            object["apiVersion"] = json!(format!("{group}/{version}"));
            (version, object)
        });
        for ((stored, object), (version, expected)) in forms.iter().zip(forms.iter().rev()) {
            let stored = Gvr {
                group: group.into(),
                version: (*stored).into(),
                resource: resource.into(),
            };
            let converted = in_version(&object.to_string().into(), &stored, Some(version));
            assert_eq!(
                serde_json::from_slice::<Value>(&converted).unwrap(),
                *expected,
                "to {version}"
            );
        }
    }

    #[test]
    fn converts_between_beta_and_stable_versions() {
        let marker = |operator| json!({"spec": {"selector": {"matchExpressions": [{"key": EMPTY_SELECTOR_KEY, "operator": operator}]}}});
        let (empty, schedule) = (
            json!({"spec": {"selector": {}}}),
            json!({"spec": {"schedule": "@daily"}}),
        );
        let rules = |backend| json!([{"host": "a"}, {"http": {"paths": [{"backend": backend}, {"backend": {"resource": {}}}]}}]);
        for (resource, old, new) in [
            ("cronjobs.batch", schedule.clone(), schedule),
            ("poddisruptionbudgets.policy", empty.clone(), marker("Exists")),
            ("poddisruptionbudgets.policy", marker("DoesNotExist"), empty),
            (
                "ingresses.networking.k8s.io",
                json!({"spec": {"backend": {"serviceName": "a", "servicePort": 80}, "rules": rules(json!({"serviceName": "b", "servicePort": "http"}))}}),
                json!({"spec": {
                    "defaultBackend": {"service": {"name": "a", "port": {"number": 80}}},
                    "rules": rules(json!({"service": {"name": "b", "port": {"name": "http"}}})),
                }}),
            ),
            (
                "endpointslices.discovery.k8s.io",
                json!({"endpoints": [{"nodeName": "n", "topology": {ZONE_LABEL: "z", HOSTNAME_LABEL: "n"}}, {"topology": {HOSTNAME_LABEL: "m"}}, {}]}),
                json!({"endpoints": [{"nodeName": "n", "zone": "z"}, {"deprecatedTopology": {HOSTNAME_LABEL: "m"}}, {}]}),
            ),
        ] {
            check(resource, ["v1beta1", "v1"], old, new);
        }
    }

    #[test]
    fn converts_autoscalers_including_annotated_fields() {
        let annotations = [
            (
                "metrics",
                json!([
                    {"type": "Object", "object": {"target": {"name": "main"}, "metricName": "hits", "targetValue": "2k"}},
                    {"type": "Object", "object": {"target": {"name": "main"}, "metricName": "load", "targetValue": "0", "averageValue": "5"}},
                    {"type": "External", "external": {"metricName": "queue", "metricSelector": {}, "targetAverageValue": "30"}},
                ]),
            ),
            (
                "current-metrics",
                json!([{"type": "Resource", "resource": {"name": "cpu", "currentAverageUtilization": 7, "currentAverageValue": "1m"}}]),
            ),
            ("behavior", json!({"ScaleUp": {"Policies": [{"Type": "Pods"}]}})),
            ("conditions", json!([{"type": "AbleToScale"}])),
        ];
        let annotations: Value = annotations
            .iter()
            .map(|(name, value)| (format!("{HPA_ANNOTATION}/{name}"), value.to_string()))
            .collect();
        let old = json!({
            "metadata": {"annotations": annotations},
            "spec": {"targetCPUUtilizationPercentage": 60}, "status": {"currentReplicas": 0, "currentCPUUtilizationPercentage": 7},
        });
        let new = json!({
            "metadata": {"annotations": {}},
            "spec": {"behavior": {"scaleUp": {"policies": [{"type": "Pods"}]}}, "metrics": [
                {"type": "Object", "object": {"describedObject": {"name": "main"}, "metric": {"name": "hits"}, "target": {"type": "Value", "value": "2k"}}},
                {"type": "Object", "object": {"describedObject": {"name": "main"}, "metric": {"name": "load"}, "target": {"type": "AverageValue", "averageValue": "5"}}},
                {"type": "External", "external": {"metric": {"name": "queue", "selector": {}}, "target": {"type": "AverageValue", "averageValue": "30"}}},
                {"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 60}}},
            ]},
            "status": {
                "conditions": [{"type": "AbleToScale"}],
                "currentMetrics": [{"type": "Resource", "resource": {"name": "cpu", "current": {"averageUtilization": 7, "averageValue": "1m"}}}],
            },
        });
        check("horizontalpodautoscalers.autoscaling", ["v1", "v2"], old, new);
    }
}
