//! Compressed responses. kube-apiserver compresses those above 128 KiB if the client accepts gzip. Since 1.37, it ends
//! a gzip member at each flush of a streaming list.

use std::io::Write as _;

use bytes::{Buf as _, Bytes};
use flate2::write::MultiGzDecoder;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, Entry};
use http::{HeaderMap, HeaderValue, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};

use crate::error::BoxError;
use crate::transport::Body;

/// Sets `Accept-Encoding: gzip`, unless the caller set that header and will decode the body itself. Returns whether the
/// header was added.
pub(super) fn accept_gzip(headers: &mut HeaderMap) -> bool {
    let Entry::Vacant(entry) = headers.entry(ACCEPT_ENCODING) else {
        return false;
    };
    entry.insert(HeaderValue::from_static("gzip"));
    true
}

/// Decompresses a response as it arrives, if it is compressed.
pub(super) fn decode(mut response: Response<Body>) -> Response<Body> {
    let encoding = response.headers().get(CONTENT_ENCODING);
    if !encoding.is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(b"gzip")) {
        return response;
    }
    response.headers_mut().remove(CONTENT_ENCODING);
    response.headers_mut().remove(CONTENT_LENGTH);
    response.map(|body| {
        let decoding = Decoding {
            body,
            input: Bytes::new(),
            decoder: MultiGzDecoder::new(Vec::new()),
        };
        let frames = futures::stream::try_unfold(decoding, Decoding::next);
        Body::new(StreamBody::new(frames))
    })
}

struct Decoding {
    body: Body,
    input: Bytes,
    decoder: MultiGzDecoder<Vec<u8>>,
}

impl Decoding {
    /// Decompresses the next chunk. Each call produces at most one decoder buffer of output, so the reader can enforce
    /// its size limit before much memory is allocated.
    async fn next(mut self) -> Result<Option<(Frame<Bytes>, Self)>, BoxError> {
        while self.input.is_empty() {
            let Some(frame) = self.body.frame().await else {
                // Verifies the checksum, which detects truncation.
                self.decoder.try_finish()?;
                return Ok(None);
            };
            self.input = frame?.into_data().unwrap_or_default();
        }
        match self.decoder.write(&self.input)? {
            0 => return Err("data follows the end of the gzip stream".into()),
            consumed => self.input.advance(consumed),
        }
        self.decoder.flush()?;
        let output = std::mem::take(self.decoder.get_mut());
        Ok(Some((Frame::data(output.into()), self)))
    }
}
