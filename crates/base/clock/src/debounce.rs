//! Debounces edits per key, as a state machine without a clock.
//!
//! Edits in quick succession usually belong together. [`Debouncer`] tracks when each key is due.
//! The caller passes time as a [`Duration`] since any fixed instant.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The lower bound of a window's maximum delay.
const MAX_DELAY_FLOOR: Duration = Duration::from_secs(2);

/// A debounce window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    /// The quiet period required after the last edit. Zero disables debouncing.
    pub quiet_period: Duration,
    /// The maximum delay, after which the key is due even if edits continue.
    pub max_delay: Duration,
}

impl Window {
    /// Creates a window with this quiet period. The maximum delay is twice that, and at least two seconds.
    pub fn from_quiet_period(quiet_period: Duration) -> Self {
        Self {
            quiet_period,
            max_delay: MAX_DELAY_FLOOR.max(quiet_period * 2),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct OpenWindow {
    first_edit: Duration,
    /// When the key is due.
    due: Duration,
    /// When the window closes. An edit between `due` and this time is not delayed.
    ///
    /// This is normally equal to `due`. If continuous edits hit the maximum delay, it is one quiet period later.
    /// Without that extra period, the next edit would open a new window and delay consumers that have not acted yet.
    closes_at: Duration,
    /// The key's time in [`Debouncer::due_queue`], unless it has been popped.
    queued_for: Duration,
}

/// The keys that are being debounced.
#[derive(Debug)]
pub struct Debouncer<K> {
    open_windows: BTreeMap<K, OpenWindow>,
    /// The keys in order of due time. An edit replaces the key's entry instead of adding another one. Callers that use
    /// only [`Self::remaining`] never pop, so extra entries would pile up.
    due_queue: BTreeSet<(Duration, K)>,
}

impl<K> Default for Debouncer<K> {
    fn default() -> Self {
        Self {
            open_windows: BTreeMap::new(),
            due_queue: BTreeSet::new(),
        }
    }
}

impl<K: Ord + Clone> Debouncer<K> {
    /// Records an edit of a key, which opens or extends its window.
    pub fn record_edit(&mut self, key: K, window: Window, now: Duration) {
        let previous = self.open_windows.get(&key).copied();
        if let Some(previous) = &previous {
            self.due_queue.remove(&(previous.queued_for, key.clone()));
        }
        let open = match previous.filter(|open| now < open.due.max(open.closes_at)) {
            Some(open) if now >= open.due => OpenWindow {
                queued_for: now,
                ..open
            },
            Some(open) => OpenWindow::new(open.first_edit, window, now),
            None => OpenWindow::new(now, window, now),
        };
        self.due_queue.insert((open.queued_for, key.clone()));
        self.open_windows.insert(key, open);
    }

    /// Returns a key's remaining delay, or `None` if it is not being debounced.
    pub fn remaining(&self, key: &K, now: Duration) -> Option<Duration> {
        let open = self.open_windows.get(key)?;
        open.due.checked_sub(now).filter(|delay| !delay.is_zero())
    }

    /// Removes and returns the next key that is due.
    pub fn pop(&mut self, now: Duration) -> Option<K> {
        let (at, key) = self.due_queue.first().filter(|(at, _)| *at <= now)?.clone();
        self.due_queue.remove(&(at, key.clone()));
        if self
            .open_windows
            .get(&key)
            .is_some_and(|open| now >= open.closes_at)
        {
            self.open_windows.remove(&key);
        }
        Some(key)
    }

    /// Returns when the next key is due.
    pub fn next_due(&self) -> Option<Duration> {
        self.due_queue.first().map(|(at, _)| *at)
    }

    pub fn forget(&mut self, key: &K) {
        if let Some(open) = self.open_windows.remove(key) {
            self.due_queue.remove(&(open.queued_for, key.clone()));
        }
    }
}

impl OpenWindow {
    fn new(first_edit: Duration, window: Window, now: Duration) -> Self {
        let (quiet_period_end, deadline) = (now + window.quiet_period, first_edit + window.max_delay);
        let due = quiet_period_end.min(deadline);
        let closes_at = if deadline < quiet_period_end {
            due + window.quiet_period
        } else {
            due
        };
        Self {
            first_edit,
            due,
            closes_at,
            queued_for: due,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Returns the times at which a key is due, given edits at these times.
    fn due_times(quiet_period: u64, edits: &[u64]) -> Vec<u64> {
        let mut debouncer = Debouncer::default();
        let (mut times, mut edits) = (Vec::new(), edits.iter().copied().peekable());
        for now in 0..20_000 {
            while debouncer.pop(ms(now)).is_some() {
                assert_eq!(debouncer.remaining(&"a", ms(now)), None, "{now}");
                times.push(now);
            }
            while edits.next_if_eq(&now).is_some() {
                debouncer.record_edit("a", Window::from_quiet_period(ms(quiet_period)), ms(now));
            }
        }
        assert_eq!(debouncer.next_due(), None);
        times
    }

    #[test]
    fn a_key_is_due_after_its_quiet_period() {
        let continuous_edits: Vec<u64> = (0..60).map(|n| n * 100).collect();
        for (case, quiet_period, edits, expected) in [
            ("one edit", 250, &[10][..], &[260][..]),
            ("two edits in one window", 250, &[10, 20], &[270]),
            ("two edits in separate windows", 250, &[10, 300], &[260, 550]),
            (
                "soon after the end of a window",
                250,
                &[10, 270, 280],
                &[260, 530],
            ),
            ("no quiet period", 0, &[10, 20], &[11, 21]),
            (
                "the maximum delay is twice the quiet period",
                3_000,
                &[0, 2_900, 5_800],
                &[6_000],
            ),
        ] {
            assert_eq!(due_times(quiet_period, edits), expected, "{case}");
        }
        let times = due_times(250, &continuous_edits);
        assert_eq!(times[0], 2_000, "continuous edits do not delay a key forever");
        assert!(
            times.windows(2).all(|pair| pair[1] - pair[0] <= 2_300),
            "{times:?}"
        );
        assert!(
            times.last().is_some_and(|last| *last > 5_900),
            "the key is due after the last edit: {times:?}"
        );
    }

    #[test]
    fn reports_the_remaining_delay() {
        let mut debouncer = Debouncer::default();
        assert_eq!(debouncer.remaining(&"a", ms(0)), None);
        debouncer.record_edit("a", Window::from_quiet_period(ms(250)), ms(0));
        assert_eq!(debouncer.remaining(&"a", ms(100)), Some(ms(150)));
        debouncer.record_edit("a", Window::from_quiet_period(ms(250)), ms(100));
        assert_eq!(debouncer.remaining(&"a", ms(100)), Some(ms(250)));
        assert_eq!(debouncer.remaining(&"a", ms(350)), None);
        assert_eq!(
            debouncer.remaining(&"b", ms(100)),
            None,
            "an unedited key has no delay"
        );
        debouncer.forget(&"a");
        assert_eq!(
            (debouncer.remaining(&"a", ms(100)), debouncer.next_due()),
            (None, None)
        );
    }

    /// A caller that only queries the remaining delay leaks no entries, however many edits there are.
    #[test]
    fn a_key_is_due_once() {
        let mut debouncer = Debouncer::default();
        for now in [0, 100, 5_000, 5_100, 9_000]
            .into_iter()
            .chain((10_000..14_000).step_by(100))
        {
            debouncer.record_edit("a", Window::from_quiet_period(ms(250)), ms(now));
            assert_eq!(
                (debouncer.open_windows.len(), debouncer.due_queue.len()),
                (1, 1),
                "{now}"
            );
        }
        debouncer.forget(&"a");
        assert!(debouncer.open_windows.is_empty() && debouncer.due_queue.is_empty());
    }

    /// Once the maximum delay is reached, no consumer of the key is delayed any further, even if edits continue.
    #[test]
    fn all_consumers_find_the_window_closed_during_continuous_edits() {
        let mut debouncer = Debouncer::default();
        for now in (0..=2_100).step_by(100) {
            debouncer.record_edit("a", Window::from_quiet_period(ms(250)), ms(now));
        }
        assert_eq!(debouncer.remaining(&"a", ms(2_150)), None);
        debouncer.record_edit("a", Window::from_quiet_period(ms(250)), ms(2_300));
        assert_eq!(
            debouncer.remaining(&"a", ms(2_310)),
            Some(ms(240)),
            "a later edit opens a new window"
        );
    }
}
