//! The controller runtime: events enqueue keys in a deduplicating queue, and a bounded number are reconciled
//! concurrently. A key never runs twice at once; if it changes meanwhile, it is requeued.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use clock::{Backoff, Env};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use machinery::ApiError;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::reflector::WatchEvent;

/// The number of concurrent reconciles: enough to share the store's fsyncs.
const CONCURRENCY: usize = 32;

/// Whether to requeue a key after a reconcile.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Requeue {
    /// Wait for the next change.
    No,
    /// Requeue with exponential backoff.
    Backoff,
    /// Requeue after this delay.
    After(Duration),
}

/// Maps watch events to keys, and reconciles them.
pub(super) trait Controller: Send + Sync + 'static {
    /// The work queue key.
    type Key: Ord + Clone + Debug + Send + Sync + 'static;

    /// The controller's name in logs.
    const NAME: &'static str;
    /// Whether [`Self::observe`] reads more than keys and indexed metadata.
    const OBSERVES_JSON: bool = true;

    /// Handles a watch event, and appends the keys to reconcile to `dirty`.
    fn observe(&self, event: &WatchEvent, dirty: &mut Vec<Self::Key>);

    /// Reconciles one key, and enqueues any other affected keys.
    fn reconcile(
        &self,
        key: &Self::Key,
        dirty: &mut Vec<Self::Key>,
    ) -> impl Future<Output = Result<Requeue, ApiError>> + Send;
}

/// The ready, running and delayed keys. Pure: the caller supplies the time.
#[derive(Debug)]
struct WorkQueue<K> {
    ready: BTreeSet<(u64, K)>,
    /// The position of each key in `ready`.
    positions: BTreeMap<K, u64>,
    next_position: u64,
    delayed: BTreeSet<(Instant, K)>,
    /// The due time of each key in `delayed`.
    due: BTreeMap<K, Instant>,
    running: BTreeSet<K>,
    /// Running keys to requeue once they are done.
    dirty_while_running: BTreeSet<K>,
    backoffs: BTreeMap<K, Backoff>,
}

impl<K: Ord + Clone> WorkQueue<K> {
    fn new() -> Self {
        Self {
            ready: BTreeSet::new(),
            positions: BTreeMap::new(),
            next_position: 0,
            delayed: BTreeSet::new(),
            due: BTreeMap::new(),
            running: BTreeSet::new(),
            dirty_while_running: BTreeSet::new(),
            backoffs: BTreeMap::new(),
        }
    }

    fn add(&mut self, key: K) {
        if self.running.contains(&key) {
            self.dirty_while_running.insert(key);
        } else if !self.positions.contains_key(&key) {
            self.positions.insert(key.clone(), self.next_position);
            self.ready.insert((self.next_position, key));
            self.next_position += 1;
        }
    }

    fn add_at(&mut self, key: &K, at: Instant) {
        self.due.insert(key.clone(), at);
        self.delayed.insert((at, key.clone()));
    }

    fn take(&mut self, now: Instant) -> Option<K> {
        while self.delayed.first().is_some_and(|(at, _)| *at <= now) {
            if let Some((_, key)) = self.delayed.pop_first() {
                self.add(key);
            }
        }
        if self.running.len() >= CONCURRENCY {
            return None;
        }
        let (_, key) = self.ready.pop_first()?;
        self.positions.remove(&key);
        // Cancel the key's delayed requeue, because the reconcile that starts now schedules its own. Otherwise every
        // event would start another series of timers for the same key.
        if let Some(at) = self.due.remove(&key) {
            self.delayed.remove(&(at, key.clone()));
        }
        self.running.insert(key.clone());
        Some(key)
    }

    fn done(&mut self, key: K, next: Requeue, now: Instant, random: u64) {
        self.running.remove(&key);
        match next {
            Requeue::No => {
                self.backoffs.remove(&key);
            }
            Requeue::After(delay) => {
                self.backoffs.remove(&key);
                self.add_at(&key, now + delay);
            }
            Requeue::Backoff => {
                let backoff = self
                    .backoffs
                    .entry(key.clone())
                    .or_insert_with(|| Backoff::new(Duration::from_millis(50), Duration::from_secs(10)));
                let delay = backoff.next_delay(random);
                self.add_at(&key, now + delay);
            }
        }
        if self.dirty_while_running.remove(&key) {
            self.add(key);
        }
    }

