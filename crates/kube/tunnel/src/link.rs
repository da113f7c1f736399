//! One session and its socket: the state that streams share, and the task that moves messages.

use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use clock::MutexExt as _;
use futures::{Sink, Stream};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, Sleep};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tunnel_proto::{Config, Event, Incoming, Limits, Outgoing, Session, SessionEnd, Stats, StreamId};

use crate::progress::ProgressIo;
use crate::stream::TunnelStream;

/// The maximum number of messages moved in one direction before switching to the other.
const BURST: usize = 32;

/// The number of read and write rounds before the task yields.
const ROUNDS_PER_YIELD: usize = 16;

/// How long a write may make no progress.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout of the WebSocket close handshake.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A session that streams and the driver share.
pub(crate) struct Link {
    state: Mutex<State>,
    started_at: Instant,
}

pub(crate) struct State {
    pub(crate) session: Session,
    pub(crate) blocked_readers: BTreeMap<StreamId, Waker>,
    pub(crate) blocked_writers: BTreeMap<StreamId, Waker>,
    driver: Option<Waker>,
    /// The ID, protocol and address of each stream that the peer has opened since the last poll.
    opened: Vec<(StreamId, String, String)>,
}

/// A stream that the peer opened.
pub(crate) struct OpenedStream {
    pub(crate) stream: TunnelStream,
    pub(crate) proto: String,
    pub(crate) address: String,
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Link").finish_non_exhaustive()
    }
}

impl Link {
    pub(crate) fn new(config: Config) -> Arc<Self> {
        let state = State {
            session: Session::new(config, Duration::ZERO),
            blocked_readers: BTreeMap::new(),
            blocked_writers: BTreeMap::new(),
            driver: None,
            opened: Vec::new(),
        };
        Arc::new(Self {
            state: Mutex::new(state),
            started_at: Instant::now(),
        })
    }

    pub(crate) fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.locked()
    }

    /// Runs one action on the session, then wakes the affected tasks.
    pub(crate) fn with_state<R>(&self, action: impl FnOnce(&mut State) -> R) -> R {
        let mut state = self.lock();
        let result = action(&mut state);
        state.dispatch_events();
        if state.session.wants_transmit()
            && let Some(driver) = state.driver.take()
        {
            driver.wake();
        }
        result
    }

    pub(crate) fn close(&self, reason: SessionEnd) {
        self.with_state(|state| state.session.close(reason));
    }

    pub(crate) fn stats(&self) -> Stats {
        self.lock().session.stats()
    }
}

impl State {
    fn dispatch_events(&mut self) {
        while let Some(event) = self.session.poll_event() {
            match event {
                Event::Opened {
                    stream,
                    proto,
                    address,
                } => self.opened.push((stream, proto, address)),
                Event::Readable(stream_id) => {
                    if let Some(waker) = self.blocked_readers.remove(&stream_id) {
                        waker.wake();
                    }
                }
                Event::Writable(stream_id) => {
                    if let Some(waker) = self.blocked_writers.remove(&stream_id) {
                        waker.wake();
                    }
                }
                Event::Ended(_) => {
                    if let Some(driver) = self.driver.take() {
                        driver.wake();
                    }
                }
            }
        }
    }
}

/// Returns a tunnel's WebSocket settings. A frame whose header declares an oversized length is rejected before memory
/// is allocated for it.
pub(crate) fn web_socket_config(limits: &Limits) -> WebSocketConfig {
    WebSocketConfig::default()
        // The size of one TLS record. A hub has one such buffer per cluster.
        .read_buffer_size(16 << 10)
        // Keep the write buffer small, so that it coalesces only small messages and a large one is written
        // immediately. A large buffer would be costly: after each partial write, the remaining bytes are moved to its
        // front.
        .write_buffer_size(16 << 10)
        .max_write_buffer_size(1 << 20)
        .max_message_size(Some(limits.max_message))
        .max_frame_size(Some(limits.max_message))
}

/// Moves messages between a session and its socket until the session ends, and returns the reason.
pub(crate) async fn drive<S>(
    link: Arc<Link>,
    socket: WebSocketStream<ProgressIo<S>>,
    mut on_open: impl FnMut(OpenedStream),
) -> SessionEnd
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut driver = Driver {
        socket,
        timer: Box::pin(tokio::time::sleep(Duration::ZERO)),
        unflushed: false,
        blocked_since: None,
        link: Arc::clone(&link),
    };
    let end = poll_fn(|context| driver.poll(context, &mut on_open)).await;
    // Ignore close errors, because the peer may be gone.
    drop(tokio::time::timeout(CLOSE_TIMEOUT, driver.socket.close(None)).await);
    end
}

