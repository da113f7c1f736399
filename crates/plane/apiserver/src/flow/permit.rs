//! The flow control resources that a running request holds.
//!
//! A request holds its seat until the response starts, except that a large list holds it until the response is sent. A
//! long-running request also counts against its user's limit until the response ends.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use clock::MutexExt as _;
use futures::StreamExt as _;
use http::Response;
use http_body::Body as _;
use http_body_util::{BodyDataStream, BodyExt as _};
use kube_http::body::{Body, BoxError};
use kube_http::bulk::LARGE_BODY_BYTES;
use kube_http::request_info::RequestInfo;
use machinery::{ApiError, Reason};
use smol_str::SmolStr;
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::level::Seat;
use super::too_many_requests;

/// How many watches and other long-running requests one user may have open.
const MAX_LONG_RUNNING: u32 = 12_000;
/// The chunk size of a list response. Large bodies are split because a connection buffers each chunk in full, even if
/// its client does not read.
const CHUNK_BYTES: usize = 4 * LARGE_BODY_BYTES;

/// A request's permission to run.
pub(crate) struct Permit {
    pub(super) deadline: Option<Instant>,
    pub(super) seat: Option<Seat>,
    pub(super) long_running_guard: Option<LongRunningGuard>,
}

impl Permit {
    /// Awaits the response.
    ///
    /// # Errors
    /// The handler's error, or 504 at the deadline.
    pub(crate) async fn run(
        &mut self,
        info: &RequestInfo,
        handler: impl Future<Output = Result<Response<Body>, ApiError>>,
    ) -> Result<Response<Body>, ApiError> {
        let response = match self.deadline {
            Some(deadline) => timeout_at(deadline, handler)
                .await
                .map_err(|_| timeout_error())??,
            None => handler.await?,
        };
        Ok(response.map(|body| self.attach_to(info, body)))
    }

    /// Moves the guards that must last for the whole response into its body.
    fn attach_to(&mut self, info: &RequestInfo, body: Body) -> Body {
        if let Some(long_running_guard) = self.long_running_guard.take() {
            return Body::new(body.map_err(move |error| {
                let _keep_alive = &long_running_guard;
                error
            }));
        }
        let is_large = body
            .size_hint()
            .upper()
            .is_none_or(|size| size > LARGE_BODY_BYTES as u64);
        match self.seat.take().zip(self.deadline) {
            Some((seat, deadline)) if is_large && info.verb == "list" => body_with_seat(body, seat, deadline),
            Some(_) | None => body,
        }
    }
}

fn timeout_error() -> ApiError {
    ApiError::new(
        Reason::Timeout,
        "Timeout: request did not complete within the allotted timeout",
    )
}

/// The unsent part of a large response.
struct UnsentBody {
    chunk: Bytes,
    rest: BodyDataStream<Body>,
    _seat: Seat,
}

impl UnsentBody {
    fn poll_chunk(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, BoxError>>> {
        if self.chunk.is_empty() {
            match ready!(self.rest.poll_next_unpin(context)) {
                Some(Ok(chunk)) if chunk.len() > CHUNK_BYTES => self.chunk = chunk,
                other => return Poll::Ready(other),
            }
        }
        // A copy, because a slice would keep the whole buffer alive.
        let piece = self.chunk.split_to(self.chunk.len().min(CHUNK_BYTES));
        Poll::Ready(Some(Ok(Bytes::copy_from_slice(&piece))))
    }
}

/// Wraps a body so that it holds `seat` until it is sent. If the client stops reading, the body is no longer polled
/// and cannot notice the deadline. A separate task therefore releases the seat and the unsent data at the deadline.
fn body_with_seat(body: Body, seat: Seat, deadline: Instant) -> Body {
    let unsent = Arc::new(Mutex::new(Some(UnsentBody {
        chunk: Bytes::new(),
        rest: body.into_data_stream(),
        _seat: seat,
    })));
    let waker = Arc::new(futures::task::AtomicWaker::new());
    let (weak_unsent, reader_waker) = (Arc::downgrade(&unsent), waker.clone());
    let timer = AbortOnDropHandle::new(tokio::spawn(async move {
        sleep_until(deadline).await;
        if let Some(unsent) = weak_unsent.upgrade() {
            *unsent.locked() = None;
            reader_waker.wake();
        }
    }));
    Body::from_stream(futures::stream::poll_fn(move |context| {
        let _keep_alive = &timer;
        waker.register(context.waker());
        match &mut *unsent.locked() {
            Some(unsent) => unsent.poll_chunk(context),
            None => Poll::Ready(Some(Err(timeout_error().into()))),
        }
    }))
}

/// How many long-running requests each user has open.
#[derive(Debug, Default)]
pub(super) struct LongRunningCounts {
    by_user: Mutex<BTreeMap<SmolStr, u32>>,
}

/// Counts one long-running request until dropped.
pub(super) struct LongRunningGuard {
    counts: Arc<LongRunningCounts>,
    user: SmolStr,
}

impl LongRunningCounts {
    pub(super) fn open(self: &Arc<Self>, user: &str) -> Result<LongRunningGuard, ApiError> {
        let user = SmolStr::new(user);
        let mut users = self.by_user.locked();
        let open = users.entry(user.clone()).or_default();
        if *open >= MAX_LONG_RUNNING {
            return Err(too_many_requests(&format!(
                "user {user:?} has {MAX_LONG_RUNNING} watches and other long-running requests open"
            )));
        }
        *open += 1;
        Ok(LongRunningGuard {
            counts: self.clone(),
            user,
        })
    }
}

impl Drop for LongRunningGuard {
    fn drop(&mut self) {
        let mut users = self.counts.by_user.locked();
        match users.get_mut(&self.user) {
            Some(open) if *open > 1 => *open -= 1,
            Some(_) | None => {
                users.remove(&self.user);
            }
        }
    }
}