    fn next_due_time(&self) -> Option<Instant> {
        self.delayed.first().map(|(at, _)| *at)
    }
}

/// Reconciles incoming keys until the channel closes.
pub(super) async fn run<C: Controller>(
    controller: Arc<C>,
    mut dirty: mpsc::Receiver<C::Key>,
    env: Env,
    shutdown: CancellationToken,
) {
    let mut queue: WorkQueue<C::Key> = WorkQueue::new();
    let mut running = FuturesUnordered::new();
    loop {
        while let Some(key) = queue.take(Instant::now()) {
            let controller = controller.clone();
            running.push(async move {
                let mut dirty = Vec::new();
                let result = controller.reconcile(&key, &mut dirty).await;
                (key, result, dirty)
            });
        }
        let wake = queue.next_due_time();
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            Some((key, result, affected)) = running.next(), if !running.is_empty() => {
                for key in affected {
                    queue.add(key);
                }
                let next = result.unwrap_or_else(|error| {
                    log_error(C::NAME, &key, &error);
                    Requeue::Backoff
                });
                queue.done(key, next, Instant::now(), env.random_u64());
            }
            key = dirty.recv() => {
                let Some(key) = key else { return };
                queue.add(key);
            }
            () = async { tokio::time::sleep_until(wake.unwrap_or_else(Instant::now)).await }, if wake.is_some() => {}
        }
    }
}

fn log_error(controller: &'static str, key: &dyn Debug, error: &ApiError) {
    // A conflict means a concurrent write, which the next reconcile will see.
    if matches!(error.code, 404 | 409) {
        tracing::debug!(controller, ?key, %error, "the object changed during reconcile; retrying");
    } else {
        tracing::warn!(controller, ?key, %error, "reconcile failed; retrying");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn deduplicates_and_serializes_keys() {
        let mut queue = WorkQueue::new();
        let now = Instant::now();
        queue.add("a");
        queue.add("b");
        queue.add("a");
        assert_eq!(queue.take(now), Some("a"));
        queue.add("a");
        assert_eq!(queue.take(now), Some("b"));
        assert_eq!(queue.take(now), None);
        queue.done("a", Requeue::No, now, 0);
        assert_eq!(queue.take(now), Some("a"), "the key was requeued while running");
        queue.done("a", Requeue::After(Duration::from_secs(5)), now, 0);
        assert_eq!(queue.take(now), None);
        assert_eq!(queue.take(now + Duration::from_secs(5)), Some("a"));
    }

    #[tokio::test(start_paused = true)]
    async fn retries_back_off() {
        let mut queue = WorkQueue::new();
        let mut now = Instant::now();
        queue.add("a");
        let mut last = Duration::ZERO;
        for _ in 0..6 {
            assert_eq!(queue.take(now), Some("a"));
            queue.done("a", Requeue::Backoff, now, 0);
            let wake = queue.next_due_time().unwrap();
            assert!(wake - now > last);
            last = wake - now;
            now = wake;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn last_reconcile_sets_the_requeue_time() {
        let mut queue = WorkQueue::new();
        let now = Instant::now();
        for seconds in [5, 7] {
            queue.add("a");
            assert_eq!(queue.take(now), Some("a"));
            queue.done("a", Requeue::After(Duration::from_secs(seconds)), now, 0);
        }
        assert_eq!(queue.next_due_time(), Some(now + Duration::from_secs(7)));
    }

    #[tokio::test(start_paused = true)]
    async fn limits_concurrency() {
        let mut queue = WorkQueue::new();
        for key in 0..100 {
            queue.add(key);
        }
        let now = Instant::now();
        let mut count = 0;
        while queue.take(now).is_some() {
            count += 1;
        }
        assert_eq!(count, CONCURRENCY);
    }
}
