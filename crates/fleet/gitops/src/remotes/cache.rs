//! Downloads remotes in the background, once for all Sources with the same credentials.
//!
//! A build never waits here. It fails while a download is pending, and is repeated afterwards, so a server that hangs
//! occupies no worker.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use clock::MutexExt as _;
use runtime::CancellationToken;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::request::{Fetched, Request};
use crate::fetch::github::Tokens;

/// Longer than any download takes, so that a build's other remotes are still there.
const KEEP_UNUSED: Duration = Duration::from_mins(15);
/// How old a listing or a file may be when an attempt begins.
const MAX_AGE: Duration = Duration::from_secs(60);
const DOWNLOADS_PER_HOST: usize = 8;

struct Entry {
    /// Of the last download, also while the next one runs.
    result: Option<Result<Fetched, String>>,
    done: CancellationToken,
    began: Instant,
    ended: Instant,
    used: Instant,
}

/// The downloads of all Sources.
#[derive(Default)]
pub(crate) struct Cache {
    entries: Mutex<BTreeMap<Request, Entry>>,
    hosts: Mutex<BTreeMap<String, Weak<Semaphore>>>,
    tokens: Tokens,
}

impl Cache {
    fn permits(&self, origin: &str) -> Arc<Semaphore> {
        let mut hosts = self.hosts.locked();
        hosts.retain(|_, it| it.strong_count() > 0);
        let permits = hosts
            .get(origin)
            .and_then(Weak::upgrade)
            .unwrap_or_else(|| Semaphore::new(DOWNLOADS_PER_HOST).into());
        hosts.insert(origin.to_owned(), Arc::downgrade(&permits));
        permits
    }

    pub(crate) fn evict_unused(&self) {
        self.entries
            .locked()
            .retain(|_, it| !it.done.is_cancelled() || it.used.max(it.ended).elapsed() < KEEP_UNUSED);
    }

    async fn download(self: Arc<Self>, request: Request, permits: Arc<Semaphore>) {
        let _permit = permits.acquire().await;
        let result = request.clone().send(&self.tokens).await;
        if let Some(entry) = self.entries.locked().get_mut(&request) {
            (entry.result, entry.ended) = (Some(result), Instant::now());
            entry.done.cancel();
        }
    }
}

/// The builds of one commit, until one has no download left to wait for.
#[derive(Clone)]
pub(crate) struct Attempt {
    cache: Arc<Cache>,
    /// What can change must have been requested after this.
    since: Instant,
    /// A download that failed before this is repeated.
    retries_before: Option<Instant>,
    pending: Arc<Mutex<Vec<CancellationToken>>>,
}

impl Default for Attempt {
    fn default() -> Self {
        Self::new(&Arc::default(), Instant::now(), Instant::now())
    }
}

impl Attempt {
    pub(crate) fn new(cache: &Arc<Cache>, began: Instant, since: Instant) -> Self {
        Self {
            cache: Arc::clone(cache),
            since: began.checked_sub(MAX_AGE).map_or(since, |it| it.max(since)),
            retries_before: Some(began),
            pending: Arc::default(),
        }
    }

    /// Does not wait for a remote that is known to be down.
    pub(crate) fn without_retries(self) -> Self {
        Self {
            retries_before: None,
            ..self
        }
    }

    /// Returns `None` while the download is pending.
    pub(super) fn get(&self, request: Request, origin: &str) -> Option<Result<Fetched, String>> {
        let (mut entries, now) = (self.cache.entries.locked(), Instant::now());
        let mut known = entries.get_mut(&request);
        if let Some(entry) = &mut known {
            let is_done = entry.done.is_cancelled();
            entry.used = now;
            let is_usable = match &entry.result {
                Some(Ok(Fetched::Commit(..))) => true,
                Some(Ok(_)) => entry.began >= self.since && is_done,
                Some(Err(_)) => Some(entry.ended) >= self.retries_before,
                None => false,
            };
            if is_usable {
                return entry.result.clone();
            } else if !is_done {
                self.pending.locked().push(entry.done.clone());
                return None;
            }
        }
        let (result, ended) = known.map_or((None, now), |it| (it.result.take(), it.ended));
        let done = CancellationToken::new();
        self.pending.locked().push(done.clone());
        entries.insert(
            request.clone(),
            Entry {
                result,
                done,
                began: now,
                ended,
                used: now,
            },
        );
        tokio::spawn(Arc::clone(&self.cache).download(request, self.cache.permits(origin)));
        None
    }

    /// Returns an attempt that is pending only for its own downloads.
    pub(super) fn fork(&self) -> Self {
        Self {
            pending: Arc::default(),
            ..self.clone()
        }
    }

    /// Becomes pending until the first of these forks has its downloads.
    pub(crate) fn await_any(&self, forks: Vec<Self>) {
        let done = CancellationToken::new();
        self.pending.locked().extend(forks.first().map(|_| done.clone()));
        for fork in forks {
            let done = done.clone();
            tokio::spawn(async move {
                done.run_until_cancelled(fork.wait()).await;
                done.cancel();
            });
        }
    }

    pub(crate) fn is_pending(&self) -> bool {
        !self.pending.locked().is_empty()
    }

    /// Waits for the downloads that builds have asked for.
    pub(crate) async fn wait(&self) {
        let pending = std::mem::take(&mut *self.pending.locked());
        for done in pending {
            done.cancelled().await;
        }
    }
}
