//! Encodes objects and lists in the format that the client accepts.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use http::{Response, StatusCode};
use kube_http::body::Body;
use kube_http::negotiate::{Encoding, Form};
use kube_http::present::Presenter;
use kube_http::respond;
use kube_http::table::RowKind;
use machinery::ApiError;
use machinery::raw::Fields;
use serde_json::{Value, json};
use storage_api::Object;

use super::ApiCall;
use crate::object;
use crate::registry::ServedResource;

/// The cache slot of an object's protobuf form.
const PROTOBUF_SLOT: usize = 0;
/// The cache slot of an object's metadata as JSON.
const METADATA_SLOT: usize = 1;

pub(super) fn stored_response(
    call: &ApiCall<'_>,
    status: StatusCode,
    object: &Object,
) -> Result<Response<Body>, ApiError> {
    let served = &call.served;
    let body = match (call.accepted.form, call.accepted.encoding) {
        // `beta` means that the client accepts `meta.k8s.io/v1beta1`, which has no cached encoding.
        _ if call.accepted.beta || object::may_have_hidden_fields(served, &object.json) => {
            return unstored_response(call, status, object::parse(served, &object.json)?);
        }
        (Form::Object, Encoding::Json) => json_of(served, object),
        (Form::Object, Encoding::Protobuf) => cached_protobuf(served, object)?,
        (Form::Metadata, Encoding::Json) => cached_metadata(object),
        _ => return unstored_response(call, status, object::parse(served, &object.json)?),
    };
    Ok(respond::bytes(
        status,
        call.accepted.encoding.content_type(),
        body,
    ))
}

/// Responds with an object that has no stored bytes.
pub(super) fn unstored_response(
    call: &ApiCall<'_>,
    status: StatusCode,
    mut value: Value,
) -> Result<Response<Body>, ApiError> {
    // Remove the hidden fields, except in responses from a subresource, and in the response to a delete that leaves
    // the object terminating.
    if let Some(hidden) = call.served.strategy.hidden
        && call.info.subresource.is_empty()
        && !(call.info.verb == "delete" && machinery::meta::is_deleting(&value))
    {
        (hidden.hide)(&mut value);
    }
    let value = if call.info.subresource == "scale" {
        presenter(call)?.scale(value)
    } else {
        presenter(call)?.object(value)
    };
    let body = respond::encode(call.accepted.encoding, &call.accepted.in_version(&value))?;
    Ok(respond::bytes(
        status,
        call.accepted.encoding.content_type(),
        body,
    ))
}

pub(super) fn presenter(call: &ApiCall<'_>) -> Result<Presenter, ApiError> {
    let (resource, env) = (call.served.descriptor.clone(), call.server.env().clone());
    Presenter::new(resource, RowKind::Objects, call.accepted, call.query, env)
}

/// A list's pagination metadata.
pub(super) struct ListMeta {
    /// Empty for resources that are not stored.
    pub(super) revision: String,
    pub(super) token: Option<String>,
    pub(super) remaining: Option<usize>,
}

impl ListMeta {
    fn to_value(&self) -> Value {
        let mut meta = json!({});
        if !self.revision.is_empty() {
            meta["resourceVersion"] = json!(self.revision);
        }
        if let Some(token) = &self.token {
            meta["continue"] = json!(token);
        }
        if let Some(remaining) = self.remaining {
            meta["remainingItemCount"] = json!(remaining);
        }
        meta
    }
}

/// Responds with a list of stored objects.
pub(super) async fn list(
    call: &ApiCall<'_>,
    objects: Vec<Arc<Object>>,
    meta: &ListMeta,
) -> Result<Response<Body>, ApiError> {
    let served = call.served.clone();
    match (call.accepted.form, call.accepted.encoding) {
        (Form::Object, Encoding::Json) => {
            let items = objects
                .into_iter()
                .map(move |object| item_fields(&served, &object));
            Ok(join_items(
                call,
                &call.served.api_version,
                &call.served.list_kind,
                meta,
                items,
            ))
        }
        (Form::Metadata, Encoding::Json) if !call.accepted.beta => {
            let items = objects
                .into_iter()
                .map(|object| cached_metadata(&object).slice(1..));
            Ok(join_items(
                call,
                "meta.k8s.io/v1",
                "PartialObjectMetadataList",
                meta,
                items,
            ))
        }
        (_, encoding) => {
            let size = objects.iter().map(|object| object.json.len()).sum();
            let encoded = async { encode_list(call, &objects, meta) };
            let body = call
                .server
                .bulk_limiter
                .run(&call.user.name, size, encoded)
                .await?;
            Ok(respond::large_bytes(encoding.content_type(), body, call.headers))
        }
    }
}

