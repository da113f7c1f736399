//! The audit log: who asked what, and what came of it, as `audit.k8s.io/v1` events. The entry type is [`Auditor`].
//!
//! The record of a request belongs to the task that answers it, so that whatever learns something about it says so through
//! a function here; where nothing is audited these do nothing. No request waits for the disk.

mod file;
mod policy;
mod record;

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use clock::Env;
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response};
use http_body::{Frame, SizeHint};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Registry;
use rest::body::{Body, BoxError};
use rest::bulk::BulkLimiter;
use rest::throttled_log::ThrottledLog;
use rest::user::{Caller, UserInfo};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

pub use file::{LogFile, Rotation};
pub(crate) use policy::Level;
pub use policy::{Policy, PolicyError};
use record::Record;

/// How many bytes of events may wait for the disk. Objects get half of it, so that they crowd out no event.
const BACKLOG: usize = 16 << 20;
const AUDIT_ID: &str = "audit-id";
/// A client's own id of a request is taken up to this length.
const ID_LIMIT: usize = 64;

tokio::task_local! {
    static RECORD: Shared;
}

/// Makes events of requests, as a policy says.
#[derive(Debug)]
pub struct Auditor {
    policy: Policy,
    env: Env,
    is_secret: fn(&str) -> bool,
    lines: mpsc::UnboundedSender<Line>,
    room: Arc<Semaphore>,
    made: AtomicU64,
    lost: AtomicU64,
    complaint: ThrottledLog,
}

/// An event on its way to the log. It takes room in the backlog until it is dropped.
#[derive(Debug)]
pub struct Line {
    /// JSON, and a line feed.
    pub text: Box<[u8]>,
    _room: OwnedSemaphorePermit,
}

/// The events of an [`Auditor`].
pub type Lines = mpsc::UnboundedReceiver<Line>;

impl Auditor {
    /// An auditor and its events. `is_secret` knows the keys of a user's extras that hold credentials.
    pub fn new(policy: Policy, env: Env, is_secret: fn(&str) -> bool) -> (Arc<Self>, Lines) {
        let (lines, receiver) = mpsc::unbounded_channel();
        let auditor = Self {
            policy,
            env,
            is_secret,
            lines,
            room: Arc::new(Semaphore::new(BACKLOG)),
            made: AtomicU64::new(0),
            lost: AtomicU64::new(0),
            complaint: ThrottledLog::default(),
        };
        (Arc::new(auditor), receiver)
    }

    /// Its counters, for `/metrics`.
    pub fn metrics(&self) -> String {
        let counter = |count: &AtomicU64| ConstCounter::new(count.load(Ordering::Relaxed));
        let mut registry = Registry::with_prefix("apiserver_audit");
        registry.register("event", "Audit events that were made", counter(&self.made));
        registry.register("error", "Audit events that were lost", counter(&self.lost));
        rest::metrics::to_text(&registry)
    }

    /// Records a request and what `answer` makes of it, also if the client does not wait for that.
    pub(crate) fn observe<'a, F>(
        self: &Arc<Self>,
        mut request: Request<Body>,
        caller: Caller,
        answer: impl FnOnce(Request<Body>, Caller) -> F,
    ) -> BoxFuture<'a, Response<Body>>
    where
        F: Future<Output = Response<Body>> + Send + 'a,
    {
        let given = request
            .headers()
            .get(AUDIT_ID)
            .filter(|id| (1..=ID_LIMIT).contains(&id.len()));
        let id = given
            .cloned()
            .unwrap_or_else(|| HeaderValue::try_from(self.env.uuid()).expect("a UUID is ASCII"));
        // Whoever the request is passed on to records it under the same id.
        request.headers_mut().insert(AUDIT_ID, id.clone());
        let record = Shared(Arc::new(Mutex::new(Record::new(self.clone(), &request, &caller))));
        let answer = rest::read::OBSERVER.scope(
            |user, body| Box::pin(received(user, body)),
            Box::pin(answer(request, caller)),
        );
        let answer = RECORD.scope(record.clone(), answer);
        Box::pin(async move {
            let mut response = answer.await;
            response.headers_mut().insert(AUDIT_ID, id);
            record.lock().answered(&response);
            response.map(|body| Body::new(Observed { body, record }))
        })
    }

    fn has_room_for_objects(&self, bytes: usize) -> bool {
        self.room.available_permits() >= BACKLOG / 2 + bytes
    }

    fn send(&self, text: Box<[u8]>) {
        self.made.fetch_add(1, Ordering::Relaxed);
        let size = u32::try_from(text.len()).unwrap_or(u32::MAX);
        let room = self.room.clone().try_acquire_many_owned(size);
        if !room.is_ok_and(|_room| self.lines.send(Line { text, _room }).is_ok()) {
            self.lost.fetch_add(1, Ordering::Relaxed);
            self.complaint
                .warn("audit events are lost", &"the log does not take them");
        }
    }
}

#[derive(Clone)]
struct Shared(Arc<Mutex<Record>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Record> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn note(change: impl FnOnce(&mut Record)) {
    RECORD.try_with(|record| change(&mut record.lock())).ok();
}

/// Says whose the running request is.
pub(crate) fn authenticated(user: &UserInfo) {
    note(|record| record.authenticated(user));
}

/// Says for whom it acts.
pub(crate) fn impersonated(user: &UserInfo) {
    note(|record| record.impersonated(user));
}

/// Shows its body, which is decoded for that.
async fn received(user: &str, body: &[u8]) {
    static BULK: LazyLock<BulkLimiter> = LazyLock::new(BulkLimiter::default);
    if let Ok(record) = RECORD.try_with(Shared::clone) {
        BULK.run(user, body.len(), async { record.lock().received(body) })
            .await;
    }
}

/// Says that its handler panicked.
pub(crate) fn panicked() {
    note(Record::panicked);
}

/// Adds an annotation to its events. The first value of a key stays.
pub(crate) fn annotate(key: &str, value: &str) {
    annotate_from(Level::None, key, value);
}

/// The same for what tells more than lower levels may.
pub(crate) fn annotate_from(level: Level, key: &str, value: &str) {
    note(|record| record.annotate(level, key, value));
}

/// The body of an answer, with which the record ends.
struct Observed {
    body: Body,
    record: Shared,
}

impl http_body::Body for Observed {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(data) = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            self.record.lock().sent(data);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests;
