//! The desired state of an object in a member, and the marker annotations that the deployer adds to it. Pure.

use deletion::marks::{Origin, is_copy};
use distribution::render::base::base_name;
use fleet_api::entry::Digest;
use fleet_api::{annotations, labels, secret};
use k8s_client::ObjectKey;
use machinery::json::serialize;
use machinery::meta;
use serde_json::{Map, Value, json};

use crate::fields;
use crate::plan::{self, ObjectId};

/// A larger last applied configuration would not fit into the annotations (256 KiB in total).
const LAST_APPLIED_LIMIT: usize = 200 << 10;

/// The annotations that the deployer writes.
pub(crate) const MARKERS: [&str; 6] = [
    annotations::OWNED_BY_DESCRIPTION,
    annotations::LAST_APPLIED,
    annotations::APPLIED_HASH,
    annotations::ORIGIN,
    annotations::ADDED_METADATA,
    annotations::TAKEN_OVER,
];

/// Metadata that the API server owns.
const SERVER_OWNED: [&str; 8] = [
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "generation",
    "managedFields",
    "resourceVersion",
    "selfLink",
    "uid",
];

/// The desired state of an object in the member.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Desired {
    pub(crate) id: ObjectId,
    /// The user's object, with the label that the watches select and without the [`MARKERS`].
    pub(crate) object: Value,
    /// The Description that lists the object.
    pub(crate) owner: ObjectKey,
    /// A digest of `object`.
    pub(crate) hash: String,
    /// Whether an autoscaler among the same Description's objects targets it.
    pub(crate) is_autoscaled: bool,
    /// The JSON pointer of a replica count that the template omits, and that keeps its live value.
    pub(crate) kept_replicas: Option<String>,
}

impl Desired {
    /// Normalizes an object from a Description.
    pub(crate) fn new(mut object: Value, owner: &ObjectKey) -> Self {
        let id = ObjectId::from_object(&object);
        // Templates stored by an earlier release or by Clusternet's hub still hold server-side state. Keep the owner
        // references, because an override may name an owner in this member.
        let owners = object["metadata"].get("ownerReferences").cloned();
        fleet_api::exported::strip(&mut object);
        meta::ensure_metadata(&mut object).extend(owners.map(|it| ("ownerReferences".to_owned(), it)));
        if id.is_built_in() {
            drop_nulls(&mut object);
        }
        if id.is("", "Secret") {
            encode_string_data(&mut object);
        }
        if let Some(map) = object.as_object_mut() {
            map.remove("status");
        }
        meta::ensure_metadata(&mut object).retain(|field, _| !SERVER_OWNED.contains(&field.as_str()));
        if meta::label(&object, labels::CREATED_BY).is_none() {
            meta::set_label(&mut object, labels::CREATED_BY, labels::CREATED_BY_CONTROLLERS);
        }
        meta::ensure_annotations(&mut object)
            .retain(|key, _| key != annotations::KUBECTL_LAST_APPLIED && !MARKERS.contains(&key.as_str()));
        let hash = Digest::from_bytes(serialize(&object).as_bytes()).hex()[..32].to_owned();
        Self {
            id,
            object,
            owner: owner.clone(),
            hash,
            is_autoscaled: false,
            kept_replicas: None,
        }
    }

    /// Returns whether the template sets an annotation to `value`.
    pub(crate) fn has_annotation(&self, annotation: &str, value: &str) -> bool {
        meta::annotation(&self.object, annotation) == Some(value)
    }

    /// Returns whether a live object was last applied from this exact content, by any Description.
    pub(crate) fn was_applied_to(&self, live: &Value) -> bool {
        meta::annotation(live, annotations::APPLIED_HASH) == Some(&self.hash)
    }

    /// Returns the configuration to apply to a live object, or to create it with.
    pub(crate) fn configuration(&self, live: Option<&Value>) -> Value {
        let mut object = self.object.clone();
        if let Some(live) = live {
            fields::carry_over(&mut object, live);
        }
        // A Team that takes a namespace over keeps the metadata that an application gave it, such as sidecar injection.
        if let Some(live) =
            live.filter(|_| self.id.is("", "Namespace") && fleet_api::teams::of(&object).is_some())
        {
            let applied = last_applied(live);
            for map in ["labels", "annotations"] {
                let earlier = machinery::json::entries(&live["metadata"][map])
                    .filter(|(key, _)| applied["metadata"][map].get(key).is_some());
                for (key, value) in earlier {
                    meta::ensure_map(&mut object["metadata"], map)
                        .entry(key)
                        .or_insert_with(|| value.clone());
                }
            }
        }
        // Clusternet's agent and the client-side fallback compute their patches from this. It omits the markers, which
        // that agent would otherwise remove.
        let applied = serialize(redacted(&object).as_ref().unwrap_or(&object));
        if let Some(live) = live {
            fields::keep_omitted(&mut object, live, self.kept_replicas.as_deref());
        }
        self.mark(&mut object, live);
        if applied.len() <= LAST_APPLIED_LIMIT {
            meta::set_annotation(&mut object, annotations::LAST_APPLIED, &applied);
        }
        object
    }