fn encode_list(call: &ApiCall<'_>, objects: &[Arc<Object>], meta: &ListMeta) -> Result<Bytes, ApiError> {
    let (encoding, presenter) = (call.accepted.encoding, presenter(call)?);
    let items = objects
        .iter()
        .map(|object| object::parse_visible(&call.served, &object.json));
    if encoding != Encoding::Protobuf {
        let list = presenter.list(items.collect::<Result<_, _>>()?, meta.to_value());
        return respond::encode(encoding, &call.accepted.in_version(&list));
    }
    // The fast path for informers, which list all objects at once.
    let mut failure = None;
    let items = items.map_while(|item| item.map_err(|error| failure = Some(error)).ok());
    let empty = presenter.list(Vec::new(), meta.to_value());
    let encoded = codec::protobuf::encode_list(&empty, items.map(|item| presenter.object(item)));
    failure.map_or_else(|| encoded.map_err(respond::unencodable), Err)
}

/// Writes a list around items that are JSON already, each without its opening brace.
fn join_items(
    call: &ApiCall<'_>,
    api_version: &str,
    kind: &str,
    meta: &ListMeta,
    items: impl Iterator<Item = Bytes> + Send + 'static,
) -> Response<Body> {
    let mut meta = meta.to_value();
    if call.served.custom.is_some() && call.accepted.form == Form::Object {
        builtin_kinds::default_field(&mut meta, "continue", "");
    }
    let head = format!(r#"{{"kind":"{kind}","apiVersion":"{api_version}","metadata":{meta},"items":["#);
    let items = items
        .enumerate()
        .flat_map(|(index, item)| [Bytes::from(if index == 0 { "{" } else { ",{" }), item]);
    let parts = std::iter::once(Bytes::from(head))
        .chain(items)
        .chain([Bytes::from_static(b"]}\n")]);
    respond::parts(Encoding::Json.content_type(), parts, call.headers)
}

/// Returns a stored object's JSON for use as a list item, without the opening brace. For built-in kinds, `apiVersion`
/// and `kind` are omitted too.
fn item_fields(served: &ServedResource, object: &Object) -> Bytes {
    let json = json_of(served, object);
    let start = served
        .custom
        .is_none()
        .then(|| object::metadata_offset(served, &json));
    json.slice(start.flatten().unwrap_or(1)..)
}

fn json_of(served: &ServedResource, object: &Object) -> Bytes {
    match object::in_version(served, object) {
        Cow::Borrowed(_) => object.json.clone(),
        Cow::Owned(bytes) => Bytes::from(bytes),
    }
}

/// A stored object in protobuf, cached for its stored version.
pub(super) fn cached_protobuf(served: &ServedResource, object: &Object) -> Result<Bytes, ApiError> {
    let encode = || respond::encode(Encoding::Protobuf, &object::parse_visible(served, &object.json)?);
    if !object::is_stored_in_version(served, object) {
        return encode();
    }
    let mut failure = None;
    let bytes = object.encodings.get_or_encode(PROTOBUF_SLOT, || match encode() {
        Ok(bytes) => bytes,
        Err(error) => {
            failure = Some(error);
            Bytes::new()
        }
    });
    match failure {
        Some(error) => Err(error),
        None if bytes.is_empty() => encode(),
        None => Ok(bytes),
    }
}

/// A stored object's metadata, cached.
pub(super) fn cached_metadata(object: &Object) -> Bytes {
    object
        .encodings
        .get_or_encode(METADATA_SLOT, || metadata_of(&object.json))
}

/// The metadata of an object's JSON as `PartialObjectMetadata`.
pub(super) fn metadata_of(json: &[u8]) -> Bytes {
    let metadata = match Fields::from_json(json).unwrap_or_default().text("metadata") {
        "null" => "{}",
        metadata => metadata,
    };
    Bytes::from(format!(
        "{{\"kind\":\"PartialObjectMetadata\",\"apiVersion\":\"meta.k8s.io/v1\",\"metadata\":{metadata}}}"
    ))
}

/// The response to a delete that removed the object at once.
pub(super) fn deleted_response(
    call: &ApiCall<'_>,
    name: &str,
    uid: &str,
) -> Result<Response<Body>, ApiError> {
    let mut details: BTreeMap<&str, &str> = BTreeMap::from([("name", name), ("uid", uid)]);
    details.insert("kind", &call.served.plural);
    if !call.served.group.is_empty() {
        details.insert("group", &call.served.group);
    }
    let status = json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details,
    });
    let body = respond::encode(call.accepted.encoding, &status)?;
    Ok(respond::bytes(
        StatusCode::OK,
        call.accepted.encoding.content_type(),
        body,
    ))
}
