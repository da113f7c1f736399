//! A controller's work queue, with the semantics of client-go's `workqueue`: items are deduplicated, processed by one
//! worker at a time, and retried with exponential backoff. It uses Tokio's clock, so a paused runtime makes it
//! deterministic.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use clock::MutexExt as _;
use futures::future::BoxFuture;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::controller::QueueMetrics;

/// While the queue is busy, one in this many items comes from the backlog.
const BACKLOG_SHARE: u64 = 8;

/// Back-off of failing items.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueOptions {
    /// Delay after the first failure; it doubles with each further one. Default 5 ms.
    pub base: Duration,
    /// The longest delay. Default 1000 s, as client-go's.
    pub max: Duration,
}

impl Default for QueueOptions {
    fn default() -> Self {
        Self {
            base: Duration::from_millis(5),
            max: Duration::from_secs(1_000),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// Nothing is left to do until something changes.
    Done,
    /// Retry with backoff.
    Retry,
    /// Requeue after this delay, and reset the backoff.
    After(Duration),
}

/// The function that processes an item. It is boxed so that the loop around it is compiled once for each type of key,
/// and not once for each controller.
pub(crate) type WorkFn<'a, K, T> = Box<dyn Fn(K) -> BoxFuture<'a, T> + Send + Sync + 'a>;

pub(crate) fn box_work<'a, K, R: Future + Send + 'a>(
    work: impl Fn(K) -> R + Send + Sync + 'a,
) -> WorkFn<'a, K, R::Output> {
    Box::new(move |item| Box::pin(work(item)))
}

/// A de-duplicating, delaying, rate-limiting queue. Clones share it.
pub struct Queue<K> {
    shared: Arc<Shared<K>>,
}

impl<K> Clone for Queue<K> {
    fn clone(&self) -> Self {
        Self {
            shared: self.shared.clone(),
        }
    }
}

impl<K> fmt::Debug for Queue<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Queue")
    }
}

struct Shared<K> {
    options: QueueOptions,
    state: Mutex<State<K>>,
    changed: Notify,
}

/// Items in groups that take turns. Each group is first in, first out.
struct RoundRobin<K> {
    group_of: fn(&K) -> String,
    /// None is empty.
    groups: BTreeMap<String, VecDeque<K>>,
    /// The keys of `groups`, the next one first.
    turns: VecDeque<String>,
}

impl<K> RoundRobin<K> {
    fn new() -> Self {
        Self {
            group_of: |_| String::new(),
            groups: BTreeMap::new(),
            turns: VecDeque::new(),
        }
    }

    fn push_back(&mut self, item: K) {
        let group = self.groups.entry((self.group_of)(&item));
        let items = group.or_insert_with_key(|name| {
            self.turns.push_back(name.clone());
            VecDeque::new()
        });
        items.push_back(item);
    }

    fn pop_front(&mut self) -> Option<K> {
        let name = self.turns.pop_front()?;
        let items = self.groups.get_mut(&name)?;
        let item = items.pop_front();
        if items.is_empty() {
            self.groups.remove(&name);
        } else {
            self.turns.push_back(name);
        }
        item
    }

    fn retain(&mut self, keep: impl Fn(&K) -> bool) {
        self.groups.retain(|_, items| {
            items.retain(&keep);
            !items.is_empty()
        });
        self.turns.retain(|it| self.groups.contains_key(it));
    }

    fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }
}

struct State<K> {
    /// Waiting for a worker.
    ready: RoundRobin<K>,
    /// Items with a lower priority than those in `ready`.
    backlog: RoundRobin<K>,
    in_backlog: BTreeSet<K>,
    /// The number of items taken so far.
    taken_count: u64,
    /// Items in `ready` or re-added during processing, with the time they were added.
    dirty: BTreeMap<K, Instant>,
    /// Items being processed, with their start time.
    processing: BTreeMap<K, Instant>,
    /// Items by due time, with a sequence number that orders equal times.
    delayed: BTreeMap<(Instant, u64), K>,
    /// Each delayed item's key in `delayed`.
    delayed_keys: BTreeMap<K, (Instant, u64)>,
    failures: BTreeMap<K, u32>,
    sequence: u64,
    closed: bool,
    metrics: Option<QueueMetrics>,
}

impl<K: Ord + Clone> State<K> {
    fn add(&mut self, item: K) {
        if self.closed || self.dirty.contains_key(&item) {
            return;
        }
        self.dirty.insert(item.clone(), Instant::now());
        if let Some(metrics) = &self.metrics {
            metrics.record_added();
        }
        if !self.processing.contains_key(&item) {
            self.ready.push_back(item);
        }
    }

    fn add_to_backlog(&mut self, item: K) {
        if self.in_backlog.insert(item.clone()) {
            self.backlog.push_back(item);
        }
    }

