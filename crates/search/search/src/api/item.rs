//! Converts stored objects to response items, without parsing where possible, so that a list is mostly copying. Pure.

use bytes::Bytes;
use machinery::ApiError;
use machinery::raw::Fields;
use serde_json::Value;

use crate::VERSION_ANNOTATION;

/// Sets the object's resourceVersion to the fleet's sequence number, and moves the member's resourceVersion to an
/// annotation. Client libraries resume a watch from the resourceVersion of the last object they received.
pub(super) fn with_sequence(json: &Bytes, sequence: u64) -> Bytes {
    let metadata = Fields::from_json(json).and_then(|object| Fields::from_json(object.text("metadata")));
    let Fields(metadata) = metadata.unwrap_or_default();
    let (Some(version), Some(annotations)) = (metadata.get("resourceVersion"), metadata.get("annotations"))
    else {
        return json.clone();
    };
    let offset = |part: &str| part.as_ptr().addr() - json.as_ptr().addr();
    // The annotations are never empty: the cluster name annotation is always present.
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

/// Reduces an object to `apiVersion`, `kind` and `metadata`.
pub(super) fn only_metadata(json: &Bytes) -> Bytes {
    let Ok(mut head) = Fields::from_json(json) else {
        return json.clone();
    };
    head.0
        .retain(|name, _| ["apiVersion", "kind", "metadata"].contains(&name.as_str()));
    head.to_json().into()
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
    fn the_sequence_replaces_only_the_top_level_resource_version() {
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
