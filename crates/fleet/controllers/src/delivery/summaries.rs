//! Paces the jobs that only summarize a Subscription's clusters. Subscriptions that change together take turns: at a
//! fixed rate for each, the summaries would grow with the square of their number.

use std::collections::BTreeMap;
use std::time::Duration;

use fleet_api::apps::Subscription;
use machinery::meta;
use serde_json::Value;
use tokio::time::Instant;

/// The time that a turn takes for each object in each cluster, which keeps all summaries to a fraction of a core.
const TURN_PER_OBJECT: Duration = Duration::from_micros(250);
const MAX_DELAY: Duration = Duration::from_secs(15);
/// Limits a Subscription's wait to a multiple of its delay, so that a large one does not hold up small ones.
const MAX_SLOWDOWN: u32 = 15;

#[derive(Debug, Default)]
pub(super) struct Summaries {
    /// When each Subscription's latest turn is due, by UID.
    turns: BTreeMap<String, Instant>,
    /// The end of the last turn.
    busy_until: Option<Instant>,
}

impl Summaries {
    /// Returns the time until a Subscription's next turn. Without others, that is 1 s from 100 clusters on, and more above
    /// 4,000 objects in all of them.
    pub(super) fn delay(&mut self, subscription: &Value, now: Instant) -> Duration {
        let uid = meta::uid(subscription);
        if let Some(due) = self.turns.get(uid).filter(|due| **due > now) {
            return *due - now;
        }
        let bound = Subscription::view(subscription).status().binding_clusters().len();
        let objects =
            u32::try_from(bound * Subscription::view(subscription).spec().feeds().len()).unwrap_or(u32::MAX);
        let turn = TURN_PER_OBJECT * objects;
        let alone = turn.clamp(
            Duration::from_micros(100 * bound.min(100).pow(2) as u64),
            MAX_DELAY,
        );
        let backlog = self
            .busy_until
            .map_or(Duration::ZERO, |it| it.saturating_duration_since(now));
        let queued = (backlog + turn).min(MAX_DELAY);
        let delay = queued.clamp(alone, alone * MAX_SLOWDOWN);
        self.busy_until = Some(now + queued);
        self.turns.insert(uid.to_owned(), now + delay);
        delay
    }

    pub(super) fn forget(&mut self, subscription: &Value) {
        self.turns.remove(meta::uid(subscription));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn subscriptions_take_turns_and_small_ones_wait_little() {
        let (mut summaries, start) = (Summaries::default(), Instant::now());
        let mut delay = |uid: usize, clusters: usize, millis: u64| {
            let subscription = json!({"metadata": {"uid": uid.to_string()}, "spec": {"feeds": [{}, {}]},
                "status": {"bindingClusters": vec!["a/a"; clusters]}});
            let now = start + Duration::from_millis(millis);
            summaries.delay(&subscription, now).as_millis()
        };
        let all = Vec::from_iter((0..400).map(|uid| delay(uid, 100, 0)));
        assert_eq!(
            [all[0], all[19], all[99], all[399]],
            [1_000, 1_000, 5_000, 15_000]
        );
        assert_eq!(delay(99, 100, 2_000), 3_000, "a further report keeps the turn");
        assert_eq!(delay(400, 2, 2_000), 15);
        assert_eq!(delay(399, 100, 16_000), 1_000, "the backlog is over");
    }
}