    /// Sets the marker annotations: the owner, the content hash and the origin.
    pub(crate) fn mark(&self, object: &mut Value, live: Option<&Value>) {
        let origin = live.map_or(Origin::Created, Origin::from_object);
        if let Some(live) = live.filter(|_| origin == Origin::Adopted) {
            meta::set_annotation(
                object,
                annotations::ADDED_METADATA,
                &self.added_to(live).join(","),
            );
        }
        set_owner(object, live.unwrap_or_default(), &self.owner);
        meta::set_annotation(object, annotations::APPLIED_HASH, &self.hash);
        meta::set_annotation(object, annotations::ORIGIN, origin.as_str());
    }

    /// Returns the labels and annotations that a live object has, or will have, only because of the deployer.
    fn added_to(&self, live: &Value) -> Vec<String> {
        let before: Vec<(&str, &str)> = added_metadata(live).collect();
        let mut added = Vec::new();
        for map in ["labels", "annotations"] {
            let keys = self.object["metadata"][map]
                .as_object()
                .into_iter()
                .flat_map(Map::keys);
            let is_added = |key: &&String| {
                live["metadata"][map].get(key).is_none() || before.contains(&(map, key.as_str()))
            };
            added.extend(keys.filter(is_added).map(|key| format!("{map}/{key}")));
        }
        added
    }
}

/// Names the owner in a configuration or patch for a live object, and notes if that comes from another application.
pub(crate) fn set_owner(object: &mut Value, live: &Value, owner: &ObjectKey) {
    meta::set_annotation(
        object,
        annotations::OWNED_BY_DESCRIPTION,
        &plan::owner_annotation(owner),
    );
    if is_taken_over(live)
        || plan::owner(live).is_some_and(|it| base_name(&it.name) != base_name(&owner.name))
    {
        meta::set_annotation(object, annotations::TAKEN_OVER, "true");
    }
}

fn is_taken_over(live: &Value) -> bool {
    meta::annotation(live, annotations::TAKEN_OVER).is_some()
}

/// Returns the metadata that the deployer added to an adopted object, as pairs of `labels` or `annotations` and a key.
pub(crate) fn added_metadata(live: &Value) -> impl Iterator<Item = (&str, &str)> {
    let listed = meta::annotation(live, annotations::ADDED_METADATA).unwrap_or_default();
    let entries = listed.split(',').filter_map(|entry| entry.split_once('/'));
    entries.filter(|(map, _)| matches!(*map, "labels" | "annotations"))
}

