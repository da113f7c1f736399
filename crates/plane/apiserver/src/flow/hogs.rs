//! Users whose requests keep a processor busy. Size does not tell: a kilobyte can be a second of CEL. The runtime
//! interrupts no task, so each step of a request, from one wait to the next, is measured. After a long one, that user's
//! steps are taken for a while on threads of their own, a few at a time, where the operating system interrupts them.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt as _;
use rest::bulk::{is_multi_threaded, run_blocking};
use rustix::time::{ClockId, clock_gettime};
use smol_str::SmolStr;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::lock;

/// A step of so much processor time is long.
const LONG: Duration = Duration::from_millis(10);
/// Its user stays aside for so many times as long, so that long steps hold a worker for 2 % of the time at most.
const AFTERMATH: u32 = 50;

/// Who has taken a long step lately.
#[derive(Debug, Default)]
pub(crate) struct Hogs(Mutex<BTreeMap<SmolStr, Hog>>);

#[derive(Debug)]
struct Hog {
    until: Instant,
    /// One for each worker. It is held for a step, never while a request waits.
    turns: Arc<Semaphore>,
}

impl Hogs {
    /// Does a user's work. It must not call this again: it would wait for its own turn.
    pub(crate) async fn run<T>(&self, user: &str, mut work: impl Future<Output = T> + Unpin) -> T {
        if !is_multi_threaded() {
            return work.await;
        }
        loop {
            let turn = match self.turns_of(user) {
                Some(turns) => turns.acquire_owned().await.ok(),
                None => None,
            };
            let before = processor_time();
            let step = poll_fn(|context| {
                let mut step = || work.poll_unpin(context);
                Poll::Ready(if turn.is_some() {
                    run_blocking(step)
                } else {
                    step()
                })
            });
            let step = step.await;
            self.count(user, processor_time().saturating_sub(before));
            drop(turn);
            match step {
                Poll::Ready(done) => return done,
                Poll::Pending => futures::pending!(),
            }
        }
    }

    fn turns_of(&self, user: &str) -> Option<Arc<Semaphore>> {
        let hogs = lock(&self.0);
        let hog = hogs.get(user).filter(|hog| hog.until > Instant::now())?;
        Some(hog.turns.clone())
    }

    fn count(&self, user: &str, step: Duration) {
        if step < LONG {
            return;
        }
        let (mut hogs, now) = (lock(&self.0), Instant::now());
        hogs.retain(|name, hog| hog.until > now || name == user);
        let hog = hogs.entry(user.into()).or_insert_with(|| Hog {
            until: now,
            turns: Arc::new(Semaphore::new(Handle::current().metrics().num_workers())),
        });
        hog.until = hog.until.max(now + step * AFTERMATH);
    }
}

/// How long this thread has run. By the wall clock, any step can be long on a busy machine.
fn processor_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::sync::oneshot;

    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    #[tokio::test(start_paused = true)]
    async fn a_long_step_is_remembered_in_proportion() {
        let hogs = Hogs::default();
        for (user, step) in [("ann", LONG / 2), ("bob", LONG), ("cy", 3 * LONG), ("cy", LONG)] {
            hogs.count(user, step);
        }
        let known = || ["ann", "bob", "cy"].map(|user| hogs.turns_of(user).is_some());
        assert_eq!(known(), [false, true, true]);
        tokio::time::advance(2 * LONG * AFTERMATH).await;
        assert_eq!(known(), [false, false, true]);
        hogs.count("cy", LONG);
        assert_eq!(lock(&hogs.0).len(), 1);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn steps_are_measured() {
        let hogs = Hogs::default();
        let busy = async {
            tokio::task::yield_now().await;
            let until = processor_time() + LONG;
            while processor_time() < until {}
        };
        hogs.run("ann", pin!(busy)).await;
        assert!(lock(&hogs.0).contains_key("ann"));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_hog_waits_for_itself_and_nobody_for_it() {
        let hogs = Arc::new(Hogs::default());
        hogs.count("ann", HOUR);
        let mut waiting = pin!(hogs.run("ann", std::future::pending::<()>()));
        assert!(futures::poll!(&mut waiting).is_pending());

        let ((begin, begun), (tell, told)) = (oneshot::channel(), std::sync::mpsc::channel());
        let blocks =
            async move { begin.send(()).is_ok() && told.recv_timeout(Duration::from_mins(1)).is_ok() };
        let (ann, bob) = (hogs.clone(), hogs.clone());
        let busy = tokio::spawn(async move { ann.run("ann", pin!(blocks)).await });
        begun.await.unwrap();
        let mut next = pin!(hogs.run("ann", std::future::ready(())));
        assert!(futures::poll!(&mut next).is_pending());

        let other = tokio::spawn(async move { bob.run("bob", pin!(async { tell.send(()).is_ok() })).await });
        assert!(other.await.unwrap() && busy.await.unwrap());
        next.await;
    }
}
