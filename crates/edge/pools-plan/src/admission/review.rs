//! The `request` and the `response` of an AdmissionReview.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use machinery::ApiError;
use machinery::json::text;
use serde_json::{Value, json};

use super::{Operation, Request};

impl Request {
    /// Takes the objects out of the `request` of an AdmissionReview.
    ///
    /// # Errors
    /// 400 for an operation that no webhook is registered for.
    pub fn take_from_review(request: &mut Value, working_namespace: &str) -> Result<Self, ApiError> {
        let operation = [Operation::Create, Operation::Update, Operation::Delete]
            .into_iter()
            .find(|it| request["operation"] == it.as_str())
            .ok_or_else(|| {
                ApiError::bad_request(format!(
                    "request.operation: unsupported value {}",
                    request["operation"]
                ))
            })?;
        Ok(Self {
            operation,
            user: text(&request["userInfo"]["username"]).to_owned(),
            object: request["object"].take(),
            old_object: request["oldObject"].take(),
            working_namespace: working_namespace.to_owned(),
        })
    }
}

/// Builds the `response` from the submitted and the admitted object, or from a rejection.
pub fn respond(uid: &Value, outcome: Result<(&Value, &Value), &ApiError>) -> Value {
    let (sent, admitted) = match outcome {
        Ok(objects) => objects,
        Err(error) => return json!({"uid": uid, "allowed": false, "status": error.to_value()}),
    };
    let mut patch = Vec::new();
    append_json_patch("", sent, admitted, &mut patch);
    if patch.is_empty() {
        return json!({"uid": uid, "allowed": true});
    }
    let patch = STANDARD.encode(Value::Array(patch).to_string());
    json!({"uid": uid, "allowed": true, "patchType": "JSONPatch", "patch": patch})
}

/// Appends the JSON patch from one value to another. A list that differs is replaced whole.
fn append_json_patch(path: &str, from: &Value, to: &Value, patch: &mut Vec<Value>) {
    if from == to {
        return;
    }
    let (Some(from), Some(to)) = (from.as_object(), to.as_object()) else {
        return patch.push(json!({"op": "replace", "path": path, "value": to}));
    };
    let child_path = |key: &str| format!("{path}/{}", key.replace('~', "~0").replace('/', "~1"));
    for key in from.keys().filter(|key| !to.contains_key(*key)) {
        patch.push(json!({"op": "remove", "path": child_path(key)}));
    }
    for (key, value) in to {
        match from.get(key) {
            Some(old) => append_json_patch(&child_path(key), old, value, patch),
            None => patch.push(json!({"op": "add", "path": child_path(key), "value": value})),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_patch_turns_the_sent_object_into_the_admitted_one() {
        let objects = [
            json!({}),
            json!({"a": 1, "labels": {"x/y~z": "1"}, "list": [1, 2]}),
            json!({"a": {"b": 2}, "labels": {"x/y~z": "2", "k": "v"}, "list": [2]}),
            json!({"a": null, "labels": {}}),
        ];
        for (sent, admitted) in objects.iter().flat_map(|a| objects.iter().map(move |b| (a, b))) {
            let response = respond(&json!("u"), Ok((sent, admitted)));
            assert_eq!(response["patch"].is_null(), sent == admitted);
            let patch = STANDARD
                .decode(response["patch"].as_str().unwrap_or("W10="))
                .unwrap();
            let patched = machinery::patch::json_patch(sent, &serde_json::from_slice(&patch).unwrap());
            assert_eq!(patched.unwrap(), *admitted);
        }
    }
}
