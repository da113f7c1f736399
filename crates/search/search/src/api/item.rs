//! Stored objects as items of an answer. They stay bytes where they can: a list is mostly copying. Pure.

use bytes::Bytes;
use machinery::ApiError;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::VERSION_ANNOTATION;

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Head<'a> {
    #[serde(borrow)]
    api_version: &'a RawValue,
    kind: &'a RawValue,
    metadata: &'a RawValue,
}

#[derive(Deserialize)]
struct Versioned<'a> {
    #[serde(borrow)]
    metadata: Metadata<'a>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata<'a> {
    #[serde(borrow)]
    annotations: &'a RawValue,
    resource_version: &'a RawValue,
}

/// The object with the fleet's sequence number as its resourceVersion, and its own in an annotation. Client libraries
/// resume a watch from the last object that they saw.
pub(super) fn with_sequence(json: &Bytes, sequence: u64) -> Bytes {
    let Ok(Versioned { metadata }) = serde_json::from_slice(json) else {
        return json.clone();
    };
    let (version, annotations) = (metadata.resource_version.get(), metadata.annotations.get());
    let offset = |part: &str| part.as_ptr().addr() - json.as_ptr().addr();
    // The annotations are never empty: they name the cluster.
    let mut edits = [
        (
            offset(annotations) + 1,
            0,
            format!("\"{VERSION_ANNOTATION}\":{version},"),
        ),
        (offset(version), version.len(), format!("\"{sequence}\"")),
    ];
    edits.sort();
    let [(first, first_len, first_text), (second, second_len, second_text)] = edits;
    let parts = [
        &json[..first],
        first_text.as_bytes(),
        &json[first + first_len..second],
        second_text.as_bytes(),
        &json[second + second_len..],
    ];
    parts.concat().into()
}

/// `apiVersion`, `kind` and `metadata` alone.
pub(super) fn only_metadata(json: &Bytes) -> Bytes {
    let head = serde_json::from_slice::<Head<'_>>(json).and_then(|head| serde_json::to_vec(&head));
    head.map_or_else(|_| json.clone(), Bytes::from)
}

pub(super) fn parse(json: &[u8]) -> Result<Value, ApiError> {
    serde_json::from_slice(json)
        .map_err(|error| ApiError::internal(format!("a stored object is not JSON: {error}")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_sequence_replaces_only_the_objects_own_version() {
        for metadata in [
            r#"{"annotations":{"a":"b"},"resourceVersion":"7"}"#,
            r#"{"resourceVersion":"7","annotations":{"a":"b"}}"#,
        ] {
            let json = format!(r#"{{"data":{{"resourceVersion":"1"}},"metadata":{metadata}}}"#);
            let expected = json!({
                "data": {"resourceVersion": "1"},
                "metadata": {"resourceVersion": "1234", "annotations": {"a": "b", VERSION_ANNOTATION: "7"}},
            });
            assert_eq!(parse(&with_sequence(&json.into(), 1234)).unwrap(), expected);
        }
    }
}