    fn add_at(&mut self, item: K, due: Instant) {
        if self.closed {
            return;
        }
        if let Some(metrics) = &self.metrics {
            metrics.record_retried();
        }
        if let Some(at) = self.delayed_keys.get(&item).copied() {
            if at.0 <= due {
                return;
            }
            self.delayed.remove(&at);
        }
        self.sequence += 1;
        let at = (due, self.sequence);
        self.delayed.insert(at, item.clone());
        self.delayed_keys.insert(item, at);
    }

    fn enqueue_due(&mut self, now: Instant) {
        while let Some(entry) = self.delayed.first_entry() {
            if entry.key().0 > now {
                return;
            }
            let item = entry.remove();
            self.delayed_keys.remove(&item);
            self.add(item);
        }
    }

    fn take(&mut self) -> Option<K> {
        self.taken_count += 1;
        let mut is_backlog_turn = self.taken_count.is_multiple_of(BACKLOG_SHARE);
        while (std::mem::take(&mut is_backlog_turn) || self.ready.is_empty())
            && let Some(item) = self.backlog.pop_front()
        {
            self.in_backlog.remove(&item);
            self.add(item);
        }
        let item = self.ready.pop_front()?;
        let now = Instant::now();
        if let (Some(added), Some(metrics)) = (self.dirty.remove(&item), &self.metrics) {
            metrics.record_started(added, now);
        }
        self.processing.insert(item.clone(), now);
        Some(item)
    }

    fn finish(&mut self, item: &K) {
        if let (Some(started), Some(metrics)) = (self.processing.remove(item), &self.metrics) {
            metrics.record_finished(started);
        }
        if self.dirty.contains_key(item) {
            self.ready.push_back(item.clone());
        }
    }
}

impl<K: Ord + Clone> Default for Queue<K> {
    fn default() -> Self {
        Self::new(QueueOptions::default())
    }
}

impl<K: Ord + Clone> Queue<K> {
    pub fn new(options: QueueOptions) -> Self {
        Self::with_metrics(options, None)
    }

    pub(crate) fn with_metrics(options: QueueOptions, metrics: Option<QueueMetrics>) -> Self {
        Self {
            shared: Arc::new(Shared {
                options,
                state: Mutex::new(State {
                    ready: RoundRobin::new(),
                    backlog: RoundRobin::new(),
                    in_backlog: BTreeSet::new(),
                    taken_count: 0,
                    dirty: BTreeMap::new(),
                    processing: BTreeMap::new(),
                    delayed: BTreeMap::new(),
                    delayed_keys: BTreeMap::new(),
                    failures: BTreeMap::new(),
                    sequence: 0,
                    closed: false,
                    metrics,
                }),
                changed: Notify::new(),
            }),
        }
    }

    /// Has the groups that `group_of` names take turns, so that an item waits for at most one item of each other group.
    /// By default, all items are one group.
    #[must_use]
    pub fn with_groups(self, group_of: fn(&K) -> String) -> Self {
        let mut state = self.state();
        (state.ready.group_of, state.backlog.group_of) = (group_of, group_of);
        drop(state);
        self
    }

