//! The status of an object: EdgeX's id and states, the values of properties, and the conditions.

use edge_api::app_set::LenientConditionView;
use edge_api::device::{Device, common_spec, common_status};
use jiff::Timestamp;
use machinery::patch::merge_diff;
use machinery::{conditions, meta};
use serde_json::{Value, json};

use crate::plan::EdgeXLookup;
use crate::properties::PropertyReport;
use crate::{Kind, entries, names, text};

/// The condition reason while EdgeX gives no usable response. The condition is `Unknown` then.
pub const UNAVAILABLE: &str = "EdgeXUnavailable";
/// The condition reason when another object owns the same EdgeX name.
pub const DUPLICATE: &str = "DuplicateName";
/// The condition of a Device's properties.
pub const PROPERTIES_SYNCED: &str = "DevicePropertiesSynced";

const MAX_MESSAGE_BYTES: usize = 1024;

/// Why a condition is not true.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The condition reason, in CamelCase.
    pub reason: &'static str,
    /// The human-readable message.
    pub message: String,
}

fn pool_and_edgex_name(object: &Value) -> String {
    format!(
        "{}/{}",
        common_spec(object).node_pool().unwrap_or_default(),
        names::edgex_name(object)
    )
}

/// Returns whether the object is synchronized to EdgeX. Changing its pool or EdgeX name resets this.
pub fn is_synced(object: &Value) -> bool {
    let status = common_status(object);
    status.synced() == Some(true)
        && status
            .synced_as()
            .is_none_or(|it| it == pool_and_edgex_name(object))
}

/// Whether EdgeX has ever had the object under its present pool and name, even if it has lost it since.
pub fn has_been_synced(object: &Value) -> bool {
    common_status(object).synced_as() == Some(&pool_and_edgex_name(object))
}

/// Whether the spec has been edited since the status was written.
pub fn is_spec_edited(object: &Value) -> bool {
    let observed = common_status(object).conditions().at(0).observed_generation();
    observed.is_some_and(|observed| observed != meta::generation(object))
}

fn properties_condition(object: &Value) -> Option<LenientConditionView<'_>> {
    let mut conditions = common_status(object).conditions().iter();
    conditions.find(|it| it.r#type() == Some(PROPERTIES_SYNCED))
}

/// Whether a Device's status reports a problem with its properties.
pub fn has_property_problem(object: &Value) -> bool {
    properties_condition(object).is_some_and(|it| it.status() != Some("True"))
}

/// Whether a status [`patch`] changes only the values of readings. `tombolo iot` writes it without downloading
/// the updated object. No decision depends on stored readings, so a restart with stale ones is safe.
pub fn has_only_readings(patch: &Value) -> bool {
    let has_only = |value: &Value, field: &str| entries(value).map(|(key, _)| key).eq([field]);
    has_only(patch, "deviceProperties")
        && entries(patch)
            .flat_map(|(_, properties)| entries(properties))
            .all(|(_, property)| has_only(property, "actualValue"))
}

/// The results of one reconcile.
#[derive(Debug, Clone, Copy)]
pub struct ReconcileResult<'a> {
    /// The object's state in EdgeX.
    pub remote: &'a EdgeXLookup,
    /// The metadata synchronization problem, if any.
    pub problem: Option<&'a Problem>,
    /// The property report, if this reconcile synchronized the properties.
    pub properties: Option<&'a PropertyReport>,
}

/// The merge patch for an object's status; none if it is current.
pub fn patch(kind: Kind, object: &Value, result: &ReconcileResult<'_>, now: Timestamp) -> Option<Value> {
    let ReconcileResult {
        remote,
        problem,
        properties,
    } = *result;
    let old = Value::Object(object["status"].as_object().cloned().unwrap_or_default());
    let mut new = old.clone();
    match remote {
        EdgeXLookup::Found(edgex_object) if problem.is_none_or(|it| it.reason != DUPLICATE) => {
            new["synced"] = json!(true);
            new["syncedAs"] = json!(pool_and_edgex_name(object));
            new[if kind == Kind::Profile { "id" } else { "edgeId" }] = json!(text(&edgex_object["id"]));
            for field in ["adminState", "operatingState"] {
                if let Some(state) = edgex_object[field].as_str() {
                    new[field] = json!(state);
                }
            }
        }
        EdgeXLookup::Unavailable(_) => {}
        EdgeXLookup::Found(_) | EdgeXLookup::Absent | EdgeXLookup::Unconfirmed => {
            new["synced"] = json!(false)
        }
    }
    let mut merged = common_status(object).conditions().as_slice().to_vec();
    let mut set_condition = |name: &str, success_reason: &str, problem: Option<&Problem>| {
        let (status, reason) = match problem {
            None => ("True", success_reason),
            Some(problem) if problem.reason == UNAVAILABLE => ("Unknown", problem.reason),
            Some(problem) => ("False", problem.reason),
        };
        let mut condition = json!({
            "type": name, "status": status, "reason": reason,
            "observedGeneration": meta::generation(object), "lastTransitionTime": conditions::time(now),
        });
        if let Some(problem) = problem.filter(|it| !it.message.is_empty()) {
            condition["message"] = json!(crate::truncate(&problem.message, MAX_MESSAGE_BYTES));
        }
        merged = conditions::merge(&merged, condition);
    };
    let prefix = kind.resource().kind;
    set_condition(&format!("{prefix}Synced"), "Synced", problem);
    let unmanaged = Problem {
        reason: "NotManaged",
        message: String::new(),
    };
    set_condition(
        &format!("{prefix}Managing"),
        "Managed",
        (!common_spec(object).is_managed()).then_some(&unmanaged),
    );
    if let Some(report) = properties {
        set_condition(PROPERTIES_SYNCED, "Synced", report.problem.as_ref());
        if !report.values.is_empty() || Device::view(object).status().device_properties().is_present() {
            new["deviceProperties"] = Value::Object(report.values.clone());
        }
    } else if problem.is_some()
        && !matches!(remote, EdgeXLookup::Found(_))
        && properties_condition(object).is_some()
    {
        // The last values are kept, so the condition must show that they are stale.
        set_condition(PROPERTIES_SYNCED, "Synced", problem);
    }
    new["conditions"] = merged.into();
    (new != old).then(|| merge_diff(&old, &new))
}
