//! Decides how much of the journal is kept. It has no times, so the age of a change follows from samples. Pure.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::Config;

/// How long a watch can resume from a change, unless the history is kept for less.
const MAX_AGE: Duration = Duration::from_hours(1);
/// So many changes stay at any age.
const MIN_LENGTH: u64 = 1_000;

/// The newest sequence number at each earlier compaction, oldest first.
#[derive(Debug, Default)]
pub(super) struct Samples(VecDeque<(Instant, u64)>);

impl Samples {
    /// Adds a sample, and returns the number of changes to keep.
    pub(super) fn length(&mut self, config: &Config, newest: u64, now: Instant) -> u64 {
        let age = Some(config.history.age).filter(|it| !it.is_zero());
        let is_old = |it: &&(Instant, u64)| now - it.0 >= age.unwrap_or(MAX_AGE).min(MAX_AGE);
        self.0.push_back((now, newest));
        let old = self.0.iter().take_while(is_old).count();
        self.0.drain(..old.saturating_sub(1));
        let recent = self
            .0
            .front()
            .filter(is_old)
            .and_then(|it| newest.checked_sub(it.1));
        recent
            .map_or(u64::MAX, |it| it.max(MIN_LENGTH))
            .min(config.journal_length)
    }
}

#[test]
fn the_journal_keeps_an_hour_within_its_limits() {
    let length = |history: u64, per_minute: u64, minutes: u64| {
        let (mut samples, mut config, start) = (Samples::default(), Config::default(), Instant::now());
        config.history.age = Duration::from_mins(history);
        let lengths =
            (0..=minutes).map(|it| samples.length(&config, it * per_minute, start + Duration::from_mins(it)));
        let last = Vec::from_iter(lengths).pop().unwrap();
        assert!(samples.0.len() <= 61);
        last
    };
    assert_eq!(length(10_000, 100, 59), 100_000, "after a start, no age is known");
    assert_eq!(length(10_000, 100, 500), 6_000);
    assert_eq!(length(0, 100, 500), 6_000);
    assert_eq!(length(20, 100, 500), 2_000);
    assert_eq!(length(10_000, 1, 500), 1_000);
    assert_eq!(length(10_000, 10_000, 500), 100_000);
}
