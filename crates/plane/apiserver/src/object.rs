//! Converts objects between JSON trees and stored bytes.

use std::borrow::Cow;

use bytes::Bytes;
use machinery::ApiError;
use machinery::json::{entries, items};
use serde_json::{Map, Value};
use smol_str::SmolStr;
use storage_api::{Draft, IndexedMetadata, Object};

use crate::registry::ServedResource;

/// Serializes an object for storage. `apiVersion` and `kind` come first, so that `apiVersion` can be replaced without
/// parsing. `metadata.resourceVersion` is written empty at a known offset, whatever value the object has.
pub(crate) fn draft(served: &ServedResource, object: &Value) -> Draft {
    // A custom resource's view converts it to the storage version later.
    let version = if served.custom.is_some() {
        &served.api_version
    } else {
        &served.storage_version
    };
    draft_as(version, &served.kind, object, indexed_metadata(served, object))
}

/// Like [`draft`], for callers without a [`ServedResource`].
pub(crate) fn draft_as(
    api_version: &str,
    kind: &str,
    object: &Value,
    indexed_metadata: IndexedMetadata,
) -> Draft {
    let mut json = Vec::with_capacity(2_048);
    json.extend_from_slice(b"{\"apiVersion\":\"");
    json.extend_from_slice(api_version.as_bytes());
    json.extend_from_slice(b"\",\"kind\":\"");
    json.extend_from_slice(kind.as_bytes());
    json.extend_from_slice(b"\",\"metadata\":{\"resourceVersion\":\"");
    let revision_offset = json.len();
    json.push(b'"');
    let empty = Map::new();
    let object = object.as_object().unwrap_or(&empty);
    let metadata = object
        .get("metadata")
        .and_then(Value::as_object)
        .unwrap_or(&empty);
    for (key, value) in metadata {
        if key != "resourceVersion" {
            write_field(&mut json, key, value);
        }
    }
    json.push(b'}');
    for (key, value) in object {
        match key.as_str() {
            "apiVersion" | "kind" | "metadata" => {}
            "data" if kind == "ControllerRevision" => {
                json.extend_from_slice(b",\"data\":");
                json.extend_from_slice(codec::json::to_go_json(value).as_bytes());
            }
            _ => write_field(&mut json, key, value),
        }
    }
    json.push(b'}');
    Draft {
        json: Bytes::from(json),
        revision_offset,
        metadata: indexed_metadata,
    }
}

/// The offset after `apiVersion` and `kind`, in JSON that [`draft`] wrote.
pub(crate) fn metadata_offset(served: &ServedResource, json: &[u8]) -> Option<usize> {
    let offset = r#"{"apiVersion":"","kind":"","#.len() + served.api_version.len() + served.kind.len();
    json.get(offset..)?
        .starts_with(b"\"metadata\":")
        .then_some(offset)
}

pub(crate) fn write_field(json: &mut Vec<u8>, key: &str, value: &Value) {
    json.push(b',');
    serde_json::to_writer(&mut *json, key).expect("a string can be written to memory");
    json.push(b':');
    serde_json::to_writer(&mut *json, value).expect("a JSON value can be written to memory");
}

/// Extracts the indexed metadata that selectors and the garbage collector need.
pub(crate) fn indexed_metadata(served: &ServedResource, object: &Value) -> IndexedMetadata {
    let metadata = &object["metadata"];
    let mut labels: Vec<(SmolStr, SmolStr)> = entries(&metadata["labels"])
        .map(|(key, value)| {
            (
                SmolStr::new(key),
                SmolStr::new(value.as_str().unwrap_or_default()),
            )
        })
        .collect();
    labels.sort();
    let owners = items(&metadata["ownerReferences"])
        .filter_map(|owner| owner["uid"].as_str())
        .map(SmolStr::new)
        .collect();
    IndexedMetadata {
        uid: SmolStr::new(metadata["uid"].as_str().unwrap_or_default()),
        labels: labels.into_boxed_slice(),
        fields: crate::crds::generation_field(served)
            .into_iter()
            .chain(
                served
                    .selectable
                    .iter()
                    .map(|path| (path.clone(), field_text(served, object, path))),
            )
            .collect(),
        owners,
        deleting: !metadata["deletionTimestamp"].is_null(),
    }
}

/// A selectable field's value as text; absent ones read as Kubernetes' zero values.
fn field_text(served: &ServedResource, object: &Value, path: &str) -> SmolStr {
    let path = match path {
        _ if served.custom.is_some() => path,
        "source" if object["source"]["component"].is_null() => "reportingComponent",
        "source" => "source.component",
        "status.successful" => "status.succeeded",
        other => other,
    };
    let mut value = object;
    for name in path.split('.') {
        value = &value[name];
    }
    match value.as_str() {
        Some(text) => SmolStr::new(text),
        None if value.is_null() => match path {
            _ if served.custom.is_some() => SmolStr::default(),
            "spec.hostNetwork" | "spec.unschedulable" => SmolStr::new_static("false"),
            "status.replicas" | "status.succeeded" => SmolStr::new_static("0"),
            _ => SmolStr::default(),
        },
        None => SmolStr::new(value.to_string()),
    }
}

