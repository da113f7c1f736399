//! Request and response bodies, buffered or streamed.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use futures::Stream;
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;

use crate::bulk::{FairBudget, LARGE_BODY_BYTES, MinRate, with_guard};

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

pub struct Body(Inner);

enum Inner {
    Full(Option<Bytes>),
    Stream(UnsyncBoxBody<Bytes, BoxError>),
}

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("limit is {0} bytes")]
    TooLarge(usize),
    #[error("{0}")]
    Transport(BoxError),
}

impl Body {
    pub fn empty() -> Self {
        Self(Inner::Full(None))
    }

    pub fn new<B>(body: B) -> Self
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        Self(Inner::Stream(UnsyncBoxBody::new(body.map_err(Into::into))))
    }

    pub fn from_stream<S>(stream: S) -> Self
    where
        S: Stream<Item = Result<Bytes, BoxError>> + Send + 'static,
    {
        use futures::StreamExt;
        Self::new(http_body_util::StreamBody::new(
            stream.map(|chunk| chunk.map(Frame::data)),
        ))
    }

    /// Reads the whole body, up to `limit` bytes.
    ///
    /// # Errors
    /// [`ReadError::TooLarge`] as soon as it is known to exceed the limit, [`ReadError::Transport`] if the stream
    /// fails.
    pub async fn read(self, limit: usize) -> Result<Bytes, ReadError> {
        self.read_to_end(limit, None).await
    }

    /// Like [`Self::read`], but a large streamed body first reserves memory from `budget`. The reservation is held
    /// until the returned bytes are dropped.
    pub(crate) async fn read_within_budget(
        self,
        limit: usize,
        budget: &FairBudget,
        user: &str,
    ) -> Result<Bytes, ReadError> {
        self.read_to_end(limit, Some((budget, user))).await
    }

    async fn read_to_end(
        self,
        limit: usize,
        budget: Option<(&FairBudget, &str)>,
    ) -> Result<Bytes, ReadError> {
        let mut stream = match self.0 {
            Inner::Full(bytes) => {
                let bytes = bytes.unwrap_or_default();
                return if bytes.len() > limit {
                    Err(ReadError::TooLarge(limit))
                } else {
                    Ok(bytes)
                };
            }
            Inner::Stream(stream) => stream,
        };
        if usize::try_from(stream.size_hint().lower()).map_or(true, |lower| lower > limit) {
            discard(stream).await;
            return Err(ReadError::TooLarge(limit));
        }
        let mut first_chunk = Bytes::new();
        let mut joined: Option<BytesMut> = None;
        let mut reservation = None;
        let mut min_rate: Option<MinRate> = None;
        loop {
            let received = joined.as_ref().map_or(first_chunk.len(), BytesMut::len);
            let frame = match &min_rate {
                Some(min_rate) => tokio::time::timeout_at(min_rate.deadline(received), stream.frame()).await,
                None => Ok(stream.frame().await),
            };
            let Some(frame) =
                frame.map_err(|_| ReadError::Transport("the transfer rate is too low".into()))?
            else {
                break;
            };
            let Ok(data) = frame.map_err(ReadError::Transport)?.into_data() else {
                continue;
            };
            let size = received + data.len();
            if size > limit {
                // Release the buffers and the reservation before draining the rest, because draining does not enforce
                // the minimum transfer rate.
                drop((first_chunk, joined, data, reservation));
                discard(stream).await;
                return Err(ReadError::TooLarge(limit));
            }
            match &mut joined {
                Some(buffer) => buffer.extend_from_slice(&data),
                None if first_chunk.is_empty() => first_chunk = data,
                None => {
                    let mut buffer = BytesMut::with_capacity(size * 2);
                    buffer.extend_from_slice(&first_chunk);
                    buffer.extend_from_slice(&data);
                    joined = Some(buffer);
                }
            }
            if let Some((budget, user)) = budget.filter(|_| reservation.is_none() && !stream.is_end_stream())
            {
                let remaining = stream.size_hint().exact();
                let remaining = remaining.and_then(|remaining| usize::try_from(remaining).ok());
                if size + remaining.unwrap_or(0) >= LARGE_BODY_BYTES {
                    let total = remaining.map_or(limit, |remaining| size + remaining);
                    reservation = budget.reserve(user, total).await;
                    min_rate = Some(MinRate::start(total));
                }
            }
        }
        let bytes = joined.map_or(first_chunk, BytesMut::freeze);
        Ok(match reservation {
            Some(reservation) => with_guard(bytes, reservation),
            None => bytes,
        })
    }
}

