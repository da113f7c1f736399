//! Encodes and decodes `metadata.managedFields`.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::{Map, Value, json};

use super::set::FieldSet;
use super::{Writer, walk};
use crate::{conditions, field, meta};

/// The maximum number of `Update` entries. Beyond it, the oldest are merged.
const MAX_UPDATERS: usize = 10;
const MERGED_UPDATERS_NAME: &str = "ancient-changes";

/// The operation by which a manager acquired its fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Operation {
    Apply,
    Update,
}

/// The identity of a field manager. The API version is part of an updater's identity, but not of an applier's. The
/// derived ordering is the order in which messages list managers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Manager {
    pub(super) name: String,
    pub(super) operation: Operation,
    /// Empty for an applier.
    version: String,
    /// Whether the manager wrote the main resource. This field makes the managers of subresources sort first.
    is_main_resource: bool,
    subresource: String,
}

impl Manager {
    pub(super) fn new(name: &str, operation: Operation, api_version: &str, subresource: &str) -> Self {
        Self {
            name: if name.is_empty() { "unknown" } else { name }.to_owned(),
            operation,
            version: match operation {
                Operation::Apply => String::new(),
                Operation::Update => api_version.to_owned(),
            },
            is_main_resource: subresource.is_empty(),
            subresource: subresource.to_owned(),
        }
    }

    /// Formats the manager for conflict messages.
    pub(super) fn describe(&self) -> String {
        let mut text = field::quote(&self.name);
        if !self.subresource.is_empty() {
            text.push_str(&format!(" with subresource {}", field::quote(&self.subresource)));
        }
        match self.operation {
            Operation::Apply => text,
            Operation::Update => format!("{text} using {}", self.version),
        }
    }
}

/// The fields that one manager owns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Ownership {
    pub(super) fields: FieldSet,
    pub(super) api_version: String,
    pub(super) time: Option<Timestamp>,
}

pub(super) type Managers = BTreeMap<Manager, Ownership>;

/// Decodes a request's `metadata.managedFields`. Returns `None` if any entry is invalid.
pub(super) fn decode(object: &Value) -> Option<Managers> {
    entries(object).map(decode_one).collect()
}

/// Decodes stored `metadata.managedFields`. Invalid entries are skipped, because they would otherwise block every
/// write.
pub(super) fn decode_stored(object: &Value) -> Managers {
    entries(object).filter_map(decode_one).collect()
}

fn entries(object: &Value) -> impl Iterator<Item = &Value> {
    crate::json::items(&object["metadata"]["managedFields"])
}

fn decode_one(entry: &Value) -> Option<(Manager, Ownership)> {
    let text = |name: &str| entry.get(name).and_then(Value::as_str).unwrap_or_default();
    let operation = match text("operation") {
        "Apply" => Operation::Apply,
        "Update" => Operation::Update,
        _ => return None,
    };
    let api_version = text("apiVersion");
    if api_version.is_empty() || text("fieldsType") != "FieldsV1" {
        return None;
    }
    let mut manager = Manager::new(text("manager"), operation, api_version, text("subresource"));
    text("manager").clone_into(&mut manager.name);
    let ownership = Ownership {
        fields: FieldSet::from_value(entry.get("fieldsV1").unwrap_or(&Value::Null)).ok()?,
        api_version: api_version.to_owned(),
        time: text("time").parse().ok(),
    };
    Some((manager, ownership))
}

