//! Decodes API server responses: bounded bodies, JSON lists and watch events. Objects stay bytes.

use std::io::Read as _;
use std::sync::Arc;

use bytes::{Buf as _, Bytes, BytesMut};
use http::Response;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH};
use http_body_util::BodyExt as _;
use kube_http::Body;
use machinery::raw::{self, Fields};
use machinery::{ApiError, Reason};
use mirror::Object;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

/// The largest watch event, in bytes. etcd stores objects of up to 1.5 MiB.
const EVENT_LIMIT: usize = 16 << 20;

/// Why an exchange with the cloud or a leader gave no usable response.
#[derive(Debug, thiserror::Error)]
pub(super) enum UpstreamError {
    /// The response did not arrive, or was truncated.
    #[error("{0}")]
    Unreachable(String),
    /// The response exceeds the buffer limit.
    #[error("the response is larger than {0} bytes")]
    TooLarge(usize),
    #[error("{0}")]
    Status(ApiError),
}

impl UpstreamError {
    pub(super) fn unreachable(error: impl std::fmt::Display) -> Self {
        Self::Unreachable(error.to_string())
    }
}

impl From<UpstreamError> for ApiError {
    fn from(failure: UpstreamError) -> Self {
        match failure {
            UpstreamError::Unreachable(why) => unavailable(&format!("the API server is unreachable: {why}")),
            UpstreamError::TooLarge(_) => Self::new(Reason::RequestEntityTooLarge, failure.to_string()),
            UpstreamError::Status(error) => error,
        }
    }
}

/// Builds a 503 error. It has no `Retry-After` header, because that header would make client-go retry ten times and
/// block its caller meanwhile.
pub(super) fn unavailable(message: &str) -> ApiError {
    ApiError::new(Reason::ServiceUnavailable, format!("edge proxy: {message}"))
}

/// A resourceVersion as a number; 0 if it is empty or opaque.
pub(super) fn parse_version(text: &str) -> u64 {
    text.parse().unwrap_or(0)
}

/// Reads a whole response of at most `limit` bytes and decompresses it.
pub(super) async fn buffer(response: Response<Body>, limit: usize) -> Result<Response<Bytes>, UpstreamError> {
    read_within_budget(response, limit, None).await
}

/// Like [`buffer`], but the bytes count against a budget until they are dropped. Fails as too large if the budget runs
/// out.
pub(super) async fn read_within_budget(
    response: Response<Body>,
    limit: usize,
    budget: Option<&Arc<Semaphore>>,
) -> Result<Response<Bytes>, UpstreamError> {
    let (mut parts, mut body) = response.into_parts();
    let mut permits = Vec::new();
    let mut charge_budget = |bytes: usize| {
        let take =
            |budget: &Arc<Semaphore>| budget.clone().try_acquire_many_owned(bytes.try_into().ok()?).ok();
        permits.extend(
            budget
                .map(|budget| take(budget).ok_or(UpstreamError::TooLarge(limit)))
                .transpose()?,
        );
        Ok(())
    };
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        if let Some(data) = frame.map_err(UpstreamError::unreachable)?.data_ref() {
            if bytes.len() + data.len() > limit {
                return Err(UpstreamError::TooLarge(limit));
            }
            charge_budget(data.len())?;
            bytes.extend_from_slice(data);
        }
    }
    parts.headers.remove(CONTENT_LENGTH);
    if parts
        .headers
        .remove(CONTENT_ENCODING)
        .is_some_and(|encoding| encoding == "gzip")
    {
        let mut decompressed = Vec::new();
        let mut decoder = flate2::read::MultiGzDecoder::new(&bytes[..]).take(limit as u64 + 1);
        if decoder
            .read_to_end(&mut decompressed)
            .map_err(UpstreamError::unreachable)?
            > limit
        {
            return Err(UpstreamError::TooLarge(limit));
        }
        charge_budget(decompressed.len().saturating_sub(bytes.len()))?;
        bytes = decompressed;
    }
    Ok(Response::from_parts(
        parts,
        kube_http::bulk::with_guard(bytes.into(), permits),
    ))
}

/// The response if it is a success, else its `Status`.
pub(super) async fn error_for_status(response: Response<Body>) -> Result<Response<Body>, UpstreamError> {
    if response.status().is_success() {
        return Ok(response);
    }
    let response = buffer(response, 1 << 20).await?;
    Err(UpstreamError::Status(ApiError::from_body(
        response.status().as_u16(),
        response.body(),
    )))
}

#[derive(Debug)]
pub(super) struct ListPage {
    pub kind: String,
    /// The `ListMeta`.
    pub metadata: Value,
    pub items: Vec<Object>,
}