impl From<Bytes> for Body {
    fn from(bytes: Bytes) -> Self {
        Self(Inner::Full(Some(bytes).filter(|bytes| !bytes.is_empty())))
    }
}

impl From<Vec<u8>> for Body {
    fn from(bytes: Vec<u8>) -> Self {
        Self::from(Bytes::from(bytes))
    }
}

impl From<String> for Body {
    fn from(text: String) -> Self {
        Self::from(Bytes::from(text))
    }
}

impl From<&'static str> for Body {
    fn from(text: &'static str) -> Self {
        Self::from(Bytes::from_static(text.as_bytes()))
    }
}

impl Default for Body {
    fn default() -> Self {
        Self::empty()
    }
}

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Inner::Full(bytes) => write!(f, "Body({} bytes)", bytes.as_ref().map_or(0, Bytes::len)),
            Inner::Stream(_) => f.write_str("Body(stream)"),
        }
    }
}

/// The number of bytes of an oversized body that are drained. Most clients read the response only after sending
/// everything, and would otherwise see a broken connection.
const DISCARD_LIMIT: usize = 16 * 1_024 * 1_024;

async fn discard(mut stream: UnsyncBoxBody<Bytes, BoxError>) {
    let mut remaining = DISCARD_LIMIT;
    while let Some(Ok(frame)) = stream.frame().await {
        let size = frame.data_ref().map_or(0, Bytes::len);
        match remaining.checked_sub(size) {
            Some(rest) => remaining = rest,
            None => return,
        }
    }
}

