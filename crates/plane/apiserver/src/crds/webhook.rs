//! Sends a `ConversionReview` to a conversion webhook and validates the response.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use builtin_kinds::crd::REVIEW_VERSIONS;
use kube_http::read::BODY_LIMIT;
use machinery::json::items;
use machinery::{meta, names};
use serde_json::{Value, json};
use storage_api::ObjectSource;
use tokio::sync::Mutex;

use crate::outbound::{self, HttpsClient};

const TIMEOUT: Duration = Duration::from_secs(30);
/// A call that takes this long to fail marks the webhook as stalled.
const SLOW_FAILURE: Duration = Duration::from_secs(5);
/// The limit on an object's total annotation size, in bytes.
const ANNOTATIONS_LIMIT: usize = 256 * 1_024;

/// A conversion failure. Its message is worded to follow the webhook's description.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConversionError {
    #[error("failed: {0}")]
    Call(String),
    #[error("returned {found} objects, expected {expected}")]
    Count { found: usize, expected: usize },
    #[error("returned invalid object: {0}")]
    Object(String),
    #[error("returned invalid metadata: {0}")]
    Metadata(String),
}

#[derive(Debug)]
pub(super) struct ConversionWebhook {
    /// `spec.conversion.webhook`
    config: Value,
    source: Arc<dyn ObjectSource>,
    env: clock::Env,
    /// The webhook's client and path, created on the first call.
    client: OnceLock<Result<(HttpsClient, String), outbound::Error>>,
    /// Whether the last call hung and failed. Until a call succeeds, only the caller that holds `probe_lock` waits
    /// for the webhook, and other callers fail immediately. A hung webhook must not tie up the garbage
    /// collector's workers or the flow control seats that other requests need.
    stalled: AtomicBool,
    probe_lock: Mutex<()>,
}

impl ConversionWebhook {
    pub(super) fn new(config: Value, source: Arc<dyn ObjectSource>, env: clock::Env) -> Self {
        Self {
            config,
            source,
            env,
            client: OnceLock::new(),
            stalled: AtomicBool::new(false),
            probe_lock: Mutex::new(()),
        }
    }

    /// Converts objects in place through the webhook.
    pub(super) async fn convert(
        &self,
        objects: &mut [&mut Value],
        api_version: &str,
    ) -> Result<(), ConversionError> {
        let offered = items(&self.config["conversionReviewVersions"]);
        let version = offered
            .filter_map(Value::as_str)
            .find(|version| REVIEW_VERSIONS.contains(version));
        let version = version
            .ok_or_else(|| ConversionError::Call("no supported conversion review versions".to_owned()))?;
        let review = json!({
            "apiVersion": format!("apiextensions.k8s.io/{version}"), "kind": "ConversionReview",
            "request": {"uid": self.env.uuid(), "desiredAPIVersion": api_version, "objects": objects},
        });
        let reply = self
            .call(&review, objects.len() * BODY_LIMIT)
            .await
            .map_err(ConversionError::Call)?;
        let converted = converted_objects(&review, reply).map_err(ConversionError::Call)?;
        if converted.len() != objects.len() {
            return Err(ConversionError::Count {
                found: converted.len(),
                expected: objects.len(),
            });
        }
        for (object, converted) in objects.iter_mut().zip(converted) {
            **object = check_converted(object, converted, api_version)?;
        }
        Ok(())
    }

    /// Whether the last call hung and failed.
    pub(super) fn is_stalled(&self) -> bool {
        self.stalled.load(Ordering::Relaxed)
    }

    async fn call(&self, review: &Value, limit: usize) -> Result<Value, String> {
        let client = self
            .client
            .get_or_init(|| HttpsClient::for_webhook(self.source.clone(), &self.config["clientConfig"]));
        let (client, path) = client.as_ref().map_err(outbound::Error::with_causes)?;
        let probe_lock = self.is_stalled().then(|| self.probe_lock.try_lock());
        let _probe = probe_lock
            .transpose()
            .map_err(|_| "the webhook is not responding")?;
        let began = tokio::time::Instant::now();
        let path = format!("{path}?timeout={}s", TIMEOUT.as_secs());
        let reply = client.call_json(&path, Some(review), TIMEOUT, limit).await;
        self.stalled.store(
            reply.is_err() && began.elapsed() >= SLOW_FAILURE,
            Ordering::Relaxed,
        );
        reply.map_err(|error| error.with_causes())
    }
}

/// The objects of a successful response to a review.
fn converted_objects(review: &Value, mut reply: Value) -> Result<Vec<Value>, String> {
    // `v1beta1` has looser requirements for responses.
    let is_strict = review["apiVersion"] == "apiextensions.k8s.io/v1";
    let (expected, found) = (meta::gvk(review), meta::gvk(&reply));
    if is_strict && expected != found {
        return Err(format!("expected webhook response of {expected}, got {found}"));
    }
    let response = reply.get_mut("response").filter(|response| response.is_object());
    let response = response.ok_or("no response provided")?;
    let (expected, found) = (&review["request"]["uid"], &response["uid"]);
    if is_strict && expected != found {
        return Err(format!("expected response.uid={expected}, got {found}"));
    }
    match ["status", "message"].map(|field| response["result"][field].as_str().unwrap_or_default()) {
        ["Success", _] => {}
        [status, ""] => return Err(format!("response.result.status was '{status}', not 'Success'")),
        [_, message] => return Err(message.to_owned()),
    }
    Ok(response["convertedObjects"]
        .as_array_mut()
        .map(std::mem::take)
        .unwrap_or_default())
}