/// Parses stored bytes into the requested version.
pub(crate) fn parse(served: &ServedResource, json: &[u8]) -> Result<Value, ApiError> {
    let mut value: Value = serde_json::from_slice(json)
        .map_err(|error| ApiError::internal(format!("a stored object cannot be read: {error}")))?;
    if served.api_version != served.storage_version || value["apiVersion"] != served.api_version.as_str() {
        if let Some(convert) = served.strategy.convert {
            convert(&mut value, &served.api_version);
        }
        value["apiVersion"] = Value::from(served.api_version.as_str());
    }
    Ok(value)
}

/// Like [`parse`], without the kind's hidden fields.
pub(crate) fn parse_visible(served: &ServedResource, json: &[u8]) -> Result<Value, ApiError> {
    let mut value = parse(served, json)?;
    if let Some(hidden) = served.strategy.hidden {
        (hidden.hide)(&mut value);
    }
    Ok(value)
}

/// Whether an object may have fields that its kind hides.
pub(crate) fn may_have_hidden_fields(served: &ServedResource, json: &[u8]) -> bool {
    let hidden = served.strategy.hidden;
    hidden.is_some_and(|hidden| memchr::memmem::find(json, hidden.marker.as_bytes()).is_some())
}

/// Returns an object's JSON in the requested version, usually the stored bytes unchanged.
pub(crate) fn in_version<'a>(served: &ServedResource, object: &'a Object) -> Cow<'a, [u8]> {
    const START: &[u8] = b"{\"apiVersion\":\"";
    let json = &object.json;
    if let Some(rest) = json
        .strip_prefix(START)
        .filter(|_| !may_have_hidden_fields(served, json))
    {
        let requested = served.api_version.as_bytes();
        if rest.starts_with(requested) && rest.get(requested.len()) == Some(&b'"') {
            return Cow::Borrowed(json);
        }
        if served.strategy.convert.is_none()
            && let Some(end) = rest.iter().position(|byte| *byte == b'"')
        {
            let mut bytes = Vec::with_capacity(json.len() + requested.len());
            bytes.extend_from_slice(START);
            bytes.extend_from_slice(requested);
            bytes.extend_from_slice(&rest[end..]);
            return Cow::Owned(bytes);
        }
    }
    match parse_visible(served, json) {
        Ok(value) => {
            let Draft {
                json,
                revision_offset,
                ..
            } = draft_as(
                &served.api_version,
                &served.kind,
                &value,
                IndexedMetadata::default(),
            );
            let revision = value["metadata"]["resourceVersion"].as_str().unwrap_or_default();
            Cow::Owned(
                [
                    &json[..revision_offset],
                    revision.as_bytes(),
                    &json[revision_offset..],
                ]
                .concat(),
            )
        }
        Err(_) => Cow::Borrowed(json),
    }
}

/// Whether the stored bytes are in the requested version.
pub(crate) fn is_stored_in_version(served: &ServedResource, object: &Object) -> bool {
    matches!(in_version(served, object), Cow::Borrowed(_))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::Registry;
    use serde_json::json;

    #[test]
    fn drafts_record_the_resource_version_offset_and_indexed_fields() {
        let snapshot = Registry::new().snapshot();
        let pods = snapshot.find("", "v1", "pods").unwrap();
        let draft = draft(
            pods,
            &json!({
                "kind": "Pod", "apiVersion": "v1", "spec": {"nodeName": "n1"},
                "metadata": {"name": "a", "uid": "u", "resourceVersion": "7", "labels": {"b": "2", "a": "1"},
                    "ownerReferences": [{"uid": "o"}]},
            }),
        );
        let text = std::str::from_utf8(&draft.json).unwrap();
        assert!(
            text.starts_with(r#"{"apiVersion":"v1","kind":"Pod","metadata":{"resourceVersion":"","#),
            "{text}"
        );
        assert!(text[..draft.revision_offset].ends_with(r#""resourceVersion":""#));
        assert!(text[draft.revision_offset..].starts_with('"'));
        let metadata = storage_api::PackedMetadata::from(&draft.metadata);
        assert_eq!(metadata.label("b"), Some("2"));
        assert_eq!(metadata.field("spec.nodeName"), Some("n1"));
        assert_eq!(metadata.field("spec.hostNetwork"), Some("false"));
        assert_eq!(metadata.owners().count(), 1);
        let _: Value = serde_json::from_slice(&draft.json).unwrap();
    }
}
