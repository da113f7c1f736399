//! Handles objects that nest deeper than the parser's limit of 128 levels. Kubernetes stores up to 10,000, which
//! recursive code cannot handle. Such an object is omitted from lists and watches with a warning, as if no selector
//! matched it, and other objects are unaffected.

use machinery::meta;
use machinery::raw::{self, Fields};
use serde_json::{Value, json};

use crate::ObjectKey;
use crate::watch::{DecodedEvent, WatchEvent};

/// Parses a response, omitting list items that are too deep.
pub fn parse_response(bytes: &[u8]) -> serde_json::Result<Value> {
    serde_json::from_slice(bytes).or_else(|error| parse_list(bytes).ok_or(error))
}

/// Returns a list's metadata and an iterator that lazily parses its items after the first `skip`.
pub(crate) fn parse_page(
    bytes: &[u8],
    skip: usize,
) -> serde_json::Result<(Value, impl Iterator<Item = Value>)> {
    let fields = Fields::from_json(bytes)?;
    let metadata = fields.parse("metadata")?;
    let items = raw::items(fields.text("items"))?.into_iter().skip(skip);
    Ok((metadata, items.filter_map(|item| parse_object(item).ok())))
}

fn parse_list(bytes: &[u8]) -> Option<Value> {
    let mut fields = Fields::from_json(bytes).ok()?;
    let items = raw::items(fields.0.remove("items")?).ok()?;
    let mut list = parsable_fields(fields);
    // Search returns a list whose kind is `CollectionResource`.
    if !meta::kind(&list).ends_with("List") && meta::kind(&list) != "CollectionResource" {
        return None;
    }
    let items = items.into_iter().filter_map(|item| parse_object(item).ok());
    list["items"] = items.collect();
    Some(list)
}

/// Decodes a watch line that could not be parsed completely.
pub(crate) fn parse_event(line: &[u8]) -> Option<DecodedEvent> {
    let fields = Fields::from_json(line).ok()?;
    let kind: String = fields.parse("type").ok()?;
    let object = parse_object(fields.0.get("object")?);
    let skipped = object
        .as_ref()
        .err()
        .filter(|_| kind != "DELETED")
        .map(ObjectKey::from_object);
    let event = match (kind.as_str(), object) {
        ("ADDED", Ok(object)) => WatchEvent::Added(object),
        ("MODIFIED", Ok(object)) => WatchEvent::Modified(object),
        ("ADDED", Err(stub)) => WatchEvent::Bookmark(meta::resource_version(&stub).to_owned()),
        ("MODIFIED", Err(object)) | ("DELETED", Ok(object) | Err(object)) => WatchEvent::Deleted(object),
        _ => return None,
    };
    Some((event, skipped))
}

/// Parses an object.
///
/// # Errors
/// If the object nests too deep, the error is a stub with only its `apiVersion`, `kind` and `metadata`.
pub fn parse_object(text: &str) -> Result<Value, Value> {
    serde_json::from_str(text).map_err(|error| {
        let fields = |text| Fields::from_json(text).unwrap_or_default();
        let mut outer = fields(text);
        // `managedFields` nests as deep as the fields it describes, so it may not parse either.
        let metadata = parsable_fields(outer.0.remove("metadata").map(fields).unwrap_or_default());
        let outer = parsable_fields(outer);
        let stub = json!({"apiVersion": outer["apiVersion"], "kind": outer["kind"], "metadata": metadata});
        tracing::warn!(
            kind = meta::kind(&stub), object = %ObjectKey::from_object(&stub), %error,
            "ignoring an object that cannot be parsed (the limit is 128 levels of nesting)"
        );
        stub
    })
}

fn parsable_fields(fields: Fields<'_>) -> Value {
    let parse = |(name, text): (String, &str)| Some((name, serde_json::from_str(text).ok()?));
    Value::Object(fields.0.into_iter().filter_map(parse).collect())
}