/// Checks that a converted object kept its identity. In metadata, the webhook may change only labels and annotations.
fn check_converted(
    original: &Value,
    mut converted: Value,
    api_version: &str,
) -> Result<Value, ConversionError> {
    let found = meta::api_version(&converted);
    if found != api_version {
        return Err(ConversionError::Object(format!(
            "invalid groupVersion (expected {api_version}, received {found})"
        )));
    }
    let kind: fn(&Value) -> &str = meta::kind;
    for (field_name, getter) in [
        ("kind", kind),
        ("name", meta::name),
        ("namespace", meta::namespace),
        ("UID", meta::uid),
    ] {
        let (expected, found) = (getter(original), getter(&converted));
        if expected != found {
            return Err(ConversionError::Object(format!(
                "must have the same {field_name}: {expected} != {found}"
            )));
        }
    }
    let mut metadata = original["metadata"].as_object().cloned().unwrap_or_default();
    for field in ["labels", "annotations"] {
        let returned = &converted["metadata"][field];
        if returned.is_null() {
            metadata.remove(field);
        } else if *returned != original["metadata"][field] {
            validate_labels_or_annotations(field, returned)
                .map_err(|why| ConversionError::Metadata(format!("metadata.{field}: {why}")))?;
            metadata.insert(field.to_owned(), returned.clone());
        }
    }
    converted["metadata"] = metadata.into();
    Ok(converted)
}

fn validate_labels_or_annotations(field: &str, entries: &Value) -> Result<(), String> {
    let mut annotation_bytes = 0;
    for (key, value) in entries.as_object().ok_or("must be an object")? {
        let value = value.as_str().ok_or("values must be strings")?;
        if field == "labels" {
            names::validate_label_key(key).and(names::validate_label_value(value))?;
        } else {
            names::validate_annotation_key(key)?;
            annotation_bytes += key.len() + value.len();
        }
    }
    if annotation_bytes > ANNOTATIONS_LIMIT {
        return Err(format!("may not be more than {ANNOTATIONS_LIMIT} bytes"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use machinery::patch::merge_patch;

    use super::*;

    fn with_patch(value: &Value, patch: &Value) -> Value {
        let mut value = value.clone();
        merge_patch(&mut value, patch);
        value
    }

    #[test]
    fn only_labels_and_annotations_may_change() {
        let original = json!({"apiVersion": "a/v2", "kind": "K", "metadata": {
            "name": "n", "uid": "u", "finalizers": ["a/f"], "annotations": {"a": "b"}}});
        let allowed = with_patch(
            &original,
            &json!({"x": 1, "metadata": {"labels": {"l": "1"}, "annotations": null}}),
        );
        let sent = with_patch(
            &allowed,
            &json!({"metadata": {"finalizers": null, "generation": 9}}),
        );
        assert_eq!(check_converted(&original, sent, "a/v2").unwrap(), allowed);
        for (patch, expected) in [
            (json!(7), "invalid groupVersion"),
            (json!({"apiVersion": "a/v1"}), "invalid groupVersion"),
            (json!({"kind": "L"}), "same kind"),
            (json!({"metadata": []}), "same name"),
            (json!({"metadata": {"namespace": "other"}}), "same namespace"),
            (json!({"metadata": {"uid": "v"}}), "same UID"),
            (
                json!({"metadata": {"labels": {"l": "not a value"}}}),
                "metadata.labels",
            ),
            (
                json!({"metadata": {"annotations": {"a": 1}}}),
                "metadata.annotations",
            ),
        ] {
            let failure = check_converted(&original, with_patch(&original, &patch), "a/v2").unwrap_err();
            assert!(failure.to_string().contains(expected), "{patch}: {failure}");
        }
    }

    #[test]
    fn response_must_succeed_and_match_the_review() {
        let review = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "ConversionReview", "request": {"uid": "1"},
            "response": {"uid": "1", "result": {"status": "Success"}, "convertedObjects": [{}]}});
        assert_eq!(converted_objects(&review, review.clone()), Ok(vec![json!({})]));
        for (patch, expected) in [
            (json!({"kind": "Status"}), "expected webhook response of"),
            (json!({"response": 1}), "no response provided"),
            (json!({"response": {"uid": "2"}}), "expected response.uid"),
            (
                json!({"response": {"result": null}}),
                "response.result.status was ''",
            ),
            (
                json!({"response": {"result": {"status": "Failure", "message": "no port"}}}),
                "no port",
            ),
        ] {
            let why = converted_objects(&review, with_patch(&review, &patch)).unwrap_err();
            assert!(why.starts_with(expected), "{patch}: {why}");
        }
    }
}
