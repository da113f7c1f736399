//! `meta.k8s.io/v1 Table`: objects as the rows that kubectl prints.

mod age;
mod autoscalers;
mod cells;
mod columns;
mod custom;
pub mod pods;

use jiff::Timestamp;
use machinery::ApiError;
use serde_json::{Map, Value, json};
use smol_str::SmolStr;

use crate::query::Query;
use crate::resource::Descriptor;
use crate::resource::custom::CustomColumn;

/// How much of each object its row includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IncludeObject {
    None,
    Metadata,
    Object,
}

impl IncludeObject {
    /// Parses the `includeObject` parameter.
    ///
    /// # Errors
    /// 400 for an unknown value.
    pub fn from_query(query: &Query) -> Result<Self, ApiError> {
        match query.get("includeObject") {
            None | Some("" | "Metadata") => Ok(Self::Metadata),
            Some("None") => Ok(Self::None),
            Some("Object") => Ok(Self::Object),
            Some(other) => Err(ApiError::bad_request(format!(
                "Unable to convert to Table as requested: includeObject: Invalid value: {}: must be 'Metadata', \
                 'Object', 'None', or empty",
                Value::from(other)
            ))),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Column {
    pub(crate) name: String,
    pub(crate) kind: String,
    pub(crate) format: String,
    pub(crate) description: String,
    /// 0 for columns that are always shown.
    pub(crate) priority: i64,
}

impl Column {
    fn to_value(&self) -> Value {
        json!({
            "name": self.name, "type": self.kind, "format": self.format, "description": self.description,
            "priority": self.priority,
        })
    }
}

/// What a Table's rows represent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowKind {
    /// Live objects with a status.
    Objects,
    /// Manifests that the hub stores for distribution. They have no status, so status cells show a placeholder.
    Templates,
}

pub fn table(
    descriptor: &Descriptor,
    items: impl IntoIterator<Item = Value>,
    metadata: Value,
    include: IncludeObject,
    now: Timestamp,
    with_columns: bool,
) -> Value {
    let layout = layout(descriptor, RowKind::Objects);
    build_table(&layout, items, metadata, include, now, with_columns)
}

pub fn template_table(
    descriptor: &Descriptor,
    items: impl IntoIterator<Item = Value>,
    metadata: Value,
    include: IncludeObject,
    now: Timestamp,
    with_columns: bool,
) -> Value {
    let layout = layout(descriptor, RowKind::Templates);
    build_table(&layout, items, metadata, include, now, with_columns)
}

/// Returns the Table of a `Scale`, whose columns are the same for every kind.
pub(crate) fn scale(item: Value, metadata: Value, include: IncludeObject, now: Timestamp) -> Value {
    let layout = Layout {
        convert: None,
        row_kind: RowKind::Objects,
        columns: std::iter::once(name_column())
            .chain(columns::SCALE.iter().map(|text| built_in_column(text)))
            .collect(),
    };
    build_table(&layout, [item], metadata, include, now, true)
}

fn build_table(
    layout: &Layout,
    items: impl IntoIterator<Item = Value>,
    metadata: Value,
    include: IncludeObject,
    now: Timestamp,
    with_columns: bool,
) -> Value {
    let rows: Vec<Value> = items
        .into_iter()
        .map(|item| {
            let mut row = Map::new();
            row.insert("cells".to_owned(), Value::Array(layout.cells(&item, now)));
            match include {
                IncludeObject::None => {}
                IncludeObject::Metadata => {
                    row.insert("object".to_owned(), crate::present::partial_metadata(&item));
                }
                IncludeObject::Object => {
                    row.insert("object".to_owned(), item);
                }
            }
            Value::Object(row)
        })
        .collect();
    let columns = layout.columns.iter().map(|(column, _)| column.to_value());
    let columns: Option<Vec<Value>> = with_columns.then(|| columns.collect());
    json!({
        "kind": "Table", "apiVersion": "meta.k8s.io/v1", "metadata": metadata,
        "columnDefinitions": columns, "rows": rows,
    })
}

/// Returns the Table of a watch bookmark.
pub(crate) fn bookmark(metadata: &Value) -> Value {
    json!({
        "kind": "Table", "apiVersion": "meta.k8s.io/v1", "metadata": {"resourceVersion": metadata["resourceVersion"]},
        "columnDefinitions": null,
        "rows": [{"cells": [], "object": {
            "kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": metadata,
        }}],
    })
}

type Convert = fn(&mut Value, &str);

struct Layout {
    /// Converts objects to the version that the columns refer to.
    convert: Option<(Convert, SmolStr)>,
    row_kind: RowKind,
    columns: Vec<(Column, Cell)>,
}

/// The source of a cell's value.
enum Cell {
    /// A field and its default.
    Path(Vec<String>, Option<Value>),
    Count(Vec<String>),
    Age(Vec<String>),
    Function(&'static str),
    Custom(CustomColumn),
}

impl Layout {
    fn cells(&self, item: &Value, now: Timestamp) -> Vec<Value> {
        let converted = self.convert.as_ref().map(|(convert, version)| {
            let mut item = item.clone();
            convert(&mut item, version);
            item
        });
        let item = converted.as_ref().unwrap_or(item);
        self.columns
            .iter()
            .map(|(_, cell)| match self.row_kind {
                RowKind::Objects => cell.value(item, now),
                RowKind::Templates => cell.template_value(item, now),
            })
            .collect()
    }
}

impl Cell {
    /// Parses `!function`, `#.path` (a count), `@.path` (an age), `.path` or `.path|default`.
    fn parse(text: &'static str, integer: bool) -> Self {
        let path = |path: &str| {
            path.trim_start_matches('.')
                .split('.')
                .map(str::to_owned)
                .collect()
        };
        if let Some(name) = text.strip_prefix('!') {
            Self::Function(name)
        } else if let Some(field) = text.strip_prefix('#') {
            Self::Count(path(field))
        } else if let Some(field) = text.strip_prefix('@') {
            Self::Age(path(field))
        } else {
            let (field, fallback) = match text.split_once('|') {
                Some((field, fallback)) => (field, Some(fallback)),
                None => (text, None),
            };
            let fallback = fallback.map(|fallback| match (integer, fallback) {
                (true, number) => number.parse::<i64>().map_or(Value::Null, Value::from),
                (false, word) => Value::from(word),
            });
            Self::Path(path(field), fallback)
        }
    }

    fn value(&self, item: &Value, now: Timestamp) -> Value {
        match self {
            Self::Path(path, fallback) => {
                let value = find(item, path);
                if value.is_null() || value == "" {
                    fallback.clone().unwrap_or_else(|| Value::from(""))
                } else {
                    value.clone()
                }
            }
            Self::Count(path) => {
                let value = find(item, path);
                let count = value.as_array().map(Vec::len).or(value.as_object().map(Map::len));
                Value::from(count.unwrap_or(0))
            }
            Self::Age(path) => match find(item, path).as_str() {
                Some(time) => Value::from(age::since(time, now)),
                None => Value::from("<unknown>"),
            },
            Self::Function(name) => cells::cell(name, item, now),
            Self::Custom(column) => custom::cell(column, item, now),
        }
    }

    fn template_value(&self, item: &Value, now: Timestamp) -> Value {
        match self {
            Self::Path(path, _) | Self::Count(path) | Self::Age(path) if path[0] == "status" => {
                Value::from(cells::NO_STATUS)
            }
            Self::Function(name) => cells::template_cell(name, item, now),
            Self::Path(..) | Self::Count(_) | Self::Age(_) | Self::Custom(_) => self.value(item, now),
        }
    }
}

fn find<'a>(item: &'a Value, path: &[String]) -> &'a Value {
    path.iter().fold(item, |value, field| &value[field.as_str()])
}

fn name_column() -> (Column, Cell) {
    let column = Column {
        name: "Name".to_owned(),
        kind: "string".to_owned(),
        format: "name".to_owned(),
        description: "Name must be unique within a namespace.".to_owned(),
        priority: 0,
    };
    (
        column,
        Cell::Path(vec!["metadata".to_owned(), "name".to_owned()], None),
    )
}

/// Parses `Name=CELL`. `Name*` marks a column for wide output only, and `Name:TYPE` a type other than string.
fn built_in_column(text: &'static str) -> (Column, Cell) {
    let (head, cell) = text.split_once('=').unwrap_or((text, ""));
    let (head, priority) = match head.strip_suffix('*') {
        Some(head) => (head, 1),
        None => (head, 0),
    };
    let (name, kind) = head.split_once(':').unwrap_or((head, "string"));
    let column = Column {
        name: name.to_owned(),
        kind: kind.to_owned(),
        format: if name == "Name" { "name" } else { "" }.to_owned(),
        description: String::new(),
        priority,
    };
    (column, Cell::parse(cell, kind == "integer"))
}

fn layout(descriptor: &Descriptor, row_kind: RowKind) -> Layout {
    if let Some(custom) = &descriptor.custom {
        return Layout {
            convert: None,
            row_kind,
            columns: custom::columns(custom),
        };
    }
    let columns = columns::COLUMNS
        .iter()
        .find(|(name, _)| *name == descriptor.storage.as_str())
        .map_or(columns::DEFAULT, |(_, columns)| columns);
    let name = match descriptor.storage.as_str() {
        "events" => None,
        "storage.k8s.io/storageclasses" => Some((name_column().0, Cell::Function("storage-class-name"))),
        _ => Some(name_column()),
    };
    let convert = descriptor
        .strategy
        .convert
        .filter(|_| descriptor.api_version != descriptor.storage_version);
    Layout {
        convert: convert.map(|convert| (convert, descriptor.storage_version.clone())),
        row_kind,
        columns: name
            .into_iter()
            .chain(columns.iter().map(|text| built_in_column(text)))
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(group: &str, plural: &str, object: Value, expected: &str) {
        check_as(RowKind::Objects, group, plural, object, expected);
    }

    fn check_as(row_kind: RowKind, group: &str, plural: &str, object: Value, expected: &str) {
        let descriptor = crate::resource::builtin::find(group, "v1", plural).unwrap();
        let now = "2026-01-01T00:05:00Z".parse().unwrap();
        let include = IncludeObject::None;
        let table = match row_kind {
            RowKind::Objects => table(descriptor, [object], json!({}), include, now, true),
            RowKind::Templates => template_table(descriptor, [object], json!({}), include, now, true),
        };
        let cells: Vec<String> = table["rows"][0]["cells"]
            .as_array()
            .unwrap()
            .iter()
            .zip(table["columnDefinitions"].as_array().unwrap())
            .filter(|(_, column)| column["priority"] == 0)
            .map(|(cell, _)| cell.as_str().map_or_else(|| cell.to_string(), str::to_owned))
            .collect();
        assert_eq!(cells.join(" | "), expected);
    }

    #[test]
    fn policies_and_bindings_name_their_parameters() {
        let meta = json!({"name": "x", "creationTimestamp": "2026-01-01T00:00:00Z"});
        let group = "admissionregistration.k8s.io";
        for (kind, expected) in [
            (Value::Null, "<unset>"),
            (json!({"apiVersion": "a/v1", "kind": "K"}), "a/v1/K"),
        ] {
            let object = json!({"metadata": meta, "spec": {"paramKind": kind}});
            check(
                group,
                "validatingadmissionpolicies",
                object,
                &format!("x | 0 | {expected} | 5m"),
            );
        }
        for (reference, expected) in [
            (Value::Null, "<unset>"),
            (json!({"name": "a"}), "*/a"),
            (json!({"name": "a", "namespace": "n"}), "n/a"),
            (json!({"selector": {"matchLabels": {"a": "b"}}}), "a=b"),
        ] {
            let object = json!({"metadata": meta, "spec": {"policyName": "p", "paramRef": reference}});
            check(
                group,
                "validatingadmissionpolicybindings",
                object,
                &format!("x | p | {expected} | 5m"),
            );
        }
    }

    #[test]
    fn prints_the_standard_columns() {
        let meta = json!({"name": "x", "creationTimestamp": "2026-01-01T00:00:00Z"});
        check(
            "",
            "configmaps",
            json!({"metadata": meta, "data": {"a": "b"}}),
            "x | 1 | 5m",
        );
        check(
            "apps",
            "deployments",
            json!({"metadata": meta, "spec": {"replicas": 3}, "status": {"readyReplicas": 2, "updatedReplicas": 3}}),
            "x | 2/3 | 3 | 0 | 5m",
        );
        check(
            "",
            "services",
            json!({"metadata": meta, "spec": {"type": "NodePort", "clusterIP": "10.96.0.7",
                "ports": [{"port": 80, "nodePort": 30001, "protocol": "TCP"}, {"port": 53, "protocol": "UDP"}]}}),
            "x | NodePort | 10.96.0.7 | <none> | 80:30001/TCP,53/UDP | 5m",
        );
        check(
            "",
            "nodes",
            json!({"metadata": {"name": "n", "creationTimestamp": "2026-01-01T00:00:00Z",
                    "labels": {"node-role.kubernetes.io/worker": ""}},
                "spec": {"unschedulable": true},
                "status": {"conditions": [{"type": "Ready", "status": "True"}], "nodeInfo": {"kubeletVersion": "v1"}}}),
            "n | Ready,SchedulingDisabled | worker | 5m | v1",
        );
        check(
            "rbac.authorization.k8s.io",
            "roles",
            json!({"metadata": meta}),
            "x | 2026-01-01T00:00:00Z",
        );
        check(
            "batch",
            "jobs",
            json!({"metadata": meta, "spec": {"completions": 2}, "status": {"succeeded": 1, "startTime": "2026-01-01T00:04:00Z"}}),
            "x | Running | 1/2 | 60s | 5m",
        );
        check(
            "",
            "events",
            json!({"metadata": meta, "type": "Normal", "reason": "R", "message": "m", "lastTimestamp": "2026-01-01T00:04:30Z",
                "involvedObject": {"kind": "Pod", "name": "p"}}),
            "30s | Normal | R | pod/p | m",
        );
    }
    #[test]
    fn templates_show_the_spec_and_no_status() {
        let meta = json!({"name": "x", "creationTimestamp": "2026-01-01T00:00:00Z"});
        let replicas = json!({"replicas": 3});
        for (group, plural, spec, expected) in [
            (
                "apps",
                "deployments",
                replicas.clone(),
                "x | -/3 | <none> | <none> | 5m",
            ),
            ("apps", "statefulsets", replicas.clone(), "x | -/3 | 5m"),
            (
                "apps",
                "replicasets",
                replicas.clone(),
                "x | 3 | <none> | <none> | 5m",
            ),
            (
                "",
                "replicationcontrollers",
                replicas,
                "x | 3 | <none> | <none> | 5m",
            ),
            (
                "apps",
                "daemonsets",
                json!({}),
                "x | <none> | <none> | <none> | <none> | <none> | <none> | 5m",
            ),
            (
                "batch",
                "jobs",
                json!({"completions": 2}),
                "x | <none> | -/2 | <none> | 5m",
            ),
            (
                "batch",
                "cronjobs",
                json!({"schedule": "@daily"}),
                "x | @daily | <none> | False | <none> | <none> | 5m",
            ),
            (
                "",
                "pods",
                json!({"containers": [{}, {}]}),
                "x | -/2 | <none> | <none> | 5m",
            ),
            ("", "namespaces", json!({}), "x | <none> | 5m"),
            (
                "",
                "services",
                json!({"type": "LoadBalancer", "ports": [{"port": 80}]}),
                "x | LoadBalancer | <none> | <none> | 80/TCP | 5m",
            ),
            (
                "policy",
                "poddisruptionbudgets",
                json!({"minAvailable": 1}),
                "x | 1 | N/A | <none> | 5m",
            ),
            (
                "",
                "persistentvolumeclaims",
                json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "fast"}),
                "x | <none> |  | <none> | RWO | fast | <unset> | 5m",
            ),
        ] {
            let object = json!({"metadata": meta, "spec": spec});
            check_as(RowKind::Templates, group, plural, object, expected);
        }
        let data = json!({"metadata": meta, "data": {"a": "b"}});
        check_as(RowKind::Templates, "", "configmaps", data, "x | 1 | 5m");
    }
}
