//! Waiting for a condition.

use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

use anyhow::Context as _;

use crate::lock;

const START_LIMIT: Duration = Duration::from_secs(180);

/// Waits between two checks of a condition.
pub fn pause(duration: Duration) {
    drop(Condvar::new().wait_timeout(lock(&Mutex::new(())), duration));
}

/// Repeats an attempt until it succeeds. After `limit`, returns its last error.
pub(crate) fn poll<T, E>(limit: Duration, mut attempt: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let start = Instant::now();
    loop {
        let attempted = Instant::now();
        match attempt() {
            Err(_) if start.elapsed() < limit => {}
            outcome => return outcome,
        }
        // Most attempts start kubectl. The longer the wait, the smaller the share of a processor that they may take.
        let interval = attempted
            .elapsed()
            .mul_f64(3.0 + 4.0 * start.elapsed().as_secs_f64());
        pause(interval.clamp(Duration::from_millis(150), Duration::from_secs(1)));
    }
}

/// Repeats an attempt for as long as a server may take to start.
pub fn retry<T>(what: &str, attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    poll(START_LIMIT, attempt).with_context(|| format!("{what} did not start"))
}

/// Repeats an attempt until it succeeds.
///
/// # Panics
/// After `limit`, with what was waited for and the last error.
pub fn wait_for<T>(what: &str, limit: Duration, attempt: impl FnMut() -> Result<T, String>) -> T {
    poll(limit, attempt).unwrap_or_else(|error| panic!("{what}: not within {limit:?}: {error}"))
}
