//! Socket I/O that tracks progress. On a slow link one message can take a long time, so every transferred byte counts
//! as a sign that the peer is alive.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

/// An I/O wrapper that records whether any bytes were transferred.
#[derive(Debug)]
pub(crate) struct ProgressIo<S> {
    io: S,
    sizer: WriteSizer,
    /// Whether bytes were received since the flag was last cleared.
    pub(crate) received: bool,
    /// Whether bytes were written since the flag was last cleared.
    pub(crate) written: bool,
}

impl<S> ProgressIo<S> {
    pub(crate) fn new(io: S) -> Self {
        Self {
            io,
            sizer: WriteSizer::new(Instant::now()),
            received: false,
            written: false,
        }
    }
}

/// Limits each write to the number of bytes that the link recently carried in one second. The peer cannot read a TLS
/// record until it is complete, so a large record on a slow link would look like silence. The rate is that of the
/// slowest recent time window, because network buffers make an initial burst look fast.
#[derive(Debug)]
struct WriteSizer {
    window_start: Instant,
    written: usize,
    /// The bytes written in each previous window.
    history: [usize; 3],
}

impl WriteSizer {
    const WINDOW: Duration = Duration::from_millis(100);
    /// The smallest write limit, which takes 2 s at 2 kB/s.
    const MIN_BYTES: usize = 4 << 10;
    const MAX_BYTES: usize = 64 << 10;

    fn new(now: Instant) -> Self {
        Self {
            window_start: now,
            written: 0,
            history: [0; 3],
        }
    }

    /// Returns the maximum size of the next write.
    fn limit(&mut self, now: Instant) -> usize {
        let elapsed = now.saturating_duration_since(self.window_start);
        if elapsed >= Self::WINDOW {
            // Nothing was written in the skipped windows.
            let windows = elapsed.as_millis() / Self::WINDOW.as_millis();
            let [first, second, _] = self.history;
            self.history = match windows {
                1 => [self.written, first, second],
                2 => [0, self.written, first],
                _ => [0; 3],
            };
            (self.window_start, self.written) = (now, 0);
        }
        let slowest = self.history.into_iter().min().unwrap_or(0);
        slowest.saturating_mul(10).clamp(Self::MIN_BYTES, Self::MAX_BYTES)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ProgressIo<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(context, buffer))?;
        self.received |= buffer.filled().len() > before;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ProgressIo<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let limit = self.sizer.limit(Instant::now());
        let part = &bytes[..bytes.len().min(limit)];
        let size = ready!(Pin::new(&mut self.io).poll_write(context, part))?;
        self.written |= size > 0;
        self.sizer.written = self.sizer.written.saturating_add(size);
        Poll::Ready(Ok(size))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn tracks_progress_of_short_writes() {
        let (tracked, mut peer) = tokio::io::duplex(1 << 20);
        let mut tracked = ProgressIo::new(tracked);
        assert_eq!(tracked.write(&[0; 1 << 16]).await.unwrap(), WriteSizer::MIN_BYTES);
        assert_eq!((tracked.received, tracked.written), (false, true));
        peer.write_all(b"x").await.unwrap();
        tracked.read_u8().await.unwrap();
        assert!(tracked.received);
    }

    /// Returns the limit for each window, given the bytes written in each.
    fn limits(written: &[usize]) -> Vec<usize> {
        let mut now = Instant::now();
        let mut sizer = WriteSizer::new(now);
        let limits = written.iter().map(|bytes| {
            sizer.written += bytes;
            now += WriteSizer::WINDOW;
            sizer.limit(now)
        });
        limits.collect()
    }

    #[test]
    fn write_size_follows_link_speed() {
        const MIB: usize = 1 << 20;
        assert_eq!(limits(&[MIB; 4]), [4096, 4096, 65536, 65536]);
        assert_eq!(limits(&[2_000; 5])[2..], [20_000; 3]);
        assert_eq!(limits(&[200; 5]), [4096; 5], "2 kB a second");
        // Buffers absorb a burst, but the link is slow.
        assert_eq!(limits(&[4 * MIB, 4 * MIB, 200, 200, 200, 200]), [4096; 6]);
        assert_eq!(limits(&[MIB, MIB, MIB, 0, MIB])[2..], [65536, 4096, 4096]);
    }

    #[test]
    fn an_idle_period_lowers_the_write_size_limit() {
        let now = Instant::now();
        for (pause, limit) in [(1, 65536), (2, 4096), (5, 4096)] {
            let mut sizer = WriteSizer::new(now);
            sizer.history = [1 << 20; 3];
            sizer.written = 1 << 20;
            assert_eq!(sizer.limit(now + WriteSizer::WINDOW * pause), limit, "{pause}");
        }
    }
}
