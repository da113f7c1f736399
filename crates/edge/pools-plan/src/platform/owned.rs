//! Creates, updates and releases the objects of a PlatformAdmin. The PlatformAdmins of a namespace share them, and the
//! garbage collector deletes an object once its last owner is gone.

use std::sync::Arc;

use edge_api::YURT_APP_SETS;
use edge_api::builtin::SERVICES;
use edge_api::platform_admin::GENERATED_LABEL;
use machinery::ApiResource;
use machinery::json::list;
use machinery::meta::{self, OwnerReference};
use machinery::patch::merge_diff;
use machinery::reconcile::Action;
use serde_json::{Value, json};

/// The objects of one resource in the namespace.
pub(super) struct OwnedObjects<'a> {
    pub(super) admin: &'a Value,
    pub(super) resource: ApiResource,
    /// The label value that marks the generated objects.
    pub(super) label: &'static str,
    pub(super) live: &'a [Arc<Value>],
}

/// Returns whether `live` contains all of `desired`, ignoring fields that the API server added.
fn contains_all_fields(live: &Value, desired: &Value) -> bool {
    match desired {
        Value::Object(fields) => fields
            .iter()
            .all(|(field, value)| contains_all_fields(&live[field], value)),
        Value::Array(items) => {
            items.len() == list(live).len()
                && list(live)
                    .iter()
                    .zip(items)
                    .all(|(live, item)| contains_all_fields(live, item))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => live == desired,
    }
}

impl OwnedObjects<'_> {
    pub(super) fn get(&self, name: &str) -> Option<&Value> {
        self.live.iter().map(|it| &**it).find(|it| meta::name(it) == name)
    }

    fn refers_to_admin(&self, reference: &Value) -> bool {
        reference["uid"] == meta::uid(self.admin)
    }

    fn owner_reference(&self) -> Value {
        let mut reference = OwnerReference::controller_of(self.admin).to_value();
        if let Some(fields) = reference
            .as_object_mut()
            .filter(|_| self.resource != YURT_APP_SETS)
        {
            fields.retain(|field, _| field != "controller" && field != "blockOwnerDeletion");
        }
        reference
    }

    /// Builds a complete object from these fields.
    pub(super) fn object(&self, name: &str, mut fields: Value) -> Value {
        fields["apiVersion"] = json!(self.resource.api_version());
        fields["kind"] = json!(self.resource.kind);
        meta::set_label(&mut fields, GENERATED_LABEL, self.label);
        fields["metadata"]["name"] = json!(name);
        fields["metadata"]["namespace"] = json!(meta::namespace(self.admin));
        fields["metadata"]["ownerReferences"] = json!([self.owner_reference()]);
        fields
    }

    /// Returns the write, if any is needed, that gives the named object these top-level fields and makes the
    /// PlatformAdmin an owner. Fails if the object exists and belongs to something else.
    pub(super) fn ensure(&self, name: &str, fields: Value) -> Result<Option<Action>, String> {
        let Some(live) = self.get(name) else {
            return Ok(Some(Action::Create {
                resource: self.resource.clone(),
                object: self.object(name, fields),
            }));
        };
        let is_controlled_by_other = meta::controller(live).is_some_and(|it| it.uid != meta::uid(self.admin));
        if meta::label(live, GENERATED_LABEL) != Some(self.label)
            || (is_controlled_by_other && self.resource == YURT_APP_SETS)
        {
            return Err(format!(
                "{} {name:?} exists and does not belong to this PlatformAdmin",
                self.resource.kind
            ));
        }
        let mut patch = json!({});
        for (field, desired) in fields.as_object().into_iter().flatten() {
            let is_equal = live[field] == *desired || (live[field].is_null() && *desired == json!({}));
            if self.resource == SERVICES || field == "metadata" {
                if !contains_all_fields(&live[field], desired) {
                    patch[field] = desired.clone();
                }
            } else if !is_equal {
                patch[field] = merge_diff(&live[field], desired);
            }
        }
        let owners = list(&live["metadata"]["ownerReferences"]);
        if !owners.iter().any(|it| self.refers_to_admin(it)) {
            patch["metadata"]["ownerReferences"] =
                owners.iter().cloned().chain([self.owner_reference()]).collect();
        }
        Ok((patch != json!({})).then(|| self.patch(live, patch)))
    }

    fn patch(&self, live: &Value, mut patch: Value) -> Action {
        patch["metadata"]["resourceVersion"] = json!(meta::resource_version(live));
        Action::patch(&self.resource, live, patch)
    }

    /// Releases the PlatformAdmin's objects that are not `desired`: deletes them, unless they have another owner.
    pub(super) fn release_unless(&self, desired: impl Fn(&str) -> bool) -> Vec<Action> {
        let is_generated = |it: &&Arc<Value>| meta::label(it, GENERATED_LABEL) == Some(self.label);
        let unwanted = self
            .live
            .iter()
            .filter(is_generated)
            .filter(|it| !desired(meta::name(it)) && !meta::is_deleting(it));
        let release = |live: &Arc<Value>| {
            let owners = list(&live["metadata"]["ownerReferences"]);
            match Vec::from_iter(owners.iter().filter(|it| !self.refers_to_admin(it))).as_slice() {
                others if others.len() == owners.len() => None,
                [] => Some(Action::delete(&self.resource, live)),
                others => Some(self.patch(live, json!({"metadata": {"ownerReferences": others}}))),
            }
        };
        unwanted.filter_map(release).collect()
    }
}
