//! Brings objects to a desired state, writing only those that differ.

use std::collections::BTreeMap;

use k8s_client::{Client, Patch};
use machinery::{ApiResource, meta};
use serde_json::Value;

use crate::Error;

/// The number of objects that [`ensure`] wrote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EnsureCounts {
    pub created: usize,
    pub changed: usize,
}

/// Creates or updates each object, in order. `resources` maps each kind to its resource.
///
/// # Errors
/// Returns [`Error::Object`] for the first object that fails.
pub async fn ensure(
    client: &Client,
    resources: &BTreeMap<&str, ApiResource>,
    objects: &[Value],
) -> Result<EnsureCounts, Error> {
    let mut counts = EnsureCounts::default();
    for object in objects {
        let (kind, name) = (meta::kind(object), meta::name(object));
        let failed = |source| Error::Object {
            object: format!("{kind} {name:?}"),
            source,
        };
        let resource = resources.get(kind).expect("`resources` covers every kind");
        let namespace = Some(meta::namespace(object)).filter(|namespace| !namespace.is_empty());
        match client.get_opt(resource, namespace, name).await.map_err(failed)? {
            None => {
                client.create(resource, namespace, object).await.map_err(failed)?;
                counts.created += 1;
            }
            Some(live) if covers(&live, object) => {}
            Some(_) => {
                client
                    .patch(resource, namespace, name, None, Patch::Merge, object)
                    .await
                    .map_err(failed)?;
                counts.changed += 1;
            }
        }
    }
    Ok(counts)
}

/// Whether `live` contains everything in `desired`; extra fields are ignored. Lists must have equal lengths and are
/// compared item by item.
fn covers(live: &Value, desired: &Value) -> bool {
    match (live, desired) {
        (Value::Object(live), Value::Object(desired)) => desired.iter().all(|(key, value)| {
            live.get(key)
                .map_or(is_empty(value), |found| covers(found, value))
        }),
        (Value::Array(live), Value::Array(desired)) => {
            live.len() == desired.len()
                && live
                    .iter()
                    .zip(desired)
                    .all(|(found, value)| covers(found, value))
        }
        (live, desired) => live == desired,
    }
}

/// Whether a server omits this value when it stores an object.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Object(map) => map.values().all(is_empty),
        Value::Array(list) => list.is_empty(),
        Value::Bool(_) | Value::Number(_) | Value::String(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ignores_extra_live_fields() {
        let live = json!({"a": 1, "b": {"c": [1, 2]}, "status": {}});
        assert!(covers(&live, &json!({"a": 1, "b": {"c": [1, 2]}})));
        assert!(covers(&live, &json!({"b": {}, "gone": [], "none": {"x": null}})));
        for differs in [
            json!({"a": 2}),
            json!({"b": {"c": [1]}}),
            json!({"d": 1}),
            json!({"b": {"c": [2, 1]}}),
        ] {
            assert!(!covers(&live, &differs), "{differs}");
        }
    }
}