/// Writes `metadata.managedFields`, in Kubernetes' order: appliers first, then by age, then by name.
pub(super) fn encode<'a>(object: &mut Value, managers: &'a Managers) {
    let mut entries: Vec<(&'a Manager, &'a Ownership)> = managers.iter().collect();
    let operation_and_time = |(manager, ownership): &(&Manager, &Ownership)| {
        let seconds = ownership.time.map_or(0, Timestamp::as_second);
        (manager.operation, seconds)
    };
    let name_version_subresource = |(manager, ownership): &(&'a Manager, &'a Ownership)| {
        (&manager.name, &ownership.api_version, &manager.subresource)
    };
    entries.sort_by(|one, other| {
        let by_age = operation_and_time(one).cmp(&operation_and_time(other));
        by_age.then_with(|| name_version_subresource(one).cmp(&name_version_subresource(other)))
    });
    let entries: Vec<Value> = entries
        .into_iter()
        .map(|(manager, ownership)| {
            let mut entry = Map::new();
            entry.insert("manager".to_owned(), json!(manager.name));
            let operation = match manager.operation {
                Operation::Apply => "Apply",
                Operation::Update => "Update",
            };
            entry.insert("operation".to_owned(), json!(operation));
            entry.insert("apiVersion".to_owned(), json!(ownership.api_version));
            if let Some(time) = ownership.time {
                entry.insert("time".to_owned(), conditions::time(time).into());
            }
            entry.insert("fieldsType".to_owned(), json!("FieldsV1"));
            entry.insert("fieldsV1".to_owned(), ownership.fields.to_value());
            if !manager.subresource.is_empty() {
                entry.insert("subresource".to_owned(), json!(manager.subresource));
            }
            Value::Object(entry)
        })
        .collect();
    if entries.is_empty() {
        strip(object);
    } else {
        meta::ensure_metadata(object).insert("managedFields".to_owned(), Value::Array(entries));
    }
}

/// Removes `metadata.managedFields`.
pub(super) fn strip(object: &mut Value) {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
    }
}

/// Whether a request clears all managers: an empty list, or one empty entry.
pub(super) fn clears_managers(object: &Value) -> bool {
    let list = object
        .get("metadata")
        .and_then(|metadata| metadata.get("managedFields"))
        .and_then(Value::as_array);
    match list.map(Vec::as_slice) {
        Some([]) => true,
        Some([one]) => one.as_object().is_some_and(Map::is_empty),
        Some(_) | None => false,
    }
}

/// Reconciles each field set with a schema that may have changed.
pub(super) fn adapt_to_schema(managers: &mut Managers, writer: &Writer<'_>) {
    for ownership in managers.values_mut() {
        walk::collapse_atomic_fields(
            &mut ownership.fields,
            writer.version(&ownership.api_version).root_type(),
        );
    }
}

/// Merges the oldest `Update` entries of each version until [`MAX_UPDATERS`] is met.
pub(super) fn cap_update_entries(managers: &mut Managers) {
    if managers.len() <= MAX_UPDATERS {
        return;
    }
    let mut updaters: Vec<Manager> = managers
        .keys()
        .filter(|manager| manager.operation == Operation::Update)
        .cloned()
        .collect();
    updaters.sort_by_key(|manager| {
        let time = managers.get(manager).and_then(|ownership| ownership.time);
        (time.map_or(0, Timestamp::as_second), manager.clone())
    });
    let mut updater_count = updaters.len();
    let mut oldest_by_version: BTreeMap<String, Manager> = BTreeMap::new();
    for manager in updaters {
        if updater_count <= MAX_UPDATERS {
            return;
        }
        let Some(version) = managers
            .get(&manager)
            .map(|ownership| ownership.api_version.clone())
        else {
            continue;
        };
        let Some(oldest) = oldest_by_version.get(&version) else {
            oldest_by_version.insert(version, manager);
            continue;
        };
        let merged_manager = Manager::new(MERGED_UPDATERS_NAME, Operation::Update, &version, "");
        if !managers.contains_key(&merged_manager)
            && let Some(ownership) = managers.remove(oldest)
        {
            managers.insert(merged_manager.clone(), ownership);
        }
        if let Some(ownership) = managers.remove(&manager) {
            let older = managers
                .remove(&merged_manager)
                .map(|older| older.fields)
                .unwrap_or_default();
            managers.insert(
                merged_manager,
                Ownership {
                    fields: older.union(&ownership.fields),
                    ..ownership
                },
            );
        }
        updater_count -= 1;
    }
}
