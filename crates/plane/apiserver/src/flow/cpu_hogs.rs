//! Keeps users with CPU-heavy requests from blocking the runtime's worker threads.
//!
//! The size of a request does not predict its cost: 1 kB of CEL can take a second. The runtime cannot preempt a task,
//! so this module measures each poll of a request. After a long poll, the user is isolated for a while. An isolated
//! user's requests are polled a few at a time on separate threads, which the OS can preempt.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use clock::MutexExt as _;
use futures::FutureExt as _;
use kube_http::bulk::{is_multi_threaded, run_blocking};
use rustix::time::{ClockId, clock_gettime};
use smol_str::SmolStr;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// A poll that uses at least this much CPU time counts as long.
const LONG_POLL: Duration = Duration::from_millis(10);
/// After a long poll, the user is isolated for this many times the poll's duration. One user's long polls then block a
/// worker at most 2% of the time.
const PENALTY_FACTOR: u32 = 50;

/// The users with a recent long poll.
#[derive(Debug, Default)]
pub(crate) struct CpuHeavyUsers {
    isolated: Mutex<BTreeMap<SmolStr, Isolation>>,
}

#[derive(Debug)]
struct Isolation {
    until: Instant,
    /// Limits how many of the user's requests are polled at once, to the number of runtime workers. A permit is held
    /// only during a poll, not while a request waits.
    permits: Arc<Semaphore>,
}

impl CpuHeavyUsers {
    /// Runs a user's future. Not reentrant: a nested call would deadlock.
    pub(crate) async fn run<T>(&self, user: &str, mut work: impl Future<Output = T> + Unpin) -> T {
        if !is_multi_threaded() {
            return work.await;
        }
        loop {
            let permit = match self.permits_for(user) {
                Some(permits) => permits.acquire_owned().await.ok(),
                None => None,
            };
            let before = thread_cpu_time();
            let polled = poll_fn(|context| {
                let mut poll_once = || work.poll_unpin(context);
                Poll::Ready(if permit.is_some() {
                    run_blocking(poll_once)
                } else {
                    poll_once()
                })
            });
            let polled = polled.await;
            self.record_poll(user, thread_cpu_time().saturating_sub(before));
            drop(permit);
            match polled {
                Poll::Ready(output) => return output,
                Poll::Pending => futures::pending!(),
            }
        }
    }

    fn permits_for(&self, user: &str) -> Option<Arc<Semaphore>> {
        let isolated = self.isolated.locked();
        let isolation = isolated
            .get(user)
            .filter(|isolation| isolation.until > Instant::now())?;
        Some(isolation.permits.clone())
    }

    fn record_poll(&self, user: &str, poll_time: Duration) {
        if poll_time < LONG_POLL {
            return;
        }
        let (mut isolated, now) = (self.isolated.locked(), Instant::now());
        isolated.retain(|name, isolation| isolation.until > now || name == user);
        let isolation = isolated.entry(user.into()).or_insert_with(|| Isolation {
            until: now,
            permits: Arc::new(Semaphore::new(Handle::current().metrics().num_workers())),
        });
        isolation.until = isolation.until.max(now + poll_time * PENALTY_FACTOR);
    }
}

/// Returns this thread's CPU time. Polls are not measured by the wall clock, because on a busy machine any poll can
/// take long.
fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::sync::oneshot;

    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    #[tokio::test(start_paused = true)]
    async fn penalty_is_proportional_to_the_poll() {
        let cpu_heavy_users = CpuHeavyUsers::default();
        for (user, poll_time) in [
            ("ann", LONG_POLL / 2),
            ("bob", LONG_POLL),
            ("cy", 3 * LONG_POLL),
            ("cy", LONG_POLL),
        ] {
            cpu_heavy_users.record_poll(user, poll_time);
        }
        let is_isolated = || ["ann", "bob", "cy"].map(|user| cpu_heavy_users.permits_for(user).is_some());
        assert_eq!(is_isolated(), [false, true, true]);
        tokio::time::advance(2 * LONG_POLL * PENALTY_FACTOR).await;
        assert_eq!(is_isolated(), [false, false, true]);
        cpu_heavy_users.record_poll("cy", LONG_POLL);
        assert_eq!(cpu_heavy_users.isolated.locked().len(), 1);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn measures_polls() {
        let cpu_heavy_users = CpuHeavyUsers::default();
        let busy = async {
            tokio::task::yield_now().await;
            let until = thread_cpu_time() + LONG_POLL;
            while thread_cpu_time() < until {}
        };
        cpu_heavy_users.run("ann", pin!(busy)).await;
        assert!(cpu_heavy_users.isolated.locked().contains_key("ann"));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn cpu_heavy_user_delays_only_itself() {
        let cpu_heavy_users = Arc::new(CpuHeavyUsers::default());
        cpu_heavy_users.record_poll("ann", HOUR);
        let mut waiting = pin!(cpu_heavy_users.run("ann", std::future::pending::<()>()));
        assert!(futures::poll!(&mut waiting).is_pending());

        let ((started_tx, started_rx), (sender, receiver)) = (oneshot::channel(), std::sync::mpsc::channel());
        let blocking_work = async move {
            started_tx.send(()).is_ok() && receiver.recv_timeout(Duration::from_mins(1)).is_ok()
        };
        let (ann, bob) = (cpu_heavy_users.clone(), cpu_heavy_users.clone());
        let busy = tokio::spawn(async move { ann.run("ann", pin!(blocking_work)).await });
        started_rx.await.unwrap();
        let mut next = pin!(cpu_heavy_users.run("ann", std::future::ready(())));
        assert!(futures::poll!(&mut next).is_pending());

        let other =
            tokio::spawn(async move { bob.run("bob", pin!(async { sender.send(()).is_ok() })).await });
        assert!(other.await.unwrap() && busy.await.unwrap());
        next.await;
    }
}
