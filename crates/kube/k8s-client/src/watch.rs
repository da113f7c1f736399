//! Watch streams: lines of JSON, decoded as they arrive.

use std::collections::VecDeque;
use std::fmt;

use bytes::{Buf, Bytes, BytesMut};
use http_body_util::BodyExt;
use machinery::ApiError;
use machinery::json::text;
use serde_json::Value;
use tokio::time::Instant;

use crate::ObjectKey;
use crate::error::Error;
use crate::transport::Body;

/// The longest accepted line, several times the size of the largest object that servers store.
pub(crate) const MAX_LINE: usize = 16 << 20;

#[derive(Debug, Clone, PartialEq)]
pub enum WatchEvent {
    /// An object was created, or existed when the watch started.
    Added(Value),
    Modified(Value),
    /// The last state of a deleted object.
    Deleted(Value),
    /// All events up to this resource version have been sent.
    Bookmark(String),
}

impl WatchEvent {
    /// Returns the resource version from which a watch can resume after this event.
    pub fn resource_version(&self) -> &str {
        match self {
            Self::Added(object) | Self::Modified(object) | Self::Deleted(object) => {
                text(&object["metadata"]["resourceVersion"])
            }
            Self::Bookmark(version) => version,
        }
    }
}

/// A decoded event. If the event's object was skipped because it nests too deep, the second field is that object's
/// key.
pub(crate) type DecodedEvent = (WatchEvent, Option<ObjectKey>);

/// Splits a byte stream into lines of bounded length.
#[derive(Debug, Default)]
pub(crate) struct LineSplitter {
    buffer: BytesMut,
    scanned_bytes: usize,
}

/// A line longer than [`MAX_LINE`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LineTooLong;

impl LineSplitter {
    pub(crate) fn push(&mut self, chunk: &[u8]) {
        self.buffer.extend_from_slice(chunk);
    }

    /// Returns the next complete, non-blank line, without its terminator.
    pub(crate) fn next_line(&mut self) -> Option<Result<Bytes, LineTooLong>> {
        loop {
            let Some(end) = memchr::memchr(b'\n', &self.buffer[self.scanned_bytes..]) else {
                self.scanned_bytes = self.buffer.len();
                return (self.buffer.len() > MAX_LINE).then_some(Err(LineTooLong));
            };
            let line = self.buffer.split_to(self.scanned_bytes + end).freeze();
            self.buffer.advance(1);
            self.scanned_bytes = 0;
            if line.len() > MAX_LINE {
                return Some(Err(LineTooLong));
            }
            if !line.trim_ascii().is_empty() {
                return Some(Ok(line));
            }
        }
    }
}

#[derive(Debug)]
pub(crate) enum LineError {
    /// The server reports a failure in the stream.
    Api(Box<ApiError>),
    Malformed(String),
}

/// Decodes one line of a watch stream.
pub(crate) fn decode(line: &[u8]) -> Result<DecodedEvent, LineError> {
    match serde_json::from_slice(line) {
        Ok(event) => Ok((parse_event(event)?, None)),
        Err(error) => {
            crate::deep_nesting::parse_event(line).ok_or_else(|| LineError::Malformed(error.to_string()))
        }
    }
}

fn parse_event(mut event: Value) -> Result<WatchEvent, LineError> {
    let object = event.get_mut("object").map(Value::take).unwrap_or_default();
    if !object.is_object() {
        return Err(LineError::Malformed("an event without an object".to_owned()));
    }
    match event["type"].as_str() {
        Some("ADDED") => Ok(WatchEvent::Added(object)),
        Some("MODIFIED") => Ok(WatchEvent::Modified(object)),
        Some("DELETED") => Ok(WatchEvent::Deleted(object)),
        Some("BOOKMARK") => Ok(WatchEvent::Bookmark(
            text(&object["metadata"]["resourceVersion"]).to_owned(),
        )),
        Some("ERROR") => {
            let code = object["code"]
                .as_u64()
                .and_then(|code| u16::try_from(code).ok())
                .unwrap_or(500);
            let body = object.to_string();
            Err(LineError::Api(Box::new(ApiError::from_body(
                code,
                body.as_bytes(),
            ))))
        }
        Some(other) => Err(LineError::Malformed(format!("an event of type {:.40?}", other))),
        None => Err(LineError::Malformed("an event without a type".to_owned())),
    }
}

pub struct WatchStream {
    request: String,
    body: Body,
    lines: LineSplitter,
    events: VecDeque<Result<DecodedEvent, Error>>,
    deadline: Option<Instant>,
    ended: bool,
}

