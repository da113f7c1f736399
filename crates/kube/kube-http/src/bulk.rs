//! Limits for requests with large bodies. Processing one is slow and takes many times its size in memory, so only a few
//! run at a time, off the async workers. Bodies that are queued or still arriving share a [`FairBudget`].

use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use clock::MutexExt as _;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// The size in bytes from which a body counts as large.
pub const LARGE_BODY_BYTES: usize = 128 * 1_024;
/// The memory for all large bodies together.
const BUDGET_BYTES: usize = 64 * 1_024 * 1_024;
/// The memory limit for one user's large bodies. It also applies to users who are exempt from flow control.
const USER_BYTES: usize = BUDGET_BYTES / 4;
/// How many large bodies of one user are processed at a time. The limiter has one slot more than this, so that one
/// user cannot take them all.
const USER_CONCURRENCY: usize = 2;
/// A request that is still pending after this long, for example on a slow webhook, releases its slot.
const SLOT_TIMEOUT: Duration = Duration::from_secs(1);

/// Limits how many large bodies are processed concurrently.
#[derive(Debug)]
pub struct BulkLimiter(FairBudget);

impl Default for BulkLimiter {
    fn default() -> Self {
        Self(FairBudget::new(USER_CONCURRENCY + 1, USER_CONCURRENCY))
    }
}

impl BulkLimiter {
    /// Runs the work for a user's body of `size` bytes.
    pub async fn run<T>(&self, user: &str, size: usize, work: impl Future<Output = T>) -> T {
        if size < LARGE_BODY_BYTES {
            return work.await;
        }
        let slot = self.0.reserve(user, 1).await;
        let mut work = pin!(work);
        // Block for one poll at a time, so that the work can be cancelled while it is pending.
        let mut blocking_work = poll_fn(|context| run_blocking(|| work.as_mut().poll(context)));
        let output = tokio::time::timeout(SLOT_TIMEOUT, &mut blocking_work).await;
        drop(slot);
        match output {
            Ok(output) => output,
            Err(_) => blocking_work.await,
        }
    }
}

/// Runs blocking work while another thread takes over this worker's tasks.
pub fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    if is_multi_threaded() {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}

/// Returns whether the runtime has worker threads. A simulation has none.
pub fn is_multi_threaded() -> bool {
    Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
}

/// A budget of bytes or slots, with a cap for each user.
#[derive(Debug)]
pub(crate) struct FairBudget {
    global: Arc<Semaphore>,
    share: usize,
    /// A semaphore for each user who holds or awaits a reservation. Its permits are the unused part of that user's
    /// share.
    shares: Mutex<BTreeMap<String, Weak<Semaphore>>>,
}

impl Default for FairBudget {
    fn default() -> Self {
        Self::new(BUDGET_BYTES, USER_BYTES)
    }
}

impl FairBudget {
    /// Creates a budget of `size` units, of which one user gets at most `share`.
    pub(crate) fn new(size: usize, share: usize) -> Self {
        Self {
            global: Arc::new(Semaphore::new(size)),
            share,
            shares: Mutex::default(),
        }
    }

    /// Reserves `bytes` all at once, so that a request never holds part of the budget while it waits for more.
    /// The per-user share is acquired first, so waiting for it blocks no other user.
    pub(crate) async fn reserve(&self, user: &str, bytes: usize) -> Option<Reservation> {
        let bytes = u32::try_from(bytes.min(self.share)).unwrap_or(u32::MAX);
        // Neither semaphore is ever closed.
        let user_permit = self.user_share(user).acquire_many_owned(bytes).await.ok()?;
        let global_permit = self.global.clone().acquire_many_owned(bytes).await.ok()?;
        Some([global_permit, user_permit])
    }

    fn user_share(&self, user: &str) -> Arc<Semaphore> {
        let mut shares = self.shares.locked();
        shares.retain(|_, share| share.strong_count() > 0);
        let entry = shares.entry(user.to_owned()).or_default();
        let share = entry
            .upgrade()
            .unwrap_or_else(|| Arc::new(Semaphore::new(self.share)));
        *entry = Arc::downgrade(&share);
        share
    }

    #[cfg(test)]
    pub(crate) fn available(&self) -> usize {
        self.global.available_permits()
    }
}