impl ListPage {
    /// Reads a list, or a Table whose rows hold whole objects. Every item gets its `kind` and `apiVersion`, which
    /// kube-apiserver leaves out in lists but not in watch events.
    pub(super) fn parse(body: &[u8]) -> Result<Self, serde_json::Error> {
        let list = Fields::from_json(body)?;
        let (list_kind, api_version): (String, String) = (list.parse("kind")?, list.parse("apiVersion")?);
        let mut items = raw::items(list.text("items"))?;
        for row in raw::items(list.text("rows"))? {
            items.push(Fields::from_json(row)?.text("object"));
        }
        let item_kind = items.first().and_then(|item| kind_of(item.as_bytes()));
        let kind = match (&item_kind, list_kind.strip_suffix("List")) {
            (Some(kind), _) => kind.as_str(),
            (None, Some(kind)) => kind,
            (None, None) if list_kind == "Table" && items.is_empty() => "",
            (None, None) => return Err(serde::de::Error::custom("the response is not a list")),
        };
        let head = format!(r#"{{"kind":{},"apiVersion":{},"#, json!(kind), json!(api_version));
        let items = items.iter().map(|item| match item.as_bytes() {
            [b'{', rest @ ..] if item_kind.is_none() => Object::from_json(&[head.as_bytes(), rest].concat()),
            whole => Object::from_json(whole),
        });
        Ok(Self {
            items: items.collect::<Result<_, _>>()?,
            kind: kind.to_owned(),
            metadata: list.parse("metadata")?,
        })
    }

    pub(super) fn version(&self) -> u64 {
        parse_version(self.metadata["resourceVersion"].as_str().unwrap_or_default())
    }

    /// The token of the next page, empty on the last.
    pub(super) fn continue_token(&self) -> &str {
        self.metadata["continue"].as_str().unwrap_or_default()
    }
}

pub(super) fn kind_of(json: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct Typed {
        kind: String,
    }
    serde_json::from_slice::<Typed>(json).ok().map(|typed| typed.kind)
}

/// Returns an object's JSON with its resourceVersion replaced.
pub(super) fn with_version(json: &[u8], version: u64) -> Bytes {
    let mut object: Value = serde_json::from_slice(json).unwrap_or_default();
    if let Some(field) = object.pointer_mut("/metadata/resourceVersion") {
        *field = version.to_string().into();
    }
    object.to_string().into()
}

#[derive(Debug)]
pub(super) enum WatchEvent {
    Put(Object),
    Delete(Object),
    Bookmark(u64),
}

/// Splits the chunks of a JSON watch into events. An event that is cut off is never returned.
#[derive(Debug, Default)]
pub(super) struct EventDecoder {
    buffer: BytesMut,
    /// The number of bytes already searched for a newline.
    scanned: usize,
}

impl EventDecoder {
    pub(super) fn push(&mut self, chunk: &[u8]) {
        self.buffer.extend_from_slice(chunk);
    }

    /// The next whole event. An `ERROR` event is a [`UpstreamError::Status`].
    pub(super) fn next(&mut self) -> Result<Option<WatchEvent>, UpstreamError> {
        let Some(offset) = memchr::memchr(b'\n', &self.buffer[self.scanned..]) else {
            self.scanned = self.buffer.len();
            if self.buffer.is_empty() {
                // Hundreds of idle streams must not each keep their largest event's memory.
                self.buffer = BytesMut::new();
            }
            return if self.scanned > EVENT_LIMIT {
                Err(UpstreamError::TooLarge(EVENT_LIMIT))
            } else {
                Ok(None)
            };
        };
        let end = std::mem::take(&mut self.scanned) + offset;
        let event = parse_event(&self.buffer[..end]);
        self.buffer.advance(end + 1);
        event.map(Some)
    }
}

fn parse_event(line: &[u8]) -> Result<WatchEvent, UpstreamError> {
    let malformed =
        |error: serde_json::Error| UpstreamError::Unreachable(format!("malformed watch event: {error}"));
    let event = Fields::from_json(line).map_err(malformed)?;
    let json = event.text("object").as_bytes();
    let value = || serde_json::from_slice::<Value>(json).map_err(malformed);
    match event.parse("type").map_err(malformed)? {
        "ADDED" | "MODIFIED" => Object::from_json(json).map(WatchEvent::Put).map_err(malformed),
        "DELETED" => Object::from_json(json).map(WatchEvent::Delete).map_err(malformed),
        "BOOKMARK" => {
            let text = value()?["metadata"]["resourceVersion"].take();
            Ok(WatchEvent::Bookmark(parse_version(
                text.as_str().unwrap_or_default(),
            )))
        }
        _ => {
            let code = value()?["code"]
                .as_u64()
                .and_then(|code| u16::try_from(code).ok());
            Err(UpstreamError::Status(ApiError::from_body(
                code.unwrap_or(500),
                json,
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_items_get_their_kind_and_keep_unknown_fields() {
        let body = br#"{"kind":"PodList","apiVersion":"v1","metadata":{"resourceVersion":"7","continue":"c"},
            "items":[{"metadata":{"name":"a","resourceVersion":"5"},"future":1.50}]}"#;
        let page = ListPage::parse(body).unwrap();
        assert_eq!(
            (page.version(), page.continue_token(), page.kind.as_str()),
            (7, "c", "Pod")
        );
        assert_eq!(
            page.items[0].bytes,
            r#"{"kind":"Pod","apiVersion":"v1","metadata":{"name":"a","resourceVersion":"5"},"future":1.50}"#
        );
        assert!(ListPage::parse(br#"{"kind":"Status","apiVersion":"v1","metadata":{}}"#).is_err());
    }

    #[test]
    fn event_decoding_is_independent_of_chunk_boundaries() {
        let text = concat!(
            r#"{"type":"ADDED","object":{"metadata":{"name":"a","resourceVersion":"5"}}}"#,
            "\n",
            r#"{"type":"BOOKMARK","object":{"metadata":{"resourceVersion":"9"}}}"#,
            "\n",
            r#"{"type":"DELETED","object":{"metadata":{"na"#,
        );
        for size in 1..text.len() {
            let (mut decoder, mut events) = (EventDecoder::default(), Vec::new());
            for chunk in text.as_bytes().chunks(size) {
                decoder.push(chunk);
                events.extend(std::iter::from_fn(|| decoder.next().unwrap()));
            }
            assert!(
                matches!(&events[..], [WatchEvent::Put(put), WatchEvent::Bookmark(9)] if put.name == "a")
            );
        }
    }
}
