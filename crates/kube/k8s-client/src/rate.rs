//! Client-side rate limiting with the generic cell rate algorithm (ITU-T I.371), a token bucket without a timer.

use std::sync::Mutex;
use std::time::Duration;

use clock::MutexExt as _;
use tokio::time::Instant;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    /// The sustained rate, at least 1.
    pub per_second: u32,
    /// The number of requests allowed at once after a pause, at least 1.
    pub burst: u32,
}

#[derive(Debug)]
pub(crate) struct Limiter {
    interval: Duration,
    burst_tolerance: Duration,
    /// When the next request would be due if all were evenly spaced.
    due: Mutex<Instant>,
}

impl Limiter {
    pub(crate) fn new(rate: Rate) -> Self {
        let interval = Duration::from_secs(1) / rate.per_second.max(1);
        Self {
            interval,
            burst_tolerance: interval * rate.burst.max(1),
            due: Mutex::new(Instant::now()),
        }
    }

    /// Waits for the next slot. Cancelling the wait releases the slot.
    pub(crate) async fn wait(&self) {
        let at = self.reserve();
        let reservation = Reservation(self);
        tokio::time::sleep_until(at).await;
        std::mem::forget(reservation);
    }

    /// Reserves the next slot and returns its time.
    fn reserve(&self) -> Instant {
        let now = Instant::now();
        let mut due = self.due.locked();
        *due = (*due).max(now) + self.interval;
        due.checked_sub(self.burst_tolerance)
            .map_or(now, |at| at.max(now))
    }
}

/// Releases a reserved slot when dropped.
struct Reservation<'a>(&'a Limiter);

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let mut due = self.0.due.locked();
        *due = due.checked_sub(self.0.interval).unwrap_or(*due);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn cancelled_waits_release_their_slots() {
        let limiter = Limiter::new(Rate {
            per_second: 10,
            burst: 1,
        });
        let start = Instant::now();
        limiter.wait().await;
        let mut waiting: Vec<_> = (0..100).map(|_| Box::pin(limiter.wait())).collect();
        for wait in &mut waiting {
            assert!(futures::poll!(wait).is_pending());
        }
        let first = waiting.remove(0);
        drop(waiting);
        // The remaining waiter keeps its slot.
        first.await;
        assert_eq!(start.elapsed().as_millis(), 100);
        limiter.wait().await;
        assert_eq!(start.elapsed().as_millis(), 200);
    }

    #[tokio::test(start_paused = true)]
    async fn allows_a_burst_then_a_steady_rate() {
        let limiter = Limiter::new(Rate {
            per_second: 10,
            burst: 3,
        });
        let start = Instant::now();
        let waits = |count: usize| -> Vec<u128> {
            (0..count)
                .map(|_| (limiter.reserve() - start).as_millis())
                .collect()
        };
        assert_eq!(waits(6), [0, 0, 0, 100, 200, 300]);
        // An idle period refills the burst allowance, but not beyond its size.
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(waits(4), [60_000, 60_000, 60_000, 60_100]);
    }
}
