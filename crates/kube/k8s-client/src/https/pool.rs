//! The connections to one server.
//!
//! Requests share an HTTP/2 connection up to the server's limit of concurrent streams (100 in kube-apiserver); then
//! another is opened, as in Go. hyper-util's pool keeps a single connection and queues further requests behind watches
//! that never end, so it serves only HTTP/1.1 here.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use clock::MutexExt as _;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use http::{Request, Response, Uri};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http2;
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_timeout::TimeoutConnector;
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::Connection as _;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use tower::Service;

use super::dial::{Alpn, DIAL_TIMEOUT, Dialer, Route};
use crate::error::BoxError;
use crate::transport::Body;

/// How long an HTTP/1.1 connection may be silent before it counts as dead. A watch gets a bookmark every minute or so.
const READ_TIMEOUT: Duration = Duration::from_secs(150);
/// The idle time before an HTTP/2 ping, and the timeout of its reply, as in client-go.
const PING_PERIOD: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(15);
/// How often an HTTP/2 connection is checked for being unused, and closed if so.
const IDLE_PERIOD: Duration = Duration::from_secs(90);
/// The flow control windows of a stream and of a connection.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;

/// A request extension that asks for an HTTP/1.1 connection, which no other request uses until this one ends.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DedicatedConnection;

/// The connection closed before the request was written, so it can be sent again.
#[derive(Debug, thiserror::Error)]
#[error("the connection closed before the request was sent")]
pub(crate) struct NotSent;

/// The error of a failed dial. It is cloned for every request that waited for that dial.
#[derive(Debug, Clone)]
struct DialError(Arc<BoxError>);

impl fmt::Display for DialError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("cannot connect")
    }
}

impl std::error::Error for DialError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&**self.0)
    }
}

type Driver =
    http2::Connection<MaybeHttpsStream<<Route as Service<Uri>>::Response>, Full<Bytes>, TokioExecutor>;
/// Yields the new connection, or `None` if the server does not speak HTTP/2.
type Dialing = Shared<BoxFuture<'static, Result<Option<Http2Connection>, DialError>>>;

pub(super) struct Pool {
    http1: legacy::Client<TimeoutConnector<HttpsConnector<Route>>, Full<Bytes>>,
    connector: HttpsConnector<Route>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    open: Vec<Http2Connection>,
    /// The dial in progress. All waiting requests share it, so there is only one at a time.
    dialing: Option<Dialing>,
    http1_only: bool,
}

#[derive(Clone)]
struct Http2Connection {
    sender: http2::SendRequest<Full<Bytes>>,
    /// The connection's task owns the driver, and drops it once the connection accepts no more requests.
    driver: Weak<Mutex<Driver>>,
    /// Whether the connection was used in the current idle period. The reference count also tells how many streams are
    /// open: the connection's task holds one strong reference, and each open stream holds another.
    recently_used: Weak<AtomicBool>,
}

/// A reservation of one stream.
struct StreamSlot {
    sender: http2::SendRequest<Full<Bytes>>,
    guard: Arc<AtomicBool>,
}

impl Pool {
    pub(super) fn new(dialer: Dialer) -> Self {
        let mut http1 = TimeoutConnector::new(dialer.connector(Alpn::Http1));
        http1.set_connect_timeout(Some(DIAL_TIMEOUT));
        http1.set_read_timeout(Some(READ_TIMEOUT));
        // A request on an idle connection resets the read timeout.
        http1.set_reset_reader_on_write(true);
        Self {
            http1: legacy::Client::builder(TokioExecutor::new())
                .pool_timer(TokioTimer::new())
                .build(http1),
            connector: dialer.connector(Alpn::Http2AndHttp1),
            state: Mutex::default(),
        }
    }

