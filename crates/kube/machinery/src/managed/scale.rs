//! Ownership of an object's replicas through its `scale` subresource. The managers are copied to the `Scale`, which is
//! updated or applied like any object, and then copied back.

use serde_json::Value;

use super::entries::{self, Managed, Managers};
use super::{FieldSet, PathElement};
use crate::meta;

fn scale_field() -> FieldSet {
    FieldSet::from_paths(&["spec.replicas"])
}

/// Where the replicas are in an `apiVersion`, as field names from the root; `None` if it has no scale.
pub type Replicas<'a> = &'a dyn Fn(&str) -> Option<Vec<String>>;

fn object_field(replicas: Replicas<'_>, api_version: &str) -> FieldSet {
    let mut set = FieldSet::default();
    if let Some(path) = replicas(api_version) {
        set.insert(
            &path
                .iter()
                .map(|name| PathElement::field(name))
                .collect::<Vec<_>>(),
        );
    }
    set
}

/// The managers of a field of one object, each in its version, as managers of a field of another.
fn moved(from: &Value, field: impl Fn(&str) -> FieldSet, to: &Value, set: &FieldSet) -> Managers {
    let mut managers = entries::read(from);
    managers.retain(|_, managed| !managed.set.intersection(&field(&managed.api_version)).is_empty());
    for managed in managers.values_mut() {
        *managed = Managed {
            set: set.clone(),
            api_version: meta::api_version(to).to_owned(),
            time: None,
        };
    }
    managers
}

/// Makes those who manage the field `replicas` of an object the managers of its `Scale`.
pub fn copy_to_scale(object: &Value, replicas: Replicas<'_>, scale: &mut Value) {
    let managers = moved(
        object,
        |version| object_field(replicas, version),
        scale,
        &scale_field(),
    );
    entries::encode(scale, &managers);
}

/// Leaves the field `replicas` of an object to those who manage it in its `Scale`. As in Kubernetes, new entries have
/// no time, and an updater who keeps the field keeps it in an entry of its own.
pub fn copy_from_scale(object: &mut Value, replicas: Replicas<'_>, scale: &Value) {
    let field = object_field(replicas, meta::api_version(object));
    let mut holders = moved(scale, |_| scale_field(), object, &field);
    let mut managers = entries::read(object);
    managers.retain(|manager, managed| {
        if holders.remove(manager).is_none() {
            managed
                .set
                .subtract(&object_field(replicas, &managed.api_version));
        }
        !managed.set.is_empty()
    });
    managers.append(&mut holders);
    entries::encode(object, &managers);
}