impl fmt::Debug for WatchStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchStream")
            .field("request", &self.request)
            .finish_non_exhaustive()
    }
}

impl WatchStream {
    pub(crate) fn new(request: String, body: Body, deadline: Option<Instant>) -> Self {
        Self {
            request,
            body,
            lines: LineSplitter::default(),
            events: VecDeque::new(),
            deadline,
            ended: false,
        }
    }

    pub(crate) fn has_timed_out(&self) -> bool {
        self.deadline.is_some_and(|it| it <= Instant::now())
    }

    /// Waits for the next event, or returns `None` when the server or the deadline ends the stream cleanly. An error
    /// ends the stream. This is cancellation safe.
    pub async fn next(&mut self) -> Option<Result<WatchEvent, Error>> {
        Some(self.next_with_skipped().await?.map(|(event, _)| event))
    }

    /// Like [`WatchStream::next`], but also returns the key of an object that was skipped because it [nests too
    /// deep](crate::deep_nesting).
    pub async fn next_with_skipped(&mut self) -> Option<Result<(WatchEvent, Option<ObjectKey>), Error>> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Some(event);
            }
            if self.ended {
                return None;
            }
            let frame = match self.deadline {
                Some(deadline) => tokio::time::timeout_at(deadline, self.body.frame())
                    .await
                    .unwrap_or_default(),
                None => self.body.frame().await,
            };
            match frame {
                None => self.ended = true,
                Some(Err(source)) => {
                    self.ended = true;
                    return Some(Err(Error::Transport {
                        request: self.request.clone(),
                        source,
                    }));
                }
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        self.lines.push(&data);
                        self.drain_lines();
                    }
                }
            }
        }
    }

    fn drain_lines(&mut self) {
        while let Some(line) = self.lines.next_line() {
            let event = match line {
                Ok(line) => decode(&line).map_err(|error| match error {
                    LineError::Api(error) => Error::Api(*error),
                    LineError::Malformed(problem) => self.invalid_response(problem),
                }),
                Err(LineTooLong) => {
                    Err(self.invalid_response(format!("a line longer than {MAX_LINE} bytes")))
                }
            };
            let failed = event.is_err();
            self.events.push_back(event);
            if failed {
                self.ended = true;
                return;
            }
        }
    }

    fn invalid_response(&self, problem: String) -> Error {
        Error::InvalidResponse {
            request: self.request.clone(),
            problem,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_lines_across_chunks() {
        let text = b"{\"a\":1}\n\n{\"b\":2}\r\n{\"c\"";
        for size in 1..text.len() {
            let mut lines = LineSplitter::default();
            let mut received = Vec::new();
            for chunk in text.chunks(size) {
                lines.push(chunk);
                while let Some(line) = lines.next_line() {
                    received.push(line.unwrap().trim_ascii().to_vec());
                }
            }
            assert_eq!(
                received,
                vec![b"{\"a\":1}".to_vec(), b"{\"b\":2}".to_vec()],
                "chunks of {size}"
            );
        }
    }

    #[test]
    fn rejects_an_overlong_line() {
        let mut lines = LineSplitter::default();
        lines.push(&vec![b'x'; MAX_LINE]);
        assert_eq!(lines.next_line(), None);
        lines.push(b"x");
        assert_eq!(lines.next_line(), Some(Err(LineTooLong)));
    }

    #[test]
    fn distinguishes_events_from_errors() {
        assert!(matches!(
            decode(br#"{"type":"ADDED","object":{"kind":"Pod"}}"#),
            Ok((WatchEvent::Added(_), None))
        ));
        assert!(matches!(
            decode(br#"{"type":"BOOKMARK","object":{"metadata":{"resourceVersion":"7"}}}"#),
            Ok((WatchEvent::Bookmark(version), None)) if version == "7"
        ));
        let expired =
            br#"{"type":"ERROR","object":{"kind":"Status","code":410,"reason":"Expired","message":"old"}}"#;
        let Err(LineError::Api(error)) = decode(expired) else {
            panic!("expected an error event")
        };
        assert!(Error::Api(*error).is_expired());
        for junk in [
            "",
            "[]",
            "{}",
            r#"{"type":"ADDED"}"#,
            r#"{"type":"NEW","object":{}}"#,
            "{\"type\":",
        ] {
            assert!(
                matches!(decode(junk.as_bytes()), Err(LineError::Malformed(_))),
                "{junk}"
            );
        }
    }
}