impl HttpBody for Body {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match &mut self.0 {
            Inner::Full(bytes) => Poll::Ready(bytes.take().map(|bytes| Ok(Frame::data(bytes)))),
            Inner::Stream(stream) => Pin::new(stream).poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.0 {
            Inner::Full(bytes) => bytes.is_none(),
            Inner::Stream(stream) => stream.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            Inner::Full(bytes) => SizeHint::with_exact(bytes.as_ref().map_or(0, Bytes::len) as u64),
            Inner::Stream(stream) => stream.size_hint(),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn reads_up_to_its_limit() {
        let chunks = |sizes: &[usize]| {
            let chunks: Vec<Result<Bytes, BoxError>> = sizes
                .iter()
                .map(|size| Ok(Bytes::from(vec![b'x'; *size])))
                .collect();
            Body::from_stream(futures::stream::iter(chunks))
        };
        assert_eq!(Body::empty().read(0).await.unwrap().len(), 0);
        assert_eq!(Body::from("abc").read(3).await.unwrap().as_ref(), b"abc");
        assert!(Body::from("abc").read(2).await.is_err());
        assert_eq!(chunks(&[2, 3, 4]).read(9).await.unwrap().len(), 9);
        assert!(chunks(&[2, 3, 4]).read(8).await.is_err());
    }

    /// Returns a body of known or unknown length that is fed through a channel.
    fn channel_body(length: Option<usize>) -> (mpsc::UnboundedSender<Bytes>, Body) {
        struct ChannelBody {
            remaining: Option<u64>,
            receiver: mpsc::UnboundedReceiver<Bytes>,
        }
        impl HttpBody for ChannelBody {
            type Data = Bytes;
            type Error = BoxError;
            fn poll_frame(
                mut self: Pin<&mut Self>,
                context: &mut Context<'_>,
            ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
                if self.is_end_stream() {
                    return Poll::Ready(None);
                }
                let polled = self.receiver.poll_recv(context);
                if let (Some(remaining), Poll::Ready(Some(bytes))) = (&mut self.remaining, &polled) {
                    *remaining -= bytes.len() as u64;
                }
                polled.map(|bytes| bytes.map(|bytes| Ok(Frame::data(bytes))))
            }
            fn is_end_stream(&self) -> bool {
                self.remaining == Some(0)
            }
            fn size_hint(&self) -> SizeHint {
                self.remaining
                    .map_or_else(SizeHint::default, SizeHint::with_exact)
            }
        }
        let (sender, receiver) = mpsc::unbounded_channel();
        let length = length.map(|length| length as u64);
        (
            sender,
            Body::new(ChannelBody {
                remaining: length,
                receiver,
            }),
        )
    }

    #[tokio::test]
    async fn a_stalled_body_loses_its_reservation() {
        tokio::time::pause();
        let (budget, start) = (
            FairBudget::new(LARGE_BODY_BYTES, LARGE_BODY_BYTES),
            tokio::time::Instant::now(),
        );
        let (sender, body) = channel_body(Some(LARGE_BODY_BYTES));
        sender.send(Bytes::from_static(b"{")).unwrap();
        assert!(
            body.read_within_budget(LARGE_BODY_BYTES, &budget, "ann")
                .await
                .is_err()
        );
        assert_eq!(
            (start.elapsed().as_secs(), budget.available()),
            (5, LARGE_BODY_BYTES)
        );
    }

    #[tokio::test]
    async fn an_oversized_body_is_drained_without_a_reservation() {
        let budget = FairBudget::new(LARGE_BODY_BYTES, LARGE_BODY_BYTES);
        let (sender, body) = channel_body(None);
        let mut read = std::pin::pin!(body.read_within_budget(LARGE_BODY_BYTES, &budget, "ann"));
        for (chunk, available) in [(LARGE_BODY_BYTES, 0), (1, LARGE_BODY_BYTES)] {
            sender.send(Bytes::from(vec![b'x'; chunk])).unwrap();
            assert!(futures::poll!(read.as_mut()).is_pending());
            assert_eq!(budget.available(), available);
        }
    }

    #[tokio::test]
    async fn only_large_bodies_wait_for_the_budget() {
        const LIMIT: usize = 4 * LARGE_BODY_BYTES;
        let budget = FairBudget::new(LIMIT, LIMIT);
        let bytes = |size: usize| Bytes::from(vec![b'x'; size]);
        // A body of unknown length reserves the whole limit once it turns out to be large.
        let (sender, unknown) = channel_body(None);
        let mut unknown = std::pin::pin!(unknown.read_within_budget(LIMIT, &budget, "ann"));
        for (chunk, available) in [(LARGE_BODY_BYTES - 1, LIMIT), (1, 0), (LARGE_BODY_BYTES, 0)] {
            sender.send(bytes(chunk)).unwrap();
            assert!(futures::poll!(unknown.as_mut()).is_pending());
            assert_eq!(budget.available(), available);
        }
        let (large, waiting) = channel_body(Some(LARGE_BODY_BYTES));
        let mut waiting = std::pin::pin!(waiting.read_within_budget(LIMIT, &budget, "ann"));
        large.send(bytes(1)).unwrap();
        large.send(bytes(LARGE_BODY_BYTES - 1)).unwrap();
        assert!(futures::poll!(waiting.as_mut()).is_pending());
        // Small bodies and fully buffered ones reserve nothing.
        let (small, read) = channel_body(Some(LARGE_BODY_BYTES - 1));
        small.send(bytes(LARGE_BODY_BYTES - 1)).unwrap();
        assert_eq!(
            read.read_within_budget(LIMIT, &budget, "ann")
                .await
                .unwrap()
                .len(),
            LARGE_BODY_BYTES - 1
        );
        let buffered = Body::new(http_body_util::Full::new(bytes(LIMIT)));
        assert_eq!(
            buffered
                .read_within_budget(LIMIT, &budget, "ann")
                .await
                .unwrap()
                .len(),
            LIMIT
        );
        // Dropping the bytes releases the reservation.
        drop(sender);
        let read = unknown.await.unwrap();
        let part = read.slice(..1);
        drop(read);
        assert!(futures::poll!(waiting.as_mut()).is_pending());
        drop(part);
        let read = waiting.await.unwrap();
        assert_eq!(
            (read.len(), budget.available()),
            (LARGE_BODY_BYTES, LIMIT - LARGE_BODY_BYTES)
        );
        drop(read);
        // A client disconnect also releases the reservation.
        let (large, abandoned) = channel_body(Some(LARGE_BODY_BYTES));
        large.send(bytes(1)).unwrap();
        let mut abandoned = Box::pin(abandoned.read_within_budget(LIMIT, &budget, "ann"));
        assert!(futures::poll!(abandoned.as_mut()).is_pending());
        assert_eq!(budget.available(), LIMIT - LARGE_BODY_BYTES);
        drop(abandoned);
        assert_eq!(budget.available(), LIMIT);
    }
}
