//! Passes an object between Flux and the deployer. Server-side apply removes only a field that has no other manager, so
//! the two never share one. Pure.

use deletion::marks::Origin;
use fleet_api::annotations::ORIGIN;
use fleet_api::flux::{FIELD_MANAGER, NAME_LABEL, kustomization_of};
use machinery::meta;
use serde_json::{Value, json};

use crate::fields;

/// Returns whether an entry of `managedFields` is that of Flux's apply.
pub(crate) fn is_flux(entry: &Value) -> bool {
    entry["manager"] == FIELD_MANAGER && entry["operation"] == "Apply" && fields::is_main_resource(entry)
}

/// Edits a live object as if the deployer had written Flux's fields, and had created it if it is of the same Kustomization.
pub(crate) fn inherit(desired: &Value, live: &mut Value) {
    if kustomization_of(desired).is_some_and(|it| kustomization_of(live) == Some(it)) {
        meta::ensure_annotations(live)
            .entry(ORIGIN)
            .or_insert_with(|| Origin::Created.as_str().into());
    }
    let entries = live
        .pointer_mut("/metadata/managedFields")
        .and_then(Value::as_array_mut);
    for entry in entries.into_iter().flatten().filter(|it| is_flux(it)) {
        (entry["manager"], entry["operation"]) = (json!(fleet_api::names::AGENT), json!("Update"));
    }
}

/// Returns the `managedFields` in which Flux has the deployer's fields, if the deployer has written Flux's labels.
pub(crate) fn given_back(live: &Value) -> Option<Value> {
    give(live, FIELD_MANAGER, "labels", NAME_LABEL)
}

/// Returns the `managedFields` in which a manager has applied the deployer's fields, if those include a key of the metadata.
pub(super) fn give(live: &Value, manager: &str, map: &str, key: &str) -> Option<Value> {
    let is_theirs =
        |it: &Value| it["manager"] == manager && it["operation"] == "Apply" && fields::is_main_resource(it);
    let (joined, mut all): (Vec<_>, Vec<_>) =
        fields::entries(live).partition(|it| fields::is_ours(it) || is_theirs(it));
    let has_key = |it: &Value| {
        it["fieldsV1"]["f:metadata"][format!("f:{map}")]
            .get(format!("f:{key}"))
            .is_some()
    };
    let mut entry = Value::clone(joined.iter().find(|it| fields::is_ours(it) && has_key(it))?);
    (entry["manager"], entry["operation"]) = (json!(manager), json!("Apply"));
    entry["fieldsV1"] = joined
        .into_iter()
        .map(fields::field_set)
        .reduce(|all, it| all.union(&it))?
        .to_value();
    all.push(&entry);
    Some(json!(all))
}
