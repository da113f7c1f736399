//! Counts the response bytes that each user has not read yet, and stops sending to a user who is over the limit.
//! Without the limit, memory use would be unbounded, because a connection buffers every chunk until its client reads
//! it.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use clock::MutexExt as _;
use http_body::{Frame, SizeHint};
use kube_http::body::{Body, BoxError};
use kube_http::bulk::with_guard;
use machinery::ApiError;
use smol_str::SmolStr;
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;

use super::too_many_requests;

/// At this many unread bytes, a user's new requests are rejected and streaming responses pause.
const MAX_UNREAD_BYTES: usize = 64 << 20;
/// The bytes charged per chunk for the state of its stream.
const CHUNK_OVERHEAD_BYTES: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct ResponseBacklog {
    bytes: Mutex<BTreeMap<SmolStr, usize>>,
    /// Notified when a user drops below the limit.
    below_limit: Arc<Notify>,
}

/// The user that a response is charged to.
#[derive(Debug, Clone)]
pub(crate) struct BacklogAccount {
    backlog: Arc<ResponseBacklog>,
    user: SmolStr,
}

impl ResponseBacklog {
    /// Returns the user's account, or 429 if the user is at the limit.
    pub(super) fn account(self: &Arc<Self>, user: &str) -> Result<BacklogAccount, ApiError> {
        let account = BacklogAccount {
            backlog: self.clone(),
            user: user.into(),
        };
        if account.is_over_limit() {
            let why = format!(
                "user {user:?} has not read {} MiB of responses",
                MAX_UNREAD_BYTES >> 20
            );
            return Err(too_many_requests(&why));
        }
        Ok(account)
    }
}

impl BacklogAccount {
    /// Wraps a body so that each chunk is charged until the connection drops it.
    pub(crate) fn charge_body(self, body: Body) -> Body {
        Body::new(CountedBody {
            body,
            account: self,
            below_limit: None,
        })
    }

    fn is_over_limit(&self) -> bool {
        self.backlog.bytes.locked().get(&self.user) >= Some(&MAX_UNREAD_BYTES)
    }

    fn charge(&self, chunk: Bytes) -> Bytes {
        let (account, bytes) = (self.clone(), CHUNK_OVERHEAD_BYTES + chunk.len());
        *self.backlog.bytes.locked().entry(self.user.clone()).or_default() += bytes;
        with_guard(chunk, Charge { account, bytes })
    }
}

/// Bytes charged to a user until this is dropped.
struct Charge {
    account: BacklogAccount,
    bytes: usize,
}

impl Drop for Charge {
    fn drop(&mut self) {
        let BacklogAccount { backlog, user } = &self.account;
        let mut users = backlog.bytes.locked();
        let before = users.remove(user).unwrap_or(self.bytes);
        let remaining = before - self.bytes;
        if remaining > 0 {
            users.insert(user.clone(), remaining);
        }
        drop(users);
        if remaining < MAX_UNREAD_BYTES && MAX_UNREAD_BYTES <= before {
            backlog.below_limit.notify_waiters();
        }
    }
}

struct CountedBody {
    body: Body,
    account: BacklogAccount,
    below_limit: Option<Pin<Box<OwnedNotified>>>,
}

impl http_body::Body for CountedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Self {
            body,
            account,
            below_limit,
        } = self.get_mut();
        // Pause only streaming bodies. A body of known size is already in memory, so pausing it would save nothing and
        // would keep its bytes from being counted.
        while body.size_hint().exact().is_none() && account.is_over_limit() {
            // Register before rechecking the limit, to avoid a lost wakeup.
            let next = || Box::pin(account.backlog.below_limit.clone().notified_owned());
            if let Some(below_limit) = below_limit {
                ready!(below_limit.as_mut().poll(context));
            }
            *below_limit = Some(next());
        }
        *below_limit = None;
        let frame = Pin::new(body).poll_frame(context);
        frame.map_ok(|frame| frame.map_data(|chunk| account.charge(chunk)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