struct Driver<S> {
    link: Arc<Link>,
    socket: WebSocketStream<ProgressIo<S>>,
    timer: Pin<Box<Sleep>>,
    /// Messages were handed to the socket and not flushed since.
    unflushed: bool,
    /// When the socket stopped accepting writes.
    blocked_since: Option<Instant>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Driver<S> {
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        on_open: &mut impl FnMut(OpenedStream),
    ) -> Poll<SessionEnd> {
        self.link.lock().driver = Some(context.waker().clone());
        for _ in 0..ROUNDS_PER_YIELD {
            let mut progressed = self.poll_write(context);
            progressed |= self.poll_read(context);
            progressed |= self.poll_timer(context);
            let (opened, ended) = {
                let mut state = self.link.lock();
                (std::mem::take(&mut state.opened), state.session.ended().cloned())
            };
            for (stream_id, proto, address) in opened {
                let stream = TunnelStream::new(Arc::clone(&self.link), stream_id);
                on_open(OpenedStream {
                    stream,
                    proto,
                    address,
                });
            }
            if let Some(end) = ended {
                return Poll::Ready(end);
            }
            if !progressed {
                return Poll::Pending;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Writes messages until the socket blocks, then flushes. Returns whether more progress may be possible
    /// immediately.
    fn poll_write(&mut self, context: &mut Context<'_>) -> bool {
        for sent in 0..BURST {
            match Pin::new(&mut self.socket).poll_ready(context) {
                Poll::Pending => {
                    self.mark_blocked();
                    return sent > 0;
                }
                Poll::Ready(Err(error)) => return self.handle_error(&error),
                Poll::Ready(Ok(())) => self.mark_progress(),
            }
            let next = {
                let mut state = self.link.lock();
                let next = state.session.poll_transmit();
                if matches!(next, Some(Outgoing::Frame(_))) {
                    state.session.handle_sent(self.link.now());
                }
                state.dispatch_events();
                next
            };
            let message = match next {
                Some(Outgoing::Frame(bytes)) => Message::Binary(bytes),
                Some(Outgoing::Ping(payload)) => Message::Ping(payload),
                Some(Outgoing::Close) => Message::Close(None),
                None => return self.poll_flush(context),
            };
            self.unflushed = true;
            if let Err(error) = Pin::new(&mut self.socket).start_send(message) {
                return self.handle_error(&error);
            }
        }
        true
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> bool {
        if !self.unflushed {
            return false;
        }
        match Pin::new(&mut self.socket).poll_flush(context) {
            Poll::Pending => self.mark_blocked(),
            Poll::Ready(Err(error)) => return self.handle_error(&error),
            Poll::Ready(Ok(())) => {
                self.unflushed = false;
                self.mark_progress();
            }
        }
        false
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> bool {
        for read in 0..BURST {
            let message = match Pin::new(&mut self.socket).poll_next(context) {
                Poll::Pending => {
                    // A partly received message also shows that the peer is alive.
                    if std::mem::take(&mut self.socket.get_mut().received) {
                        self.mark_alive();
                    }
                    return read > 0;
                }
                Poll::Ready(None) => Incoming::Close,
                Poll::Ready(Some(Err(error))) => return self.handle_error(&error),
                Poll::Ready(Some(Ok(Message::Binary(bytes)))) => Incoming::Binary(bytes),
                Poll::Ready(Some(Ok(Message::Text(_)))) => Incoming::Text,
                Poll::Ready(Some(Ok(Message::Ping(payload)))) => {
                    // The WebSocket layer has queued the pong; it is sent with the next flush.
                    self.unflushed = true;
                    Incoming::Ping(payload)
                }
                Poll::Ready(Some(Ok(Message::Pong(_) | Message::Frame(_)))) => Incoming::Pong,
                Poll::Ready(Some(Ok(Message::Close(_)))) => Incoming::Close,
            };
            // Clear the flag, because the received bytes belong to this complete message. Otherwise the bytes of a
            // pong would later count as the start of a frame, and the agent would answer them with a ping.
            self.socket.get_mut().received = false;
            let now = self.link.now();
            let mut state = self.link.lock();
            state.session.handle_message(message, now);
            state.dispatch_events();
            if state.session.ended().is_some() {
                return false;
            }
        }
        true
    }

    fn poll_timer(&mut self, context: &mut Context<'_>) -> bool {
        let Some(at) = self.link.lock().session.poll_timeout() else {
            return false;
        };
        let deadline = self.link.started_at + at;
        if self.timer.deadline() != deadline {
            self.timer.as_mut().reset(deadline);
        }
        if self.timer.as_mut().poll(context).is_pending() {
            return false;
        }
        let now = self.link.now();
        let stalled = self
            .blocked_since
            .is_some_and(|since| since.elapsed() >= WRITE_TIMEOUT);
        let mut state = self.link.lock();
        if stalled {
            state
                .session
                .close(SessionEnd::Socket("the peer is not reading".to_owned()));
        } else {
            state.session.handle_timeout(now);
        }
        state.dispatch_events();
        true
    }

    fn mark_blocked(&mut self) {
        if std::mem::take(&mut self.socket.get_mut().written) {
            self.mark_progress();
        }
        self.blocked_since.get_or_insert_with(Instant::now);
    }

    /// Records that a blocked socket accepts writes again, which shows that the peer is reading.
    fn mark_progress(&mut self) {
        if self.blocked_since.take().is_some() {
            self.mark_alive();
        }
    }

    fn mark_alive(&self) {
        let now = self.link.now();
        self.link.lock().session.handle_progress(now);
    }

    fn handle_error(&mut self, error: &tokio_tungstenite::tungstenite::Error) -> bool {
        let mut state = self.link.lock();
        state.session.close(SessionEnd::Socket(error.to_string()));
        state.dispatch_events();
        false
    }
}
