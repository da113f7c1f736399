//! Drains the unread remainder of a request body. In HTTP/1.1 the next request follows it, so it must be read, or the
//! connection closed with `Connection: close`.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt as _;
use tokio::sync::oneshot;

/// The maximum number of bytes drained to keep a connection, as in Go's server.
const MAX_DRAIN_BYTES: u64 = 256 * 1_024;

/// A request body that is lent to the handler. If the handler drops it before reading it to the end, the rest is sent
/// to the `Remainder`.
pub(super) struct LentBody<B: HttpBody> {
    body: Option<B>,
    return_to: Option<oneshot::Sender<B>>,
}

/// Receives the unread part of a request body that the handler has dropped.
pub(super) struct Remainder<B>(oneshot::Receiver<B>);

pub(super) fn lend<B: HttpBody>(body: B) -> (LentBody<B>, Remainder<B>) {
    let (sender, receiver) = oneshot::channel();
    let lent = LentBody {
        body: Some(body),
        return_to: Some(sender),
    };
    (lent, Remainder(receiver))
}

impl<B: HttpBody<Data = Bytes> + Unpin> Remainder<B> {
    /// Reads and discards the rest of the body. Returns `false` if the connection cannot be reused, because the rest
    /// is too large, arrives too slowly, or will not be sent until the client gets `100 Continue`.
    pub(super) async fn drain(mut self, expects_continue: bool, timeout: Duration) -> bool {
        let Ok(mut body) = self.0.try_recv() else {
            return true;
        };
        if expects_continue || body.size_hint().lower() > MAX_DRAIN_BYTES {
            return false;
        }
        let read_all = async {
            let mut remaining = MAX_DRAIN_BYTES;
            while let Some(frame) = body.frame().await {
                let Ok(frame) = frame else { return false };
                let size = frame.data_ref().map_or(0, |data| data.len() as u64);
                match remaining.checked_sub(size) {
                    Some(rest) => remaining = rest,
                    None => return false,
                }
            }
            true
        };
        tokio::time::timeout(timeout, read_all).await.unwrap_or(false)
    }
}

impl<B: HttpBody> Drop for LentBody<B> {
    fn drop(&mut self) {
        let unread = self.body.take().filter(|body| !body.is_end_stream());
        if let (Some(body), Some(return_to)) = (unread, self.return_to.take()) {
            // Without a receiver the connection is already closed.
            drop(return_to.send(body));
        }
    }
}

impl<B: HttpBody<Data = Bytes> + Unpin> HttpBody for LentBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let Some(body) = &mut self.body else {
            return Poll::Ready(None);
        };
        let frame = ready!(Pin::new(body).poll_frame(context));
        if !matches!(frame, Some(Ok(_))) {
            self.body = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(HttpBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body
            .as_ref()
            .map_or_else(|| SizeHint::with_exact(0), HttpBody::size_hint)
    }
}
