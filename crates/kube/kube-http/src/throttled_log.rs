//! Rate limiting for log lines that an unauthenticated client can trigger.

use std::fmt::Display;
use std::sync::Mutex;
use std::time::Duration;

use clock::MutexExt as _;
use tokio::time::Instant;

const PERIOD: Duration = Duration::from_secs(10);

/// Logs a warning at most every ten seconds, with the number of occurrences in between.
#[derive(Debug, Default)]
pub struct ThrottledLog(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    last: Option<Instant>,
    times: u64,
}

impl ThrottledLog {
    pub fn warn(&self, description: &'static str, detail: &dyn Display) {
        if let Some(times) = self.count(Instant::now()) {
            tracing::warn!(%detail, times, "{description}");
        }
    }

    /// Counts an occurrence. Returns the count since the last line if another line is due.
    fn count(&self, now: Instant) -> Option<u64> {
        let mut state = self.0.locked();
        state.times += 1;
        let is_early = |last| now.duration_since(last) < PERIOD;
        if state.last.is_some_and(is_early) {
            return None;
        }
        state.last = Some(now);
        Some(std::mem::take(&mut state.times))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_once_per_period() {
        let log = ThrottledLog::default();
        let start = Instant::now();
        assert_eq!(log.count(start), Some(1));
        for millis in 1..1_000 {
            assert_eq!(log.count(start + Duration::from_millis(millis)), None);
        }
        assert_eq!(log.count(start + PERIOD), Some(1_000));
    }
}
