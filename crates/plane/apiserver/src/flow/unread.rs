//! What was made for each user and is not sent yet. A connection takes any chunk that it is given and keeps it for as long
//! as its client does not read, so a user who has too much of that gets nothing new.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use machinery::ApiError;
use rest::body::{Body, BoxError};
use rest::bulk::with_guard;
use smol_str::SmolStr;
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;

use super::{lock, too_many};

/// With so many bytes unread a user's requests are refused, and the answers that go on wait.
const LIMIT: usize = 64 << 20;
/// What a chunk counts besides its bytes: the stream that waits with it.
const OVERHEAD: usize = 1_024;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Unread {
    bytes: Mutex<BTreeMap<SmolStr, usize>>,
    /// Somebody is below the limit again.
    relieved: Arc<Notify>,
}

/// Whom an answer counts for.
#[derive(Debug, Clone)]
pub(crate) struct Reader {
    all: Arc<Unread>,
    user: SmolStr,
}

impl Unread {
    /// # Errors
    /// 429 if the user is at the limit.
    pub(super) fn reader(self: &Arc<Self>, user: &str) -> Result<Reader, ApiError> {
        let reader = Reader {
            all: self.clone(),
            user: user.into(),
        };
        if reader.is_behind() {
            let why = format!("user {user:?} has not read {} MiB of answers", LIMIT >> 20);
            return Err(too_many(&why));
        }
        Ok(reader)
    }
}

impl Reader {
    /// The same body, whose chunks count until the connection lets go of them.
    pub(crate) fn count(self, body: Body) -> Body {
        Body::new(Counted {
            body,
            reader: self,
            relieved: None,
        })
    }

    fn is_behind(&self) -> bool {
        lock(&self.all.bytes).get(&self.user) >= Some(&LIMIT)
    }

    fn owe(&self, chunk: Bytes) -> Bytes {
        let (reader, bytes) = (self.clone(), OVERHEAD + chunk.len());
        *lock(&self.all.bytes).entry(self.user.clone()).or_default() += bytes;
        with_guard(chunk, Debt { reader, bytes })
    }
}

/// Bytes that count until this is dropped.
struct Debt {
    reader: Reader,
    bytes: usize,
}

impl Drop for Debt {
    fn drop(&mut self) {
        let Reader { all, user } = &self.reader;
        let mut users = lock(&all.bytes);
        let before = users.remove(user).unwrap_or(self.bytes);
        let left = before - self.bytes;
        if left > 0 {
            users.insert(user.clone(), left);
        }
        drop(users);
        if left < LIMIT && LIMIT <= before {
            all.relieved.notify_waiters();
        }
    }
}

struct Counted {
    body: Body,
    reader: Reader,
    relieved: Option<Pin<Box<OwnedNotified>>>,
}

impl http_body::Body for Counted {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Self {
            body,
            reader,
            relieved,
        } = self.get_mut();
        // What has a known size is made already: waiting would only keep it uncounted.
        while body.size_hint().exact().is_none() && reader.is_behind() {
            // Made before the next look, so that no relief is slept through.
            let next = || Box::pin(reader.all.relieved.clone().notified_owned());
            if let Some(relieved) = relieved {
                ready!(relieved.as_mut().poll(context));
            }
            *relieved = Some(next());
        }
        *relieved = None;
        let frame = Pin::new(body).poll_frame(context);
        frame.map_ok(|frame| frame.map_data(|chunk| reader.owe(chunk)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
