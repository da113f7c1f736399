//! Records requests and their outcomes as `audit.k8s.io/v1` events. The entry type is [`Auditor`].
//!
//! A request's record is task-local, so any code can add to it through the functions here; they do nothing if the
//! request is not audited. Requests never wait for the disk.

mod file;
mod policy;
mod record;

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use clock::{Env, MutexExt as _};
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response};
use http_body::{Frame, SizeHint};
use kube_http::body::{Body, BoxError};
use kube_http::bulk::BulkLimiter;
use kube_http::throttled_log::ThrottledLog;
use kube_http::user::{Caller, UserInfo};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Registry;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

pub use file::{LogFile, Rotation};
pub(crate) use policy::Level;
pub use policy::{Policy, PolicyError};
use record::AuditRecord;

/// The maximum size of the events that wait to be written. Request and response objects are included in events only up
/// to half of this limit, so that large objects do not cause whole events to be dropped.
const BACKLOG_BYTES: usize = 16 << 20;
const AUDIT_ID: &str = "audit-id";
/// The maximum length of a client-supplied audit ID.
const MAX_AUDIT_ID_BYTES: usize = 64;

tokio::task_local! {
    static RECORD: SharedRecord;
}

/// Generates audit events for requests according to a policy.
#[derive(Debug)]
pub struct Auditor {
    policy: Policy,
    env: Env,
    is_secret_extra: fn(&str) -> bool,
    lines: mpsc::UnboundedSender<EventLine>,
    backlog_capacity: Arc<Semaphore>,
    emitted: AtomicU64,
    dropped: AtomicU64,
    error_log: ThrottledLog,
}

/// A queued event. It counts against the backlog until it is dropped.
#[derive(Debug)]
pub struct EventLine {
    /// JSON, and a line feed.
    pub text: Box<[u8]>,
    _permit: OwnedSemaphorePermit,
}

/// The events of an [`Auditor`].
pub type EventReceiver = mpsc::UnboundedReceiver<EventLine>;

impl Auditor {
    /// Returns an auditor and its event receiver. `is_secret_extra` identifies the keys of a user's extras that hold
    /// credentials.
    pub fn new(policy: Policy, env: Env, is_secret_extra: fn(&str) -> bool) -> (Arc<Self>, EventReceiver) {
        let (lines, receiver) = mpsc::unbounded_channel();
        let auditor = Self {
            policy,
            env,
            is_secret_extra,
            lines,
            backlog_capacity: Arc::new(Semaphore::new(BACKLOG_BYTES)),
            emitted: AtomicU64::new(0),
            dropped: AtomicU64::new(0),
            error_log: ThrottledLog::default(),
        };
        (Arc::new(auditor), receiver)
    }

    /// The auditor's counters, for `/metrics`.
    pub fn metrics(&self) -> String {
        let counter = |count: &AtomicU64| ConstCounter::new(count.load(Ordering::Relaxed));
        let mut registry = Registry::with_prefix("apiserver_audit");
        registry.register("event", "Audit events generated", counter(&self.emitted));
        registry.register("error", "Audit events dropped", counter(&self.dropped));
        kube_http::metrics::to_text(&registry)
    }

    /// Records a request and the result of `respond`, even if the client does not wait for it.
    pub(crate) fn audit_request<'a, F>(
        self: &Arc<Self>,
        mut request: Request<Body>,
        caller: Caller,
        respond: impl FnOnce(Request<Body>, Caller) -> F,
    ) -> BoxFuture<'a, Response<Body>>
    where
        F: Future<Output = Response<Body>> + Send + 'a,
    {
        let client_id = request
            .headers()
            .get(AUDIT_ID)
            .filter(|id| (1..=MAX_AUDIT_ID_BYTES).contains(&id.len()));
        let id = client_id
            .cloned()
            .unwrap_or_else(|| HeaderValue::try_from(self.env.uuid()).expect("a UUID is ASCII"));
        // Proxy targets record the request under the same audit ID.
        request.headers_mut().insert(AUDIT_ID, id.clone());
        let record = SharedRecord(Arc::new(Mutex::new(AuditRecord::new(
            self.clone(),
            &request,
            &caller,
        ))));
        let respond = kube_http::read::OBSERVER.scope(
            |user, body| Box::pin(record_request_body(user, body)),
            Box::pin(respond(request, caller)),
        );
        let respond = RECORD.scope(record.clone(), respond);
        Box::pin(async move {
            let mut response = respond.await;
            response.headers_mut().insert(AUDIT_ID, id);
            record.lock().record_response_head(&response);
            response.map(|body| Body::new(AuditedBody { body, record }))
        })
    }

    fn has_capacity_for_objects(&self, bytes: usize) -> bool {
        self.backlog_capacity.available_permits() >= BACKLOG_BYTES / 2 + bytes
    }

    fn send(&self, text: Box<[u8]>) {
        self.emitted.fetch_add(1, Ordering::Relaxed);
        let size = u32::try_from(text.len()).unwrap_or(u32::MAX);
        let backlog_capacity = self.backlog_capacity.clone().try_acquire_many_owned(size);
        if !backlog_capacity.is_ok_and(|_permit| self.lines.send(EventLine { text, _permit }).is_ok()) {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            self.error_log.warn(
                "dropping audit events",
                &"the audit log's queue is full or closed",
            );
        }
    }
}

#[derive(Clone)]
struct SharedRecord(Arc<Mutex<AuditRecord>>);

impl SharedRecord {
    fn lock(&self) -> MutexGuard<'_, AuditRecord> {
        self.0.locked()
    }
}

fn update_record(change: impl FnOnce(&mut AuditRecord)) {
    RECORD.try_with(|record| change(&mut record.lock())).ok();
}

/// Records the current request's authenticated user.
pub(crate) fn record_user(user: &UserInfo) {
    update_record(|record| record.record_user(user));
}

/// Records the impersonated user.
pub(crate) fn record_impersonation(user: &UserInfo) {
    update_record(|record| record.record_impersonation(user));
}

/// Decodes and records the request body.
async fn record_request_body(user: &str, body: &[u8]) {
    static LARGE_BODY_LIMITER: LazyLock<BulkLimiter> = LazyLock::new(BulkLimiter::default);
    if let Ok(record) = RECORD.try_with(SharedRecord::clone) {
        LARGE_BODY_LIMITER
            .run(user, body.len(), async {
                record.lock().record_request_body(body)
            })
            .await;
    }
}

/// Records that the handler panicked.
pub(crate) fn record_panic() {
    update_record(AuditRecord::record_panic);
}

/// Adds an audit annotation. The first value for a key wins.
pub(crate) fn annotate(key: &str, value: &str) {
    annotate_at_level(Level::None, key, value);
}

/// Like [`annotate`], but only if the request is audited at `level` or above.
pub(crate) fn annotate_at_level(level: Level, key: &str, value: &str) {
    update_record(|record| record.annotate(level, key, value));
}

/// A response body that completes the audit record when it ends.
struct AuditedBody {
    body: Body,
    record: SharedRecord,
}

impl http_body::Body for AuditedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(data) = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            self.record.lock().record_response_chunk(data);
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
