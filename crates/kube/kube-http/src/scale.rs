//! The `autoscaling/v1 Scale` of an object.

use machinery::selector::LabelSelector;
use serde_json::{Map, Value, json};

use crate::resource::ScalePaths;

pub fn scale_of(paths: &ScalePaths, object: &Value) -> Value {
    let mut metadata = Map::new();
    for field in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
        if let Some(value) = object["metadata"].get(field) {
            metadata.insert(field.to_owned(), value.clone());
        }
    }
    let count = |path: &[String]| find(object, path).as_i64().unwrap_or(0);
    let mut status = json!({"replicas": count(&paths.status_replicas)});
    if let Some(path) = &paths.selector {
        let value = find(object, path);
        let selector = match value.as_str() {
            Some(text) => text.to_owned(),
            None if value.is_null() => String::new(),
            // A ReplicationController's selector is a plain map.
            None => {
                let is_label_selector =
                    value.get("matchLabels").is_some() || value.get("matchExpressions").is_some();
                let value = if is_label_selector {
                    value.clone()
                } else {
                    json!({"matchLabels": value})
                };
                LabelSelector::from_value(&value)
                    .map(|selector| selector.to_string())
                    .unwrap_or_default()
            }
        };
        if !selector.is_empty() {
            status["selector"] = Value::from(selector);
        }
    }
    json!({
        "kind": "Scale", "apiVersion": "autoscaling/v1", "metadata": metadata,
        "spec": {"replicas": count(&paths.replicas)}, "status": status,
    })
}

pub fn find<'a>(object: &'a Value, path: &[String]) -> &'a Value {
    path.iter().fold(object, |value, field| &value[field.as_str()])
}

pub fn set(object: &mut Value, path: &[String], value: Value) {
    let Some((last, parents)) = path.split_last() else {
        return;
    };
    let mut target = object;
    for field in parents {
        let Some(next) = builtin_kinds::field_mut(target, field) else {
            return;
        };
        target = next;
    }
    if let Some(map) = target.as_object_mut() {
        map.insert(last.clone(), value);
    }
}
