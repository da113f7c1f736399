//! Ownership of an object's replicas through its `scale` subresource. The managers are copied to the `Scale`, which is
//! updated or applied like any object, and then copied back.

use serde_json::Value;

use super::entries::{self, Managers, Ownership};
use super::{FieldSet, PathElement};
use crate::meta;

fn scale_replicas_field() -> FieldSet {
    FieldSet::from_paths(&["spec.replicas"])
}

/// Returns the path of the replicas field in an `apiVersion`, or `None` if it has no scale subresource.
pub type ReplicasPathLookup<'a> = &'a dyn Fn(&str) -> Option<Vec<String>>;

fn object_replicas_field(replicas_path: ReplicasPathLookup<'_>, api_version: &str) -> FieldSet {
    let mut fields = FieldSet::default();
    if let Some(path) = replicas_path(api_version) {
        fields.insert(
            &path
                .iter()
                .map(|name| PathElement::field(name))
                .collect::<Vec<_>>(),
        );
    }
    fields
}

/// Finds the managers of `from` that own the replicas field, and returns them as the owners of `fields` in the API
/// version of `to`. `field` returns the path of the replicas field in a manager's API version.
fn map_managers(from: &Value, field: impl Fn(&str) -> FieldSet, to: &Value, fields: &FieldSet) -> Managers {
    let mut managers = entries::decode_stored(from);
    managers.retain(|_, ownership| {
        !ownership
            .fields
            .intersection(&field(&ownership.api_version))
            .is_empty()
    });
    for ownership in managers.values_mut() {
        *ownership = Ownership {
            fields: fields.clone(),
            api_version: meta::api_version(to).to_owned(),
            time: None,
        };
    }
    managers
}

/// Copies the managers of an object's replicas field to its `Scale`.
pub fn copy_to_scale(object: &Value, replicas_path: ReplicasPathLookup<'_>, scale: &mut Value) {
    let managers = map_managers(
        object,
        |version| object_replicas_field(replicas_path, version),
        scale,
        &scale_replicas_field(),
    );
    entries::encode(scale, &managers);
}

/// Copies ownership of the replicas field from a `Scale` back to its object. As in Kubernetes, new entries have no
/// timestamp. Also as in Kubernetes, an `Update` manager that still owns the field gets a separate entry for it.
pub fn copy_from_scale(object: &mut Value, replicas_path: ReplicasPathLookup<'_>, scale: &Value) {
    let field = object_replicas_field(replicas_path, meta::api_version(object));
    let mut owners = map_managers(scale, |_| scale_replicas_field(), object, &field);
    let mut managers = entries::decode_stored(object);
    managers.retain(|manager, ownership| {
        if owners.remove(manager).is_none() {
            ownership
                .fields
                .subtract(&object_replicas_field(replicas_path, &ownership.api_version));
        }
        !ownership.fields.is_empty()
    });
    managers.append(&mut owners);
    entries::encode(object, &managers);
}
