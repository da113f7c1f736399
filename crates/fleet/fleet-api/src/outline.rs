//! The outline of an object: the fields that the hub reads after rendering. A payload reference carries them, so the
//! hub decodes no payload.

use machinery::{meta, resource};
use serde_json::{Map, Value, json};

use crate::annotations::{HELM_RESOURCE_POLICY, IGNORE_FIELDS, KEEP, STATEFUL};
use crate::feed::Feed;

const ANNOTATIONS: [&str; 5] = [
    crate::roots::IF_SERVED,
    KEEP,
    HELM_RESOURCE_POLICY,
    IGNORE_FIELDS,
    STATEFUL,
];
const WORKLOAD_FIELDS: [&str; 2] = ["replicas", "updateStrategy"];

/// Returns whether the outline has all that the hub reads of a workload of this kind.
pub fn covers_workload(feed: &Feed) -> bool {
    resource::split_api_version(&feed.api_version).0 == "apps"
        && ["Deployment", "ReplicaSet", "StatefulSet", "DaemonSet"].contains(&feed.kind.as_str())
}

/// Returns an object's outline without its identity. It is empty for most objects.
pub fn extract(object: &Value) -> Map<String, Value> {
    let select = |from: &Value, keys: &[&str]| {
        let present = keys
            .iter()
            .filter_map(|key| Some(((*key).to_owned(), from.get(key)?.clone())));
        Map::from_iter(present)
    };
    let mut outline = Map::new();
    let annotations = select(&object["metadata"]["annotations"], &ANNOTATIONS);
    if !annotations.is_empty() {
        outline.insert("metadata".to_owned(), json!({"annotations": annotations}));
    }
    if object["spec"].is_object() && covers_workload(&Feed::from_object(object)) {
        outline.insert(
            "spec".to_owned(),
            select(&object["spec"], &WORKLOAD_FIELDS).into(),
        );
    }
    outline
}

/// Returns an object that has only this identity and outline.
pub fn to_object(feed: &Feed, outline: Map<String, Value>) -> Value {
    let mut object = Value::Object(outline);
    object["apiVersion"] = json!(feed.api_version);
    object["kind"] = json!(feed.kind);
    meta::set_text(&mut object, "name", &feed.name);
    if !feed.namespace.is_empty() {
        meta::set_text(&mut object, "namespace", &feed.namespace);
    }
    object
}
