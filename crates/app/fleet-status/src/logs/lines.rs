//! Reads one container's log as lines of bounded length.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use http::Request;
use http_body_util::BodyExt as _;
use jiff::Timestamp;
use k8s_client::query_string;
use machinery::ApiError;
use runtime::Chain;

use super::Container;

/// A longer line is split.
const MAX_LINE_BYTES: usize = 64 << 10;
/// How long a log that is not followed may stall.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// A reader that stalls on more lines could use up the flow-control window of a shared connection.
const MAX_SHARED_LINES: usize = 1_000;

type Stream<T> = BoxStream<'static, Result<T, String>>;

/// The part of a log to read.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options {
    /// The number of last lines; `None` for all.
    pub tail: Option<usize>,
    /// Only lines after this time.
    pub after: Option<Timestamp>,
    /// Whether to read the container's previous run.
    pub previous: bool,
    /// Whether to wait for further lines.
    pub follow: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    /// When the container wrote it, by its node's clock.
    pub time: Timestamp,
    /// It may hold any control character but a newline.
    pub text: String,
}

impl Container {
    /// Returns the lines of the log. An error is the last item.
    pub fn lines(&self, options: Options) -> BoxStream<'static, Result<Line, String>> {
        let chunks = stream::once(self.clone().open(options)).try_flatten().boxed();
        split(chunks, options)
    }

    async fn open(self, options: Options) -> Result<Stream<Bytes>, String> {
        let query = query_string(&[
            ("container", &self.name),
            ("timestamps", "true"),
            ("follow", if options.follow { "true" } else { "" }),
            ("previous", if options.previous { "true" } else { "" }),
            (
                "tailLines",
                &options.tail.map(|it| it.to_string()).unwrap_or_default(),
            ),
            (
                "sinceTime",
                &options.after.map(|it| format!("{it:.0}")).unwrap_or_default(),
            ),
        ]);
        let path = format!(
            "/api/v1/namespaces/{}/pods/{}/log{query}",
            self.namespace, self.pod
        );
        let request = Request::get(path)
            .body(Bytes::new())
            .map_err(|it| it.to_string())?;
        let response = if options.follow || options.tail.is_none_or(|it| it > MAX_SHARED_LINES) {
            self.member.forward(request)
        } else {
            self.member.forward_multiplexed(request)
        };
        let (head, body) = response.await.map_err(|it| Chain(&it).to_string())?.into_parts();
        let mut chunks = chunks_of(body);
        if !head.status.is_success() {
            let mut body = Vec::new();
            while body.len() < MAX_LINE_BYTES
                && let Some(Ok(chunk)) = chunks.next().await
            {
                body.extend(chunk);
            }
            return Err(ApiError::from_body(head.status.as_u16(), &body).message);
        }
        Ok(chunks)
    }
}

fn chunks_of(body: k8s_client::Body) -> Stream<Bytes> {
    Box::pin(
        body.into_data_stream()
            .map(|chunk| chunk.map_err(|it| format!("the log was cut off: {it}"))),
    )
}

struct Splitter {
    chunks: stream::Fuse<Stream<Bytes>>,
    buffer: BytesMut,
    /// That of the last line, which the rest of a split line has too.
    time: Timestamp,
    timeout: Duration,
}

impl Splitter {
    async fn next_line(mut self) -> Result<Option<(Line, Self)>, String> {
        let length = loop {
            if let Some(end) = self
                .buffer
                .iter()
                .take(MAX_LINE_BYTES)
                .position(|it| *it == b'\n')
            {
                break end + 1;
            }
            if self.buffer.len() > MAX_LINE_BYTES {
                let starts_character = |at: &usize| self.buffer[*at] & 0xc0 != 0x80;
                break (MAX_LINE_BYTES - 3..=MAX_LINE_BYTES)
                    .rfind(starts_character)
                    .unwrap_or(MAX_LINE_BYTES);
            }
            match tokio::time::timeout(self.timeout, self.chunks.next()).await {
                Ok(Some(chunk)) => self.buffer.extend_from_slice(&chunk?),
                Ok(None) if self.buffer.is_empty() => return Ok(None),
                Ok(None) => break self.buffer.len(),
                Err(_) => return Err(format!("no response within {}s", self.timeout.as_secs())),
            }
        };
        let bytes = self.buffer.split_to(length);
        let line = String::from_utf8_lossy(&bytes);
        let stamped = line
            .split_once(' ')
            .and_then(|(time, text)| Some((time.parse().ok()?, text)));
        let (time, text) = stamped.unwrap_or((self.time, &line));
        self.time = time;
        let text = text.trim_end_matches(['\r', '\n']).to_owned();
        Ok(Some((Line { time, text }, self)))
    }
}

fn split(chunks: Stream<Bytes>, options: Options) -> Stream<Line> {
    let splitter = Splitter {
        chunks: chunks.fuse(),
        buffer: BytesMut::new(),
        time: Timestamp::UNIX_EPOCH,
        timeout: if options.follow {
            Duration::MAX
        } else {
            IDLE_TIMEOUT
        },
    };
    // `sinceTime` has a resolution of one second.
    let is_new = move |it: &Line| std::future::ready(Some(it.time) > options.after);
    stream::try_unfold(splitter, Splitter::next_line)
        .try_filter(is_new)
        .boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn lines_do_not_depend_on_chunks_and_resume_without_repeats() {
        let log = "1970-01-01T00:00:01.1Z old\n1970-01-01T00:00:01.2Z é b\r\n1970-01-01T00:00:02Z \nno time";
        let options = Options {
            after: Timestamp::from_millisecond(1_100).ok(),
            ..Options::default()
        };
        for size in 1..=log.len() {
            let chunks = stream::iter(
                log.as_bytes()
                    .chunks(size)
                    .map(Bytes::from_static)
                    .map(Ok)
                    .collect::<Vec<_>>(),
            );
            let lines: Vec<_> = split(chunks.boxed(), options)
                .map(|it| it.unwrap().text)
                .collect()
                .await;
            assert_eq!(lines, ["é b", "", "no time"], "{size}");
        }
    }

    #[tokio::test]
    async fn an_endless_line_is_split_between_characters_and_not_read_ahead() {
        let chunks = stream::iter(0..).map(|index| {
            assert!(index < 5, "two lines need five chunks");
            Ok(Bytes::from("€".repeat(10_000)))
        });
        let mut lines = split(chunks.boxed(), Options::default());
        for _ in 0..2 {
            assert_eq!(
                lines.next().await.unwrap().unwrap().text,
                "€".repeat(MAX_LINE_BYTES / 3)
            );
        }
    }
}
