//! Counts the bytes of this process's connections, by server.
//!
//! The counters belong to the process, because clients are replaced whenever a credential changes.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use clock::MutexExt as _;
use http::Uri;
use hyper_util::client::legacy::connect::{Connected, Connection};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const METRIC: &str = "tombolo_client_bytes_total";
/// The maximum number of servers with their own counters. Further servers are counted together as `other`.
const MAX_SERVERS: usize = 64;

static SERVERS: Mutex<BTreeMap<String, Arc<Counters>>> = Mutex::new(BTreeMap::new());

#[derive(Debug, Default)]
struct Counters {
    sent: AtomicU64,
    received: AtomicU64,
}

/// Renders the TCP payload of all clients and dialers, TLS included, in the Prometheus text format.
pub fn traffic_metrics() -> String {
    let mut text =
        format!("# HELP {METRIC} TCP payload exchanged with each server.\n# TYPE {METRIC} counter\n");
    for (server, counters) in SERVERS.locked().iter() {
        for (direction, bytes) in [("sent", &counters.sent), ("received", &counters.received)] {
            let bytes = bytes.load(Ordering::Relaxed);
            text += &format!("{METRIC}{{server={server:?},direction={direction:?}}} {bytes}\n");
        }
    }
    text
}

/// A stream whose bytes are counted in [`traffic_metrics`].
#[derive(Debug)]
pub struct CountingStream<S> {
    stream: S,
    counters: Arc<Counters>,
}

impl<S> CountingStream<S> {
    pub fn new(stream: S, server: &Uri) -> Self {
        // The URL's userinfo may contain a password.
        let address = server.authority().and_then(|it| it.as_str().rsplit('@').next());
        let mut servers = SERVERS.locked();
        let address = address.filter(|it| servers.len() < MAX_SERVERS || servers.contains_key(*it));
        let counters = Arc::clone(servers.entry(address.unwrap_or("other").to_owned()).or_default());
        Self { stream, counters }
    }

    fn count_sent(&self, bytes: usize) -> usize {
        self.counters.sent.fetch_add(bytes as u64, Ordering::Relaxed);
        bytes
    }
}

impl<S: Connection> Connection for CountingStream<S> {
    fn connected(&self) -> Connected {
        self.stream.connected()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CountingStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        let bytes = buffer.filled().len() - before;
        self.counters.received.fetch_add(bytes as u64, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CountingStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        written.map_ok(|bytes| self.count_sent(bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        written.map_ok(|bytes| self.count_sent(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn counts_traffic_per_server_and_omits_passwords_from_labels() {
        for _ in 0..2 {
            let (client, mut server) = tokio::io::duplex(64);
            let mut client = CountingStream::new(
                client,
                &Uri::from_static("https://user:secret@counted.test:6443/x"),
            );
            client.write_all(b"12345").await.unwrap();
            server.write_all(b"123").await.unwrap();
            client.read_exact(&mut [0; 3]).await.unwrap();
        }
        let text = traffic_metrics();
        for sample in [r#""sent"} 10"#, r#""received"} 6"#] {
            assert!(
                text.contains(&format!("{{server=\"counted.test:6443\",direction={sample}\n")),
                "{text}"
            );
        }
    }
}