    fn state(&self) -> MutexGuard<'_, State<K>> {
        self.shared.state.locked()
    }

    /// Adds an item unless it is already queued. An item being processed is requeued when it is done.
    pub fn add(&self, item: K) {
        self.state().add(item);
        self.shared.changed.notify_waiters();
    }

    /// Adds an item with low priority, unless it is already in the backlog.
    pub fn add_to_backlog(&self, item: K) {
        self.state().add_to_backlog(item);
        self.shared.changed.notify_waiters();
    }

    /// Moves the given items to the low-priority backlog, in the given order. Items that are not queued are skipped.
    /// Use it after enqueuing many items, so that items added later do not have to wait for all of them.
    pub fn defer(&self, items: impl IntoIterator<Item = K>) {
        let state = &mut *self.state();
        for item in items {
            let was_delayed = state
                .delayed_keys
                .remove(&item)
                .and_then(|it| state.delayed.remove(&it))
                .is_some();
            let was_ready = state.dirty.remove(&item).is_some();
            state
                .metrics
                .iter()
                .filter(|_| was_ready)
                .for_each(QueueMetrics::record_removed);
            if was_delayed || was_ready {
                state.add_to_backlog(item);
            }
        }
        state.ready.retain(|it| state.dirty.contains_key(it));
        self.shared.changed.notify_waiters();
    }

    /// Adds an item after a delay. The earliest of several due times wins.
    pub fn add_after(&self, item: K, delay: Duration) {
        if delay.is_zero() {
            return self.add(item);
        }
        self.state().add_at(item, Instant::now() + delay);
        self.shared.changed.notify_waiters();
    }

    /// Adds an item after a delay that doubles each time, until [`Queue::forget`].
    pub fn add_rate_limited(&self, item: K) {
        let QueueOptions { base, max } = self.shared.options;
        let delay = {
            let mut state = self.state();
            let failures = state.failures.entry(item.clone()).or_default();
            let delay = clock::backoff::doubled(base, *failures, max);
            *failures = failures.saturating_add(1);
            delay
        };
        self.add_after(item, delay);
    }

    /// Forgets an item's failures: call it after a success.
    pub fn forget(&self, item: &K) {
        self.state().failures.remove(item);
    }

    /// Returns the number of consecutive [`Queue::add_rate_limited`] calls for an item.
    pub fn failures(&self, item: &K) -> u32 {
        self.state().failures.get(item).copied().unwrap_or(0)
    }

    /// Returns the number of items ready for a worker.
    pub fn len(&self) -> usize {
        self.state().ready.groups.values().map(VecDeque::len).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.state().ready.is_empty()
    }

    /// Returns whether no item is ready, delayed or being processed.
    pub fn is_idle(&self) -> bool {
        let state = self.state();
        state.ready.is_empty()
            && state.backlog.is_empty()
            && state.delayed.is_empty()
            && state.processing.is_empty()
    }

    /// Closes the queue: pending and future [`Queue::get`] calls return `None`, and additions are ignored.
    pub fn close(&self) {
        self.state().closed = true;
        self.shared.changed.notify_waiters();
    }

    /// Waits for the next item, or returns `None` once the queue is closed. Call [`Queue::done`] after processing it.
    pub async fn get(&self) -> Option<K> {
        loop {
            let mut changed = std::pin::pin!(self.shared.changed.notified());
            // Register before checking the state, so that no addition is missed.
            changed.as_mut().enable();
            let next = {
                let mut state = self.state();
                if state.closed {
                    return None;
                }
                state.enqueue_due(Instant::now());
                if let Some(item) = state.take() {
                    return Some(item);
                }
                state.delayed.first_key_value().map(|((due, _), _)| *due)
            };
            match next {
                Some(due) => {
                    tokio::select! {
                        biased;
                        () = changed => {}
                        () = tokio::time::sleep_until(due) => {}
                    }
                }
                None => changed.await,
            }
        }
    }

    /// Marks an item as processed. If it was added meanwhile, it becomes ready again.
    pub fn done(&self, item: &K) {
        self.state().finish(item);
        self.shared.changed.notify_waiters();
    }

    /// Processes items with `workers` concurrent workers until `shutdown`, then waits for those in progress.
    pub(crate) async fn serve(
        &self,
        workers: usize,
        shutdown: &CancellationToken,
        work: WorkFn<'_, K, Outcome>,
    ) {
        let worker = || async {
            loop {
                let item = tokio::select! {
                    biased;
                    () = shutdown.cancelled() => return,
                    item = self.get() => item,
                };
                let Some(item) = item else {
                    return;
                };
                let outcome = work(item.clone()).await;
                match outcome {
                    Outcome::Done => self.forget(&item),
                    Outcome::Retry => self.add_rate_limited(item.clone()),
                    Outcome::After(delay) => {
                        self.forget(&item);
                        self.add_after(item.clone(), delay);
                    }
                }
                self.done(&item);
                // Yield, so that many items that need no I/O cannot starve the task's other futures. `consume_budget`
                // is not enough: it leaves no budget for futures that are polled later, such as another worker's
                // request.
                tokio::task::yield_now().await;
            }
        };
        futures::future::join_all((0..workers.max(1)).map(|_| worker())).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn items_without_requests_do_not_starve_a_worker_that_waits() {
        for (workers, waiting) in [(2, 0), (2, 1), (2, 200), (64, 63), (64, 200)] {
            let (queue, stop) = (Queue::default(), CancellationToken::new());
            (0..10_000).for_each(|it| queue.add(it));
            let work = async |item| {
                if item == 0 {
                    tokio::task::yield_now().await;
                }
                if item == waiting {
                    tokio::spawn(async {}).await.unwrap();
                    stop.cancel();
                }
                Outcome::Done
            };
            queue.serve(workers, &stop, box_work(work)).await;
            assert!(queue.len() > 9_000, "{workers} {waiting}: {}", queue.len());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn deferred_items_yield_without_starving_or_getting_lost() {
        let queue = Queue::default();
        (1..=3).for_each(|it| queue.add(it));
        queue.add_after(4, Duration::from_secs(1));
        queue.defer([4, 3, 9, 1]);
        let mut order = Vec::new();
        for _ in 0..5 * BACKLOG_SHARE {
            queue.add(0);
            order.extend(queue.get().await.inspect(|it| queue.done(it)));
        }
        assert_eq!(order[..3], [2, 0, 0]);
        order.retain(|it| *it != 0);
        assert_eq!(order, [2, 4, 3, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_backlog_holds_an_item_once() {
        let queue = Queue::default();
        for _ in 0..2 {
            [1, 1].into_iter().for_each(|it| queue.add_to_backlog(it));
            queue.add(2);
            for expected in [2, 1] {
                assert_eq!(queue.get().await.inspect(|it| queue.done(it)), Some(expected));
            }
            assert!(queue.is_idle());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn groups_take_turns_however_their_items_are_added() {
        let ways: [fn(&Queue<u32>, u32); 4] = [
            Queue::add,
            Queue::add_to_backlog,
            |queue, it| queue.add_after(it, Duration::from_secs(1)),
            |queue, it| {
                queue.add(it);
                queue.defer([it]);
            },
        ];
        for add in ways {
            let queue = Queue::default().with_groups(|it: &u32| (it / 100).to_string());
            (0..100).chain([100, 101, 200]).for_each(|it| add(&queue, it));
            let mut order = Vec::new();
            while !queue.is_idle() {
                order.extend(queue.get().await.inspect(|it| queue.done(it)));
            }
            let expected = [0, 100, 200, 1, 101].into_iter().chain(2..100);
            assert_eq!(order, Vec::from_iter(expected));
        }
    }

    async fn timed_get(queue: &Queue<&'static str>) -> (Option<&'static str>, Duration) {
        let start = Instant::now();
        let item = queue.get().await;
        (item, start.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn deduplicates_items() {
        let queue = Queue::default();
        for item in ["a", "b", "a", "a"] {
            queue.add(item);
        }
        assert_eq!(queue.len(), 2);
        assert_eq!(queue.get().await, Some("a"));
        assert_eq!(queue.get().await, Some("b"));
    }

    #[tokio::test(start_paused = true)]
    async fn requeues_an_item_added_during_processing() {
        let queue = Queue::default();
        queue.add("a");
        assert_eq!(queue.get().await, Some("a"));
        queue.add("a");
        queue.add("a");
        assert!(queue.is_empty());
        queue.done(&"a");
        assert_eq!(queue.len(), 1);
        assert_eq!(queue.get().await, Some("a"));
        queue.done(&"a");
        assert!(queue.is_idle());
    }

    #[tokio::test(start_paused = true)]
    async fn earliest_delay_wins() {
        let queue = Queue::default();
        queue.add_after("a", Duration::from_secs(5));
        queue.add_after("a", Duration::from_secs(2));
        queue.add_after("a", Duration::from_secs(9));
        assert_eq!(timed_get(&queue).await, (Some("a"), Duration::from_secs(2)));
        queue.done(&"a");
        assert!(queue.is_idle());
    }

    #[tokio::test(start_paused = true)]
    async fn failures_double_the_delay_until_forgotten() {
        let queue = Queue::new(QueueOptions {
            base: Duration::from_millis(100),
            max: Duration::from_millis(350),
        });
        for expected in [100, 200, 350, 350] {
            queue.add_rate_limited("a");
            assert_eq!(
                timed_get(&queue).await,
                (Some("a"), Duration::from_millis(expected))
            );
            queue.done(&"a");
        }
        assert_eq!(queue.failures(&"a"), 4);
        queue.forget(&"a");
        queue.add_rate_limited("a");
        assert_eq!(timed_get(&queue).await, (Some("a"), Duration::from_millis(100)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_worker_sees_an_item_that_comes_before_a_delayed_one() {
        let queue = Queue::default();
        queue.add_after("late", Duration::from_secs(60));
        let adder = queue.clone();
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_secs(1)).await;
            adder.add("soon");
        });
        assert_eq!(timed_get(&queue).await, (Some("soon"), Duration::from_secs(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn close_wakes_waiting_workers() {
        let queue: Queue<&str> = Queue::default();
        let closer = queue.clone();
        tokio::spawn(async move { closer.close() });
        assert_eq!(queue.get().await, None);
        queue.add("a");
        assert_eq!(queue.get().await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn serve_retries_and_stops_on_shutdown() {
        let queue = Queue::default();
        let shutdown = CancellationToken::new();
        queue.add("a");
        let processed = Mutex::new(Vec::new());
        let start = Instant::now();
        queue
            .serve(
                2,
                &shutdown,
                box_work(|item| {
                    let mut processed = processed.lock().unwrap();
                    processed.push((item, start.elapsed().as_millis()));
                    let outcome = match processed.len() {
                        1 | 2 => Outcome::Retry,
                        3 => Outcome::After(Duration::from_secs(1)),
                        _ => {
                            shutdown.cancel();
                            Outcome::Done
                        }
                    };
                    async move { outcome }
                }),
            )
            .await;
        assert_eq!(
            processed.into_inner().unwrap(),
            [("a", 0), ("a", 5), ("a", 15), ("a", 1015)]
        );
    }
}
