//! Determines a request's field manager. [`machinery::managed`] computes `metadata.managedFields`.

use std::collections::BTreeSet;
use std::sync::Arc;

use kube_http::canonical;
use kube_http::resource::SchemaRef;
use machinery::json::list;
use machinery::managed::{self, ApplyError, FieldSet, Version, Writer};
use machinery::{ApiError, Gvk};
use serde_json::{Value, json};

use super::{ApiCall, Part, update};
use crate::registry::ServedResource;

/// Assigns the changed fields to the request's field manager.
pub(super) fn track_fields(call: &ApiCall<'_>, part: Part, old: Option<&Value>, new: &mut Value) {
    // A resource in `lazy_managed_fields` has no `managedFields` until its first server-side apply.
    if call
        .server
        .config
        .lazy_managed_fields
        .contains(&call.served.storage.as_str())
        && old
            .into_iter()
            .chain([&*new])
            .all(|object| managed_fields(object).is_empty())
    {
        return;
    }
    let live = old.unwrap_or_else(|| zero_value_of(&call.served));
    let with_managed_fields =
        |new| with_writer(call, part, live, |writer| managed::update(live, new, &writer));
    if update::is_lossy(&call.served) {
        // Track the fields as they would be read back from storage.
        let stored = update::to_storage(&call.served, new).into_owned();
        let read_back = with_managed_fields(update::from_storage(&call.served, stored));
        update::copy_field(&mut new["metadata"], &read_back["metadata"], "managedFields");
    } else {
        *new = with_managed_fields(new.take());
    }
}

/// Returns the result of a server-side apply.
pub(super) fn apply(
    call: &ApiCall<'_>,
    part: Part,
    old: Option<&Value>,
    config: &Value,
) -> Result<Value, ApiError> {
    let served = &call.served;
    let empty_object = zero_value_of(served);
    let live = old.unwrap_or(empty_object);
    with_writer(call, part, live, |writer| {
        let applied = managed::apply(
            live,
            config,
            call.options.force,
            &Writer {
                empty_object,
                ..writer
            },
        );
        // If the configuration is malformed, report that instead of the conflict. Kubernetes converts it to the other
        // managers' API versions before it looks for conflicts, and that conversion would fail first.
        if matches!(applied, Err(ApplyError::Conflict(_)))
            && served.custom.is_none()
            && !writer.other_versions.is_empty()
        {
            canonical::normalize(&mut config.clone())
                .map_err(|error| ApplyError::SchemaMismatch(error.to_string()))?;
        }
        applied
    })
    .map_err(|error| ApiError::from(error).with_details(&served.group, &served.plural, &call.info.name))
}

/// The zero value of a kind. Creating an object does not take ownership of the fields in it.
pub(super) fn zero_value(api_version: &str, kind: &str) -> Value {
    let mut empty = json!({"apiVersion": api_version, "kind": kind});
    canonical::normalize_stored(&mut empty);
    empty
}

fn zero_value_of(served: &ServedResource) -> &Value {
    served
        .zero_value
        .get_or_init(|| zero_value(&served.api_version, &served.kind))
}

/// Fields that a write to this part of an object never takes ownership of.
fn reset_fields(served: &ServedResource, part: Part) -> &'static [&'static str] {
    match part {
        Part::Main | Part::Finalize if served.has_status => served.strategy.resets,
        Part::Main | Part::Finalize | Part::EphemeralContainers | Part::Resize => &[],
        Part::Status => served.strategy.status_resets,
        Part::Approval => &["spec", "status.certificate"],
    }
}

fn with_writer<T>(call: &ApiCall<'_>, part: Part, live: &Value, write: impl FnOnce(Writer<'_>) -> T) -> T {
    let served = &call.served;
    let (reset, empty_set) = (
        FieldSet::from_paths(reset_fields(served, part)),
        FieldSet::default(),
    );
    let others = other_versions(call, live);
    let others = others.iter().map(|other| Version {
        api_version: &other.api_version,
        normalize: canonical::normalize_stored,
        schema: other.schema.as_ref().map(SchemaRef::get),
        // For a custom resource, Kubernetes applies reset fields only in the request's version.
        reset_fields: if served.custom.is_some() {
            &empty_set
        } else {
            &reset
        },
        convert: match served
            .strategy
            .convert
            .as_ref()
            .or(other.strategy.convert.as_ref())
        {
            Some(convert) => Some(convert),
            None if served.converts_by_webhook() => Some(&call.conversions),
            None => None,
        },
    });
    write(Writer {
        schema: served.schema.as_ref().map(SchemaRef::get),
        manager: &call.field_manager(),
        api_version: &served.api_version,
        subresource: &call.info.subresource,
        reset_fields: &reset,
        other_versions: &others.collect::<Vec<_>>(),
        empty_object: &Value::Null,
        now: call.server.env().now(),
    })
}

/// The other API versions used in an object's `managedFields`.
fn other_versions(call: &ApiCall<'_>, object: &Value) -> Vec<Arc<ServedResource>> {
    let api_versions = managed_fields(object)
        .iter()
        .filter_map(|entry| entry["apiVersion"].as_str());
    let api_versions: BTreeSet<&str> = api_versions
        .filter(|version| *version != call.served.api_version)
        .collect();
    let find_resource = |version| {
        call.server
            .registry
            .snapshot()
            .find_kind(&Gvk::new(version, &call.served.kind))
            .cloned()
    };
    api_versions
        .into_iter()
        .filter_map(find_resource)
        .filter(|other| other.storage == call.served.storage)
        .collect()
}

fn managed_fields(object: &Value) -> &[Value] {
    list(&object["metadata"]["managedFields"])
}

/// The fields that identify a `managedFields` entry.
fn entry_key(entry: &Value) -> [Option<&str>; 4] {
    ["manager", "operation", "subresource", "apiVersion"].map(|field| entry[field].as_str())
}

/// Whether two versions differ only in `managedFields` timestamps.
fn equal_ignoring_times(new: &Value, old: &Value) -> bool {
    fn equal_except(one: &Value, other: &Value, ignored: &str) -> bool {
        let rest = |object| update::sorted_fields(object).filter(|(field, _)| *field != ignored);
        rest(one).eq(rest(other))
    }
    fn by_manager(object: &Value) -> Vec<&Value> {
        let mut sorted: Vec<&Value> = managed_fields(object).iter().collect();
        sorted.sort_by_key(|&entry| entry_key(entry));
        sorted
    }
    equal_except(new, old, "metadata")
        && equal_except(&new["metadata"], &old["metadata"], "managedFields")
        && managed_fields(new).len() == managed_fields(old).len()
        && by_manager(new)
            .into_iter()
            .zip(by_manager(old))
            .all(|(now, before)| equal_except(now, before, "time"))
}

/// Returns whether a write is a no-op. The objects must be equal except for the timestamps in `managedFields`. A write
/// still counts as a change if an entry gained or lost its timestamp and the order of the entries changed.
pub(super) fn is_unchanged(new: &Value, old: &Value) -> bool {
    let timestamp_count = |object| {
        managed_fields(object)
            .iter()
            .filter(|entry| entry["time"].is_string())
            .count()
    };
    let order = |object| managed_fields(object).iter().map(entry_key);
    equal_ignoring_times(new, old)
        && (timestamp_count(new) == timestamp_count(old) || order(new).eq(order(old)))
}