    pub(super) async fn send(
        self: Arc<Self>,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Body>, BoxError> {
        let use_http2 = request.uri().scheme_str() == Some("https")
            && request.extensions().get::<DedicatedConnection>().is_none();
        let slot = if use_http2 {
            self.reserve_slot(request.uri()).await?
        } else {
            None
        };
        let Some(StreamSlot { mut sender, guard }) = slot else {
            let response = self.http1.request(request).await?;
            return Ok(response.map(|body| Body::new(body.map_err(BoxError::from))));
        };
        let response = match sender.try_send_request(request).await {
            Ok(response) => response,
            Err(error) if error.message().is_some() => return Err(NotSent.into()),
            Err(error) => return Err(error.into_error().into()),
        };
        Ok(response.map(|body| {
            Body::new(body.map_err(move |error| {
                // The closure holds the slot until the body is dropped.
                let _guard = &guard;
                BoxError::from(error)
            }))
        }))
    }

    /// Reserves a stream on the oldest connection that has one free. Returns `None` if the server does not speak
    /// HTTP/2.
    async fn reserve_slot(self: &Arc<Self>, server: &Uri) -> Result<Option<StreamSlot>, BoxError> {
        loop {
            let dialing = {
                let mut state = self.state.locked();
                state.open.retain(|connection| !connection.sender.is_closed());
                let free_slot = state.open.iter().find_map(Http2Connection::take_slot);
                if free_slot.is_some() || state.http1_only {
                    return Ok(free_slot);
                }
                let dialing = state.dialing.get_or_insert_with(|| self.dial(server.clone()));
                dialing.clone()
            };
            // A server that closes every connection at once must not be dialled in a loop.
            if dialing.await?.is_some_and(|new| new.stream_limit() == 0) {
                return Err(NotSent.into());
            }
        }
    }

    /// Dials in a task, so that cancelling the initiating request does not abort it.
    fn dial(self: &Arc<Self>, server: Uri) -> Dialing {
        let pool = Arc::clone(self);
        let task = tokio::spawn(async move {
            let opened = Http2Connection::open(pool.connector.clone(), server).await;
            let mut state = pool.state.locked();
            state.dialing = None;
            state.http1_only = matches!(opened, Ok(None));
            state.open.extend(opened.iter().flatten().cloned());
            opened
        });
        let joined = task.map(|joined| joined.unwrap_or_else(|error| Err(error.into())));
        let shareable = joined.map(|opened| opened.map_err(|error| DialError(Arc::new(error))));
        shareable.boxed().shared()
    }
}

impl Http2Connection {
    async fn open(mut connector: HttpsConnector<Route>, server: Uri) -> Result<Option<Self>, BoxError> {
        let stream = tokio::time::timeout(DIAL_TIMEOUT, connector.call(server)).await;
        let stream = stream.map_err(|_| format!("no TLS handshake within {DIAL_TIMEOUT:?}"))??;
        if !stream.connected().is_negotiated_h2() {
            return Ok(None);
        }
        let (sender, driver) = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_PERIOD)
            .keep_alive_timeout(PING_TIMEOUT)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .handshake(stream)
            .await?;
        let (driver, recently_used) = (Arc::new(Mutex::new(driver)), Arc::new(AtomicBool::new(true)));
        let connection = Self {
            sender,
            driver: Arc::downgrade(&driver),
            recently_used: Arc::downgrade(&recently_used),
        };
        tokio::spawn(async move {
            let idle = async {
                while recently_used.swap(false, Ordering::Relaxed) || Arc::strong_count(&recently_used) > 1 {
                    tokio::time::sleep(IDLE_PERIOD).await;
                }
            };
            // A connection error is ignored here, because the affected requests receive it. Dropping the driver does
            // not end the streams that are still open.
            tokio::select! {
                biased;
                _ = std::future::poll_fn(|context| driver.locked().poll_unpin(context)) => {}
                () = idle => {}
            }
        });
        Ok(Some(connection))
    }

    /// Returns the server's limit of concurrent streams, which is assumed to be 100 until the server announces it.
    /// Returns 0 once the connection is closed.
    fn stream_limit(&self) -> usize {
        let driver = self.driver.upgrade();
        driver.map_or(0, |driver| driver.locked().current_max_send_streams())
    }

    fn take_slot(&self) -> Option<StreamSlot> {
        let streams = self.recently_used.strong_count().checked_sub(1)?;
        let guard = self
            .recently_used
            .upgrade()
            .filter(|_| streams < self.stream_limit())?;
        guard.store(true, Ordering::Relaxed);
        let sender = self.sender.clone();
        Some(StreamSlot { sender, guard })
    }
}
