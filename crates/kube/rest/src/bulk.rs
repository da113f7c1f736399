//! Requests with large bodies. What is done with one can take a while and many times its size in memory: so they are
//! worked on a few at a time, and away from the threads that answer everybody else. Those that wait for that, and those
//! that are still coming in, have a bounded [`Room`].

use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// Bodies of this size are large.
pub const LARGE: usize = 128 * 1_024;
/// Large bodies have at most so many bytes together.
const ROOM: usize = 64 * 1_024 * 1_024;
/// Those of one user have at most so many, also of one whom flow control exempts.
const SHARE: usize = ROOM / 4;
/// So many of one user are worked on at a time. One more turn is always left for the others.
const AT_A_TIME: usize = 2;
/// One that still waits for something after this long, as for a slow webhook, no longer counts among them.
const TURN: Duration = Duration::from_secs(1);

/// Admits large bodies.
#[derive(Debug)]
pub struct Bulk(Room);

impl Default for Bulk {
    fn default() -> Self {
        Self(Room::of(AT_A_TIME + 1, AT_A_TIME))
    }
}

impl Bulk {
    /// Does what is to be done with a user's body of a size.
    pub async fn run<T>(&self, user: &str, size: usize, work: impl Future<Output = T>) -> T {
        if size < LARGE {
            return work.await;
        }
        let turn = self.0.take(user, 1).await;
        let mut work = pin!(work);
        // Step by step, so that it can be dropped while it waits.
        let mut steps = poll_fn(|context| aside(|| work.as_mut().poll(context)));
        let done = tokio::time::timeout(TURN, &mut steps).await;
        drop(turn);
        match done {
            Ok(done) => done,
            Err(_) => steps.await,
        }
    }
}

/// Does something that takes long, while another thread takes over what waits for this one.
pub fn aside<T>(work: impl FnOnce() -> T) -> T {
    if has_threads() {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}

/// Whether another thread can take over: in a simulation none can.
pub fn has_threads() -> bool {
    Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
}

/// Bytes of memory for large bodies, or turns to work on them.
#[derive(Debug)]
pub(crate) struct Room {
    free: Arc<Semaphore>,
    share: usize,
    /// What is free of the share of each user who has a place or waits for one.
    shares: Mutex<BTreeMap<String, Weak<Semaphore>>>,
}

impl Default for Room {
    fn default() -> Self {
        Self::of(ROOM, SHARE)
    }
}

impl Room {
    /// Of so many bytes, of which one user gets at most `share`.
    pub(crate) fn of(size: usize, share: usize) -> Self {
        Self {
            free: Arc::new(Semaphore::new(size)),
            share,
            shares: Mutex::default(),
        }
    }

    /// Waits until there is room for so many bytes, and takes it: all at once, so that nobody who has some waits for
    /// more. What is beyond a user's share waits for that first, where it is in nobody else's way.
    pub(crate) async fn take(&self, user: &str, bytes: usize) -> Option<Place> {
        let bytes = u32::try_from(bytes.min(self.share)).unwrap_or(u32::MAX);
        // Neither is ever closed.
        let own = self.share_of(user).acquire_many_owned(bytes).await.ok()?;
        let common = self.free.clone().acquire_many_owned(bytes).await.ok()?;
        Some([common, own])
    }

    fn share_of(&self, user: &str) -> Arc<Semaphore> {
        let mut shares = self.shares.lock().unwrap_or_else(PoisonError::into_inner);
        shares.retain(|_, share| share.strong_count() > 0);
        let known = shares.entry(user.to_owned()).or_default();
        let share = known
            .upgrade()
            .unwrap_or_else(|| Arc::new(Semaphore::new(self.share)));
        *known = Arc::downgrade(&share);
        share
    }

    #[cfg(test)]
    pub(crate) fn left(&self) -> usize {
        self.free.available_permits()
    }
}

/// How fast a body that has room must come, while others may wait for that room: fast enough to be whole in a minute.
pub(crate) struct Pace {
    since: Instant,
    whole: usize,
}

impl Pace {
    /// Of a body of so many bytes.
    pub(crate) fn from_now(whole: usize) -> Self {
        Self {
            since: Instant::now(),
            whole,
        }
    }

    /// By when more than so many bytes must be there.
    pub(crate) fn due(&self, bytes: usize) -> Instant {
        const SLACK: Duration = Duration::from_secs(5);
        self.since + SLACK + Duration::from_secs((60 * bytes / self.whole) as u64)
    }
}

/// Some of a room and of a share in it, free again when this is dropped.
pub(crate) type Place = [OwnedSemaphorePermit; 2];

/// The same bytes, which keep a place as long as they are referred to.
pub fn hold(bytes: Bytes, place: impl Send + 'static) -> Bytes {
    struct Held<P> {
        bytes: Bytes,
        _place: P,
    }
    impl<P> AsRef<[u8]> for Held<P> {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    Bytes::from_owner(Held { bytes, _place: place })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn admits_a_few_at_a_time() {
        let (bulk, running, most) = (Bulk::default(), AtomicUsize::new(0), AtomicUsize::new(0));
        let work = |size: usize| {
            let (bulk, running, most) = (&bulk, &running, &most);
            async move {
                let busy = async {
                    most.fetch_max(running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                    tokio::task::yield_now().await;
                    running.fetch_sub(1, Ordering::SeqCst);
                };
                bulk.run("ann", size, busy).await;
            }
        };
        futures::future::join_all((0..9).map(|_| work(LARGE))).await;
        assert_eq!(most.swap(0, Ordering::SeqCst), AT_A_TIME);
        futures::future::join_all((0..9).map(|_| work(LARGE - 1))).await;
        assert_eq!(most.into_inner(), 9);
    }

    #[tokio::test(start_paused = true)]
    async fn work_that_waits_for_ever_lets_others_have_their_turn() {
        let bulk = Bulk::default();
        let stuck = (0..AT_A_TIME).map(|_| bulk.run("ann", LARGE, std::future::pending::<()>()));
        let mut stuck = futures::future::join_all(stuck);
        assert!(futures::poll!(&mut stuck).is_pending());
        assert!(futures::poll!(pin!(bulk.run("ann", LARGE, async {}))).is_pending());
        assert!(futures::poll!(pin!(bulk.run("bob", LARGE, async {}))).is_ready());
        tokio::time::advance(2 * TURN).await;
        assert!(futures::poll!(&mut stuck).is_pending());
        assert!(futures::poll!(pin!(bulk.run("ann", LARGE, async {}))).is_ready());
    }

    #[tokio::test]
    async fn one_user_neither_holds_all_the_room_nor_stands_in_line_for_it() {
        const BODY: usize = 3 << 20;
        let room = Room::default();
        let mut flood = futures::future::join_all((0..24).map(|_| room.take("noisy", BODY)));
        assert!(futures::poll!(&mut flood).is_pending());
        assert_eq!(room.left(), ROOM - SHARE / BODY * BODY);
        assert!(room.take("quiet", BODY).await.is_some());
        drop(flood);
        let _place = room.take("last", BODY).await;
        assert_eq!(room.left(), ROOM - BODY);
        assert_eq!(room.shares.lock().unwrap().len(), 1);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn keeps_no_worker_from_others() {
        let bulk = Arc::new(Bulk::default());
        let (tell, told) = std::sync::mpsc::channel();
        let busy = tokio::spawn(async move {
            // blocks its thread until somebody else has run
            bulk.run("ann", LARGE, async move { told.recv().is_ok() }).await
        });
        let other = tokio::spawn(async move { tell.send(()).is_ok() });
        assert!(busy.await.unwrap() && other.await.unwrap());
    }
}
