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
    last_logged: Option<Instant>,
    occurrences: u64,
}

impl ThrottledLog {
    pub fn warn(&self, description: &'static str, detail: &dyn Display) {
        if let Some(occurrences) = self.count(Instant::now()) {
            tracing::warn!(%detail, occurrences, "{description}");
        }
    }

    /// Counts an occurrence. Returns the count since the last line if another line is due.
    fn count(&self, now: Instant) -> Option<u64> {
        let mut state = self.0.locked();
        state.occurrences += 1;
        let is_early = |last_logged| now.duration_since(last_logged) < PERIOD;
        if state.last_logged.is_some_and(is_early) {
            return None;
        }
        state.last_logged = Some(now);
        Some(std::mem::take(&mut state.occurrences))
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
