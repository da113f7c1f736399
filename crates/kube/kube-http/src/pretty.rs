//! Indents JSON responses for humans, as fast as the client reads them.

use std::task::{Poll, ready};

use bytes::{Buf as _, Bytes};
use futures::StreamExt as _;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, USER_AGENT};
use http::{Request, Response};
use http_body_util::BodyExt as _;

use crate::body::Body;
use crate::query::Query;
use crate::request_info::RequestInfo;

/// The approximate size of an output chunk, however deep the nesting.
const CHUNK_BYTES: usize = 32 * 1_024;

/// Returns whether to indent the response. Long-running and proxied responses are never indented. If the query sets
/// `pretty=true`, this also removes `Accept-Encoding` from the request, because a compressed response cannot be
/// indented.
pub fn should_indent(request: &mut Request<Body>, is_proxied: impl FnOnce(&RequestInfo) -> bool) -> bool {
    let is_interactive = request.headers().get(USER_AGENT).is_some_and(|agent| {
        ["curl", "Wget", "Mozilla/5.0"]
            .iter()
            .any(|name| agent.as_bytes().starts_with(name.as_bytes()))
    });
    let query = request.uri().query().unwrap_or_default();
    if !is_interactive && !query.contains("pretty") {
        return false;
    }
    let query = Query::parse(query);
    let info = RequestInfo::parse(request.method(), request.uri().path(), &query);
    if info.is_long_running() || info.path.starts_with("/openapi") || is_proxied(&info) {
        return false;
    }
    match query.get("pretty").unwrap_or_default() {
        "" => is_interactive,
        "1" | "t" | "T" | "true" | "True" | "TRUE" => {
            request.headers_mut().remove(ACCEPT_ENCODING);
            true
        }
        _ => false,
    }
}

/// Indents a response if it is uncompressed JSON.
pub fn indent(mut response: Response<Body>) -> Response<Body> {
    let headers = response.headers_mut();
    let is_json = headers
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind == "application/json");
    if !is_json || headers.contains_key(CONTENT_ENCODING) {
        return response;
    }
    headers.remove(CONTENT_LENGTH);
    response.map(|body| {
        let (mut chunks, mut chunk) = (body.into_data_stream(), Bytes::new());
        let mut indenter = Indenter::default();
        Body::from_stream(futures::stream::poll_fn(move |context| {
            if chunk.is_empty() {
                match ready!(chunks.poll_next_unpin(context)) {
                    Some(Ok(next)) => chunk = next,
                    other => return Poll::Ready(other),
                }
            }
            let mut piece = Vec::new();
            while piece.len() < CHUNK_BYTES && !chunk.is_empty() {
                indenter.push_byte(chunk.get_u8(), &mut piece);
            }
            Poll::Ready(Some(Ok(Bytes::from(piece))))
        }))
    })
}

/// The class of the previous byte.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum PreviousByte {
    #[default]
    Other,
    Opening,
    InString,
    Backslash,
}

#[derive(Default)]
struct Indenter {
    depth: usize,
    previous: PreviousByte,
}

impl Indenter {
    fn push_byte(&mut self, byte: u8, out: &mut Vec<u8>) {
        if matches!(self.previous, PreviousByte::InString | PreviousByte::Backslash) {
            self.previous = match byte {
                b'\\' if self.previous == PreviousByte::InString => PreviousByte::Backslash,
                b'"' if self.previous == PreviousByte::InString => PreviousByte::Other,
                _ => PreviousByte::InString,
            };
            return out.push(byte);
        }
        if byte.is_ascii_whitespace() {
            return;
        }
        let is_first = std::mem::take(&mut self.previous) == PreviousByte::Opening;
        let closes = matches!(byte, b'}' | b']');
        self.depth = self.depth.saturating_sub(usize::from(closes));
        // Empty brackets stay on their line.
        if is_first != closes {
            self.new_line(out);
        }
        out.push(byte);
        match byte {
            b'{' | b'[' => {
                self.depth += 1;
                self.previous = PreviousByte::Opening;
            }
            b'"' => self.previous = PreviousByte::InString,
            b',' => self.new_line(out),
            b':' => out.push(b' '),
            _ => {}
        }
    }

    fn new_line(&self, out: &mut Vec<u8>) {
        out.push(b'\n');
        out.resize(out.len() + 2 * self.depth, b' ');
    }
}

#[cfg(test)]
mod tests {
    use http::StatusCode;
    use serde_json::json;

    use super::*;
    use crate::respond;

    #[tokio::test]
    async fn indents_as_serde_does_wherever_the_chunks_end() {
        let value = json!({"a": [[], {}, [1, null], {"b\\": "\"{[, é:\\"}], "": -1.5});
        for text in [format!("{value}\n"), format!("{value:#}")] {
            let bytes = text
                .into_bytes()
                .into_iter()
                .map(|byte| Ok(Bytes::from(vec![byte])));
            let mut response = respond::json(StatusCode::OK, &value);
            *response.body_mut() = Body::from_stream(futures::stream::iter(bytes));
            let actual = indent(response).into_body().read(CHUNK_BYTES).await.unwrap();
            assert_eq!(actual, format!("{value:#}"));
        }
    }

    #[tokio::test]
    async fn deep_nesting_yields_bounded_chunks() {
        let value = (0..100).fold(json!(vec![0; 5_000]), |inner, _| json!([inner]));
        let mut body = indent(respond::json(StatusCode::OK, &value)).into_body();
        while let Some(frame) = body.frame().await {
            assert!(frame.unwrap().into_data().unwrap().len() < 2 * CHUNK_BYTES);
        }
    }
}