/// Returns an object's last applied configuration, or null if none is recorded.
pub(crate) fn last_applied(live: &Value) -> Value {
    let text = meta::annotation(live, annotations::LAST_APPLIED);
    text.and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

/// Returns a Secret's configuration with empty values, because `kubectl describe` prints annotations. A three-way patch
/// only needs the keys. Returns `None` if there is nothing to redact.
fn redacted(configuration: &Value) -> Option<Value> {
    let mut secret = is_secret(configuration).then(|| configuration.clone())?;
    for field in ["data", "stringData"] {
        let values = secret.get_mut(field).and_then(Value::as_object_mut);
        values
            .into_iter()
            .flat_map(Map::values_mut)
            .for_each(|value| *value = json!(""));
    }
    (secret != *configuration).then_some(secret)
}

fn is_secret(object: &Value) -> bool {
    object["kind"] == "Secret" && object["apiVersion"] == "v1"
}

/// Whether an older agent left a Secret's values in its last applied configuration.
pub(crate) fn exposes_values(live: &Value) -> bool {
    is_secret(live) && redacted(&last_applied(live)).is_some()
}

/// Removes the markers from an object that [`is_copy`]. The deployer does not own it.
pub(crate) fn unmark_copy(mut live: Value) -> Value {
    if is_copy(&live) {
        meta::ensure_annotations(&mut live).retain(|key, _| !MARKERS.contains(&key.as_str()));
    }
    live
}

/// In a built-in kind `null` means "not set", but server-side apply would own the field and clear it.
fn drop_nulls(value: &mut Value) {
    if let Some(map) = value.as_object_mut() {
        map.retain(|_, value| !value.is_null());
        map.values_mut().for_each(drop_nulls);
    } else if let Some(list) = value.as_array_mut() {
        list.iter_mut().for_each(drop_nulls);
    }
}

/// `stringData` is write-only, so server-side apply could neither track nor remove its keys.
fn encode_string_data(object: &mut Value) {
    let Some(Value::Object(texts)) = object.as_object_mut().and_then(|map| map.remove("stringData")) else {
        return;
    };
    for (key, value) in texts {
        // The member rejects values that are not strings.
        let value = value
            .as_str()
            .map_or(value.clone(), |text| json!(secret::encode(text)));
        meta::ensure_map(object, "data").insert(key, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn desired(object: Value) -> Desired {
        Desired::new(object, &ObjectKey::new("edge", "app.v1-generic"))
    }

    fn config_map(metadata: Value) -> Value {
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"a": "b"}})
    }

    #[test]
    fn a_configuration_has_the_annotations_that_clusternet_reads() {
        let mut object = config_map(json!({"name": "c", "uid": "u", "resourceVersion": "7",
            "annotations": {annotations::KUBECTL_LAST_APPLIED: "{}"}}));
        object["status"] = json!({});
        let object = desired(object).configuration(None);
        assert_eq!(
            plan::owner(&object),
            Some(ObjectKey::new("edge", "app.v1-generic"))
        );
        let applied = last_applied(&object);
        assert_eq!(applied["data"], object["data"]);
        assert!(
            MARKERS
                .iter()
                .all(|marker| meta::annotation(&applied, marker).is_none())
        );
        assert_eq!(meta::annotation(&object, annotations::KUBECTL_LAST_APPLIED), None);
        assert_eq!((meta::uid(&object), meta::resource_version(&object)), ("", ""));
        assert!(object.get("status").is_none());
    }

    #[test]
    fn an_exported_object_normalizes_to_its_template() {
        let first = desired(config_map(json!({"name": "c"})));
        assert_eq!(desired(first.configuration(None)), first);
    }

    #[test]
    fn string_data_becomes_data_and_nulls_stay_only_in_custom_objects() {
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, "type": null,
            "data": {"a": "eA==", "b": "eA=="}, "stringData": {"b": "y"}});
        let object = desired(secret).object;
        assert_eq!(object["data"], json!({"a": "eA==", "b": "eQ=="}));
        assert!(object.get("stringData").is_none() && object.get("type").is_none());
        let custom =
            json!({"apiVersion": "x.io/v1", "kind": "X", "metadata": {"name": "x"}, "spec": {"a": null}});
        assert_eq!(desired(custom).object["spec"], json!({"a": null}));
    }

    #[test]
    fn a_copy_has_no_owner() {
        let applied = desired(config_map(json!({"name": "c", "namespace": "a"}))).configuration(None);
        assert_eq!(unmark_copy(applied.clone()), applied);
        for pointer in ["/metadata/name", "/metadata/namespace", "/kind"] {
            let mut copy = applied.clone();
            *copy.pointer_mut(pointer).unwrap() = json!("other");
            let copy = unmark_copy(copy);
            assert_eq!(
                (plan::owner(&copy), Origin::from_object(&copy)),
                (None, Origin::Adopted)
            );
        }
    }

    fn secret(data: Value) -> Desired {
        desired(json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, "stringData": data}))
    }

    #[test]
    fn redacts_secret_annotations_and_still_removes_keys() {
        use crate::step::{client_side_patch, is_edited};
        let first = secret(json!({"a": "hunter2", "b": "swordfish"}));
        let live = first.configuration(None);
        assert_eq!(last_applied(&live)["data"], json!({"a": "", "b": ""}));
        let metadata = live["metadata"].to_string();
        assert!(
            !metadata.contains("hunter2") && !metadata.contains(&secret::encode("hunter2")),
            "{metadata}"
        );
        let (_, patch) = client_side_patch(&secret(json!({"a": ""})).configuration(Some(&live)), &live);
        assert_eq!(patch["data"], json!({"a": "", "b": null}));
        // An immutable Secret is replaced only if it was edited.
        assert!(is_edited(&secret(json!({"a": "", "b": ""})), &live));
        let mut unhashed = live;
        meta::ensure_annotations(&mut unhashed).remove(annotations::APPLIED_HASH);
        assert!(!is_edited(&first, &unhashed));
    }

    #[test]
    fn rewrites_a_secret_whose_annotation_exposes_values() {
        use crate::step::{Step, step};
        let desired = secret(json!({"a": "hunter2"}));
        let step = |live: &Value| {
            let view = crate::drift::view(live.clone());
            step(&desired, &view, None, |_| true, jiff::Timestamp::UNIX_EPOCH)
        };
        for field in ["data", "stringData"] {
            let mut live = desired.configuration(None);
            assert_eq!(step(&live), Step::InSync);
            let legacy = json!({"apiVersion": "v1", "kind": "Secret", field: {"a": "aHVudGVyMg=="}});
            meta::set_annotation(&mut live, annotations::LAST_APPLIED, &legacy.to_string());
            assert_eq!(step(&live), Step::Write);
            assert_eq!(step(&desired.configuration(Some(&live))), Step::InSync);
        }
    }
}
