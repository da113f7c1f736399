//! Client-side apply: the three-way merge of the last applied configuration, a file and the live object. No I/O.

use fleet_api::annotations::KUBECTL_LAST_APPLIED as LAST_APPLIED;
use k8s_client::Patch;
use machinery::patch::{
    PatchError, json_merge_diff, merge_diff, merge_patch, strategic_diff, strategic_merge,
};
use machinery::schema::Schema;
use machinery::{builtin, meta};
use serde_json::{Value, json};

/// A larger configuration is recorded as an outline. All annotations of an object may have 256 KiB together, and
/// Clusternet's agent adds one that holds the object with this annotation in it.
const MAX_FULL_RECORD_BYTES: usize = 64 << 10;

/// Returns the object with the applied configuration in its last-applied annotation.
pub fn with_last_applied(object: &Value) -> Value {
    let mut applied = object.clone();
    remove_last_applied(&mut applied);
    let mut text = format!("{applied}\n");
    if text.len() > MAX_FULL_RECORD_BYTES {
        text = format!("{}\n", outline(&applied, builtin::schema(&meta::gvk(object))));
    }
    meta::set_annotation(&mut applied, LAST_APPLIED, &text);
    applied
}

/// Reduces a value to what a later merge needs to find removed fields: the keys of maps and the items of merged lists.
/// Long strings, and lists that are replaced as a whole, are emptied.
fn outline(value: &Value, schema: Option<&Schema>) -> Value {
    match value {
        Value::Object(map) => {
            let field = |(key, value): (&String, &Value)| {
                (
                    key.clone(),
                    outline(value, schema.and_then(|schema| schema.property(key))),
                )
            };
            Value::Object(map.iter().map(field).collect())
        }
        Value::Array(items) => match schema.filter(|schema| schema.patch_strategy.merges()) {
            Some(schema) => {
                let item = |item: &Value| {
                    let mut outlined = outline(item, schema.item());
                    match schema
                        .patch_merge_key
                        .as_deref()
                        .and_then(|key| Some((key, item.get(key)?)))
                    {
                        Some((key, value)) => outlined[key] = value.clone(),
                        None => outlined = item.clone(),
                    }
                    outlined
                };
                items.iter().map(item).collect()
            }
            None => json!([]),
        },
        Value::String(text) if text.len() > 64 => json!(""),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value.clone(),
    }
}

/// Removes the annotation, and the map of annotations if nothing else is in it.
pub fn remove_last_applied(object: &mut Value) {
    let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) else {
        return;
    };
    if let Some(Value::Object(annotations)) = metadata.get_mut("annotations")
        && annotations.remove(LAST_APPLIED).is_some()
        && annotations.is_empty()
    {
        metadata.remove("annotations");
    }
}

/// The result of merging an applied object into the live one.
pub struct Merge {
    pub patch_type: Patch,
    pub patch: Value,
    /// The live object with the patch applied.
    pub merged: Value,
}

impl Merge {
    /// Computes the merge. Lists of built-in kinds are merged by key, so that items added by others stay.
    pub fn new(object: &Value, live: &Value) -> Result<Self, PatchError> {
        let last = meta::annotation(live, LAST_APPLIED).and_then(|text| serde_json::from_str(text).ok());
        let mut last: Value = last.unwrap_or_else(|| json!({}));
        let (mut desired, mut merged) = (with_last_applied(object), live.clone());
        let Some(schema) = builtin::schema(&meta::gvk(object)) else {
            let patch = json_merge_diff(&last, &desired, live);
            merge_patch(&mut merged, &patch);
            return Ok(Self {
                patch_type: Patch::Merge,
                patch,
                merged,
            });
        };
        let replaced = replace_ambiguous_lists(Some(&mut last), &mut desired, &mut merged, schema);
        let patch = strategic_diff(&last, &desired, &merged, schema)?;
        let merged = strategic_merge(&merged, &patch, schema)?;
        let (patch_type, patch) = if replaced {
            (Patch::Merge, merge_diff(live, &merged))
        } else {
            (Patch::Strategic, patch)
        };
        Ok(Self {
            patch_type,
            patch,
            merged,
        })
    }

    pub fn is_empty(&self) -> bool {
        self.patch.as_object().is_none_or(serde_json::Map::is_empty)
    }
}

