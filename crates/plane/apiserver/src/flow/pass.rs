//! What a request holds while it is answered, and until when: a seat until its answer begins (a long list: until that
//! is sent), a place among its user's long-running requests until its answer ends.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::StreamExt as _;
use http::Response;
use http_body::Body as _;
use http_body_util::{BodyDataStream, BodyExt as _};
use machinery::{ApiError, Reason};
use rest::body::{Body, BoxError};
use rest::bulk::LARGE;
use rest::request_info::RequestInfo;
use smol_str::SmolStr;
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::level::Seat;
use super::{lock, too_many};

/// How many watches and other long-running requests one user may have open.
const STREAMS: u32 = 12_000;
/// A connection is handed so much of a list at once: it takes whatever it is given, whether its client reads or not.
const PIECE: usize = 4 * LARGE;

/// Lets a request be answered.
pub(crate) struct Pass {
    pub(super) deadline: Option<Instant>,
    pub(super) seat: Option<Seat>,
    pub(super) stream: Option<Stream>,
}

impl Pass {
    /// Waits for an answer.
    ///
    /// # Errors
    /// Its own, or 504 at the deadline.
    pub(crate) async fn run(
        &mut self,
        info: &RequestInfo,
        answer: impl Future<Output = Result<Response<Body>, ApiError>>,
    ) -> Result<Response<Body>, ApiError> {
        let response = match self.deadline {
            Some(deadline) => timeout_at(deadline, answer).await.map_err(|_| timed_out())??,
            None => answer.await?,
        };
        Ok(response.map(|body| self.escort(info, body)))
    }

    /// Hands over to a body what must last as long as it does.
    fn escort(&mut self, info: &RequestInfo, body: Body) -> Body {
        if let Some(stream) = self.stream.take() {
            return Body::new(body.map_err(move |error| {
                let _held = &stream;
                error
            }));
        }
        let is_long = body.size_hint().upper().is_none_or(|size| size > LARGE as u64);
        match self.seat.take().zip(self.deadline) {
            Some((seat, deadline)) if is_long && info.verb == "list" => seated(body, seat, deadline),
            Some(_) | None => body,
        }
    }
}

fn timed_out() -> ApiError {
    ApiError::new(
        Reason::Timeout,
        "Timeout: request did not complete within the allotted timeout",
    )
}

/// What is left to send of a long answer.
struct Unsent {
    chunk: Bytes,
    rest: BodyDataStream<Body>,
    _seat: Seat,
}

impl Unsent {
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, BoxError>>> {
        if self.chunk.is_empty() {
            match ready!(self.rest.poll_next_unpin(context)) {
                Some(Ok(chunk)) if chunk.len() > PIECE => self.chunk = chunk,
                other => return Poll::Ready(other),
            }
        }
        // A copy, because a slice would keep all of it alive.
        let piece = self.chunk.split_to(self.chunk.len().min(PIECE));
        Poll::Ready(Some(Ok(Bytes::copy_from_slice(&piece))))
    }
}

/// A body that keeps a seat. Nobody polls it while its client does not read, so it is a task that frees seat and
/// memory at the deadline.
fn seated(body: Body, seat: Seat, deadline: Instant) -> Body {
    let unsent = Arc::new(Mutex::new(Some(Unsent {
        chunk: Bytes::new(),
        rest: body.into_data_stream(),
        _seat: seat,
    })));
    let waker = Arc::new(futures::task::AtomicWaker::new());
    let (expiring, reader) = (Arc::downgrade(&unsent), waker.clone());
    let timer = AbortOnDropHandle::new(tokio::spawn(async move {
        sleep_until(deadline).await;
        if let Some(unsent) = expiring.upgrade() {
            *lock(&unsent) = None;
            reader.wake();
        }
    }));
    Body::from_stream(futures::stream::poll_fn(move |context| {
        let _held = &timer;
        waker.register(context.waker());
        match &mut *lock(&unsent) {
            Some(unsent) => unsent.poll_piece(context),
            None => Poll::Ready(Some(Err(timed_out().into()))),
        }
    }))
}

/// How many long-running requests each user has open.
#[derive(Debug, Default)]
pub(super) struct Streams(Mutex<BTreeMap<SmolStr, u32>>);

/// One of them, until this is dropped.
pub(super) struct Stream {
    all: Arc<Streams>,
    user: SmolStr,
}

impl Streams {
    pub(super) fn open(self: &Arc<Self>, user: &str) -> Result<Stream, ApiError> {
        let user = SmolStr::new(user);
        let mut users = lock(&self.0);
        let open = users.entry(user.clone()).or_default();
        if *open >= STREAMS {
            return Err(too_many(&format!(
                "user {user:?} has {STREAMS} watches and other long-running requests open"
            )));
        }
        *open += 1;
        Ok(Stream {
            all: self.clone(),
            user,
        })
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let mut users = lock(&self.all.0);
        match users.get_mut(&self.user) {
            Some(open) if *open > 1 => *open -= 1,
            Some(_) | None => {
                users.remove(&self.user);
            }
        }
    }
}
