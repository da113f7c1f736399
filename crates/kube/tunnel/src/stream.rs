//! One byte stream through a tunnel.

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tunnel_proto::{CloseReason, Payload, Read, Session, StreamId, Write};

use crate::link::Link;

/// A stream through a tunnel. Dropping it closes it gracefully; the protocol has no half-close, so shutting down the
/// writing side ends both directions once the written bytes are sent.
pub struct TunnelStream {
    link: Arc<Link>,
    stream_id: StreamId,
}

impl TunnelStream {
    pub(crate) fn new(link: Arc<Link>, stream_id: StreamId) -> Self {
        Self { link, stream_id }
    }

    /// Ends the stream with an error message for the peer.
    pub(crate) fn fail(&self, text: &str) {
        self.link
            .with_state(|state| state.session.fail(self.stream_id, text));
    }

    /// Reads up to `max` bytes without a copy. Returns `None` at EOF.
    pub(crate) async fn read_chunk(&self, max: usize) -> io::Result<Option<Bytes>> {
        poll_fn(|context| self.poll_chunk(context, max)).await
    }

    /// Writes a whole payload, leaving it empty.
    pub(crate) async fn send_all(&self, payload: &mut Payload) -> io::Result<()> {
        while !payload.bytes().is_empty() {
            poll_fn(|context| self.poll_send(context, |it| it.write_payload(self.stream_id, payload)))
                .await?;
        }
        Ok(())
    }

    fn poll_chunk(&self, context: &mut Context<'_>, max: usize) -> Poll<io::Result<Option<Bytes>>> {
        self.link
            .with_state(|state| match state.session.read(self.stream_id, max) {
                Read::Bytes(bytes) => Poll::Ready(Ok(Some(bytes))),
                Read::Blocked => {
                    state
                        .blocked_readers
                        .insert(self.stream_id, context.waker().clone());
                    Poll::Pending
                }
                Read::Closed(CloseReason::Eof | CloseReason::Local) => Poll::Ready(Ok(None)),
                Read::Closed(reason) => Poll::Ready(Err(io_error(reason))),
            })
    }

    fn poll_send(
        &self,
        context: &mut Context<'_>,
        write: impl FnOnce(&mut Session) -> Write,
    ) -> Poll<io::Result<usize>> {
        self.link.with_state(|state| match write(&mut state.session) {
            Write::Accepted(size) => Poll::Ready(Ok(size)),
            Write::Blocked => {
                state
                    .blocked_writers
                    .insert(self.stream_id, context.waker().clone());
                Poll::Pending
            }
            Write::Closed(reason) => Poll::Ready(Err(io_error(reason))),
        })
    }
}

fn io_error(reason: CloseReason) -> io::Error {
    let kind = match reason {
        CloseReason::Eof | CloseReason::Local => io::ErrorKind::BrokenPipe,
        CloseReason::Error(_) => io::ErrorKind::ConnectionReset,
        CloseReason::Session(_) => io::ErrorKind::ConnectionAborted,
    };
    io::Error::new(kind, reason)
}

impl AsyncRead for TunnelStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if buffer.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }
        self.poll_chunk(context, buffer.remaining()).map_ok(|bytes| {
            if let Some(bytes) = bytes {
                buffer.put_slice(&bytes);
            }
        })
    }
}

impl AsyncWrite for TunnelStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_send(context, |it| it.write(self.stream_id, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The driver sends what was written as soon as the socket is writable.
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.link
            .with_state(|state| state.session.shutdown(self.stream_id));
        Poll::Ready(Ok(()))
    }
}

impl Drop for TunnelStream {
    fn drop(&mut self) {
        let now = self.link.now();
        self.link.with_state(|state| {
            state.blocked_readers.remove(&self.stream_id);
            state.blocked_writers.remove(&self.stream_id);
            state.session.release(self.stream_id, now);
        });
    }
}

impl fmt::Debug for TunnelStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TunnelStream")
            .field("stream_id", &self.stream_id)
            .finish_non_exhaustive()
    }
}