/// Moves each list whose items share a merge key, such as port 53 over UDP and TCP, from `desired` into `live` as a
/// whole, since a strategic merge patch cannot address such items. Returns whether there was one.
fn replace_ambiguous_lists(
    mut last: Option<&mut Value>,
    desired: &mut Value,
    live: &mut Value,
    schema: &Schema,
) -> bool {
    let (Some(desired), Some(live)) = (desired.as_object_mut(), live.as_object_mut()) else {
        return false;
    };
    let mut replaced = false;
    desired.retain(|field, desired| {
        let (Some(schema), Some(live)) = (schema.property(field), live.get_mut(field)) else {
            return true;
        };
        let mut last = last.as_deref_mut().and_then(Value::as_object_mut);
        let key = schema.patch_merge_key.as_deref();
        if key.is_some_and(|key| {
            desired.is_array() && (has_duplicate_key(desired, key) || has_duplicate_key(live, key))
        }) {
            *live = desired.take();
            if let Some(last) = last {
                last.remove(field);
            }
            replaced = true;
            return false;
        }
        let mut last = last.as_mut().and_then(|last| last.get_mut(field));
        let (Some(key), Some(schema)) = (key, schema.item()) else {
            replaced |= replace_ambiguous_lists(last, desired, live, schema);
            return true;
        };
        for desired in desired.as_array_mut().into_iter().flatten() {
            let id = desired[key].clone();
            if let Some(live) = item(live, key, &id) {
                let last = last.as_deref_mut().and_then(|last| item(last, key, &id));
                replaced |= replace_ambiguous_lists(last, desired, live, schema);
            }
        }
        true
    });
    replaced
}

fn has_duplicate_key(list: &Value, key: &str) -> bool {
    let mut seen = std::collections::BTreeSet::new();
    let mut keys = machinery::json::items(list).filter_map(|item| item.get(key));
    keys.any(|key| !seen.insert(key.to_string()))
}

fn item<'a>(list: &'a mut Value, key: &str, id: &Value) -> Option<&'a mut Value> {
    list.as_array_mut()?.iter_mut().find(|item| item[key] == *id)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies each version over the one before as a server would, and checks that the result is that version.
    fn check(versions: &[Value]) {
        let mut live = with_last_applied(&versions[0]);
        meta::set_label(&mut live, "set-by", "another");
        for version in versions {
            let merge = Merge::new(version, &live).unwrap();
            if merge.patch_type == Patch::Strategic {
                let schema = builtin::schema(&meta::gvk(version)).unwrap();
                live = strategic_merge(&live, &merge.patch, schema).unwrap();
            } else {
                merge_patch(&mut live, &merge.patch);
            }
            let mut expected = with_last_applied(version);
            meta::set_label(&mut expected, "set-by", "another");
            assert_eq!((&live, &merge.merged), (&expected, &expected));
            assert!(Merge::new(version, &live).unwrap().is_empty());
            assert!(meta::annotation(&live, LAST_APPLIED).unwrap().len() <= MAX_FULL_RECORD_BYTES);
        }
    }

    fn deployment(container: Value) -> Value {
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
            "spec": {"template": {"spec": {"containers": [container]}}}})
    }

    #[test]
    fn list_items_that_share_a_merge_key_are_added_changed_and_removed() {
        let ports = |key: &str| {
            let port = |protocol: &str, name: &str| json!({key: 53, "protocol": protocol, "name": name});
            let (udp, tcp, renamed) = (port("UDP", "udp"), port("TCP", "tcp"), port("TCP", "zone"));
            [
                json!([udp]),
                json!([udp, tcp]),
                json!([udp, renamed]),
                json!([tcp]),
                json!([udp, tcp]),
                json!([udp]),
            ]
        };
        check(&ports("port").map(|ports| {
            json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "dns"}, "spec": {"ports": ports}})
        }));
        check(&ports("containerPort").map(|ports| deployment(json!({"name": "dns", "ports": ports}))));
    }

    #[test]
    fn fields_are_removed_from_objects_too_large_for_the_annotation() {
        let large = "x".repeat(300 << 10);
        let data = [
            json!({"a": "1", "b": "2"}),
            json!({"a": large, "c": "3"}),
            json!({"a": large, "d": "4"}),
            json!({"e": "5"}),
        ];
        for (api_version, kind) in [("v1", "ConfigMap"), ("example.com/v1", "Table")] {
            check(&data.clone().map(|data| {
                json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "a"}, "data": data})
            }));
        }
        let variables = ["A".repeat(80), "B".to_owned()];
        check(
            &variables
                .map(|name| deployment(json!({"name": "web", "args": [large], "env": [{"name": name}]}))),
        );
    }

    #[test]
    fn server_defaults_are_not_a_difference() {
        let desired = deployment(json!({"name": "web", "image": "nginx"}));
        let mut live = with_last_applied(&desired);
        live["spec"]["replicas"] = json!(1);
        live["spec"]["template"]["spec"]["containers"][0]["imagePullPolicy"] = json!("IfNotPresent");
        let merge = Merge::new(&desired, &live).unwrap();
        assert!(merge.is_empty());
        assert_eq!(merge.merged, live);
    }
}