/// The minimum transfer rate of a body that holds a reservation: it must complete within a minute.
pub(crate) struct MinRate {
    since: Instant,
    total: usize,
}

impl MinRate {
    pub(crate) fn start(total: usize) -> Self {
        Self {
            since: Instant::now(),
            total,
        }
    }

    /// Returns the time by which more than `bytes` must have arrived.
    pub(crate) fn deadline(&self, bytes: usize) -> Instant {
        const SLACK: Duration = Duration::from_secs(5);
        self.since + SLACK + Duration::from_secs((60 * bytes / self.total) as u64)
    }
}

/// The global and per-user permits of a reservation.
pub(crate) type Reservation = [OwnedSemaphorePermit; 2];

/// Returns the same bytes, which keep `guard` alive while they are referenced.
pub fn with_guard(bytes: Bytes, guard: impl Send + 'static) -> Bytes {
    struct Guarded<P> {
        bytes: Bytes,
        _guard: P,
    }
    impl<P> AsRef<[u8]> for Guarded<P> {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    Bytes::from_owner(Guarded { bytes, _guard: guard })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn limits_concurrency() {
        let (bulk, running, peak) = (BulkLimiter::default(), AtomicUsize::new(0), AtomicUsize::new(0));
        let work = |size: usize| {
            let (bulk, running, peak) = (&bulk, &running, &peak);
            async move {
                let busy = async {
                    peak.fetch_max(running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                    tokio::task::yield_now().await;
                    running.fetch_sub(1, Ordering::SeqCst);
                };
                bulk.run("ann", size, busy).await;
            }
        };
        futures::future::join_all((0..9).map(|_| work(LARGE_BODY_BYTES))).await;
        assert_eq!(peak.swap(0, Ordering::SeqCst), USER_CONCURRENCY);
        futures::future::join_all((0..9).map(|_| work(LARGE_BODY_BYTES - 1))).await;
        assert_eq!(peak.into_inner(), 9);
    }

    #[tokio::test(start_paused = true)]
    async fn stuck_work_releases_its_slot() {
        let bulk = BulkLimiter::default();
        let stuck =
            (0..USER_CONCURRENCY).map(|_| bulk.run("ann", LARGE_BODY_BYTES, std::future::pending::<()>()));
        let mut stuck = futures::future::join_all(stuck);
        assert!(futures::poll!(&mut stuck).is_pending());
        assert!(futures::poll!(pin!(bulk.run("ann", LARGE_BODY_BYTES, async {}))).is_pending());
        assert!(futures::poll!(pin!(bulk.run("bob", LARGE_BODY_BYTES, async {}))).is_ready());
        tokio::time::advance(2 * SLOT_TIMEOUT).await;
        assert!(futures::poll!(&mut stuck).is_pending());
        assert!(futures::poll!(pin!(bulk.run("ann", LARGE_BODY_BYTES, async {}))).is_ready());
    }

    #[tokio::test]
    async fn one_user_cannot_exhaust_the_budget_or_block_its_queue() {
        const BODY: usize = 3 << 20;
        let budget = FairBudget::default();
        let mut flood = futures::future::join_all((0..24).map(|_| budget.reserve("noisy", BODY)));
        assert!(futures::poll!(&mut flood).is_pending());
        assert_eq!(budget.available(), BUDGET_BYTES - USER_BYTES / BODY * BODY);
        assert!(budget.reserve("quiet", BODY).await.is_some());
        drop(flood);
        let _guard = budget.reserve("last", BODY).await;
        assert_eq!(budget.available(), BUDGET_BYTES - BODY);
        assert_eq!(budget.shares.lock().unwrap().len(), 1);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn does_not_block_runtime_workers() {
        let bulk = Arc::new(BulkLimiter::default());
        let (sender, receiver) = std::sync::mpsc::channel();
        let busy = tokio::spawn(async move {
            // Blocks its thread until the other task has run.
            bulk.run("ann", LARGE_BODY_BYTES, async move { receiver.recv().is_ok() })
                .await
        });
        let other = tokio::spawn(async move { sender.send(()).is_ok() });
        assert!(busy.await.unwrap() && other.await.unwrap());
    }
}
