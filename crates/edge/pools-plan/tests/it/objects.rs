//! An in-memory object store to which tests apply plans between reconciles.

use std::collections::BTreeMap;
use std::sync::Arc;

use machinery::patch::merge_patch;
use machinery::reconcile::{Action, Plan};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

/// Objects by plural, namespace and name.
#[derive(Debug, Default, Clone, PartialEq)]
pub(crate) struct Objects {
    by_key: BTreeMap<(String, String, String), Value>,
}

fn key(resource: &ApiResource, namespace: &str, name: &str) -> (String, String, String) {
    (resource.plural.to_string(), namespace.to_owned(), name.to_owned())
}

impl Objects {
    /// Adds or replaces an object. Its `apiVersion` and kind are filled in.
    pub(crate) fn insert(&mut self, resource: &ApiResource, mut object: Value) {
        object["apiVersion"] = json!(resource.api_version());
        object["kind"] = json!(resource.kind);
        self.by_key.insert(
            key(resource, meta::namespace(&object), meta::name(&object)),
            object,
        );
    }

    pub(crate) fn get(&self, resource: &ApiResource, namespace: &str, name: &str) -> Option<&Value> {
        self.by_key.get(&key(resource, namespace, name))
    }

    pub(crate) fn list(&self, resource: &ApiResource) -> Vec<Arc<Value>> {
        let all = self
            .by_key
            .iter()
            .filter(|((plural, ..), _)| *plural == resource.plural);
        all.map(|(_, object)| Arc::new(object.clone())).collect()
    }

    /// Applies a plan. Panics on creating an existing object or patching a missing object.
    pub(crate) fn apply(&mut self, plan: Plan) {
        for action in plan.actions {
            match action {
                Action::Create { resource, object } => {
                    let existing = self.get(&resource, meta::namespace(&object), meta::name(&object));
                    assert_eq!(existing, None, "created twice");
                    self.insert(&resource, object);
                }
                Action::Apply { resource, object } => {
                    let key = key(&resource, meta::namespace(&object), meta::name(&object));
                    merge_patch(self.by_key.entry(key).or_default(), &object);
                }
                Action::Patch {
                    resource,
                    target,
                    patch,
                    ..
                } => {
                    let object = self
                        .by_key
                        .get_mut(&key(&resource, &target.namespace, &target.name));
                    merge_patch(object.expect("a patched object exists"), &patch);
                }
                Action::Delete { resource, target } => {
                    self.by_key
                        .remove(&key(&resource, &target.namespace, &target.name));
                }
                Action::Event { .. } => {}
            }
        }
    }
}

pub(crate) fn merged(mut value: Value, patch: Value) -> Value {
    merge_patch(&mut value, &patch);
    value
}
