//! The scheduling queue, with priorities and backoff. It has no clock.
//!
//! The caller passes the time as a [`Duration`] since any fixed instant. An item is in at most one state: active,
//! waiting for its backoff, or popped.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::time::Duration;

pub const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
pub const MAX_BACKOFF: Duration = Duration::from_secs(10);

/// A popped item. Return it with [`Queue::retry`], or drop it when it is done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item<K> {
    pub key: K,
    /// Higher priorities are popped first.
    pub priority: i32,
    /// The number of earlier failed attempts.
    pub attempts: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Position {
    /// Active since this time.
    Active { since: Duration, sequence: u64 },
    /// Waiting until this time.
    Waiting { until: Duration },
}

#[derive(Debug)]
struct Entry {
    priority: i32,
    attempts: u32,
    position: Position,
}

/// A queue ordered by priority (larger first), then by the time of arrival.
#[derive(Debug)]
pub struct Queue<K> {
    entries: BTreeMap<K, Entry>,
    /// (inverted priority, arrival, sequence, key).
    active: BTreeSet<(i64, Duration, u64, K)>,
    waiting: BTreeSet<(Duration, K)>,
    sequence: u64,
}

impl<K> Default for Queue<K> {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            active: BTreeSet::new(),
            waiting: BTreeSet::new(),
            sequence: 0,
        }
    }
}

impl<K: Ord + Clone> Queue<K> {
    /// Adds an item. One that is already active or in backoff keeps its time and takes the new priority.
    pub fn add(&mut self, key: K, priority: i32, now: Duration) {
        match self.remove(&key) {
            // An item that only waits for a requeue has not failed, so adding it makes it active now.
            Some(entry) if entry.attempts > 0 || matches!(entry.position, Position::Active { .. }) => {
                self.insert(key, Entry { priority, ..entry });
            }
            Some(_) | None => {
                let position = self.active_from(now);
                self.insert(
                    key,
                    Entry {
                        priority,
                        attempts: 0,
                        position,
                    },
                );
            }
        }
    }

    /// Removes an item, whether it is active or waiting.
    pub fn delete(&mut self, key: &K) {
        self.remove(key);
    }

    /// Requeues a popped item with backoff: 1 s, doubled per attempt, up to 10 s.
    ///
    /// If the item was added again in the meantime, that entry takes over its attempts and backoff.
    pub fn retry(&mut self, item: Item<K>, now: Duration) {
        let attempts = item.attempts.saturating_add(1);
        let until = now + clock::backoff::doubled(INITIAL_BACKOFF, item.attempts, MAX_BACKOFF);
        let priority = self
            .remove(&item.key)
            .map_or(item.priority, |entry| entry.priority);
        self.insert(
            item.key,
            Entry {
                priority,
                attempts,
                position: Position::Waiting { until },
            },
        );
    }

    /// Requeues an item after a delay, or as soon as it is added again. An item that is already queued is unchanged.
    pub fn requeue_after(&mut self, item: Item<K>, after: Duration, now: Duration) {
        if self.entries.contains_key(&item.key) {
            return;
        }
        let entry = Entry {
            priority: item.priority,
            attempts: 0,
            position: Position::Waiting { until: now + after },
        };
        self.insert(item.key, entry);
    }

    /// Returns the next item that is due.
    pub fn pop(&mut self, now: Duration) -> Option<Item<K>> {
        self.flush(now);
        let (_, _, _, key) = self.active.first().cloned()?;
        let entry = self.remove(&key).expect("an active key has an entry");
        Some(Item {
            key,
            priority: entry.priority,
            attempts: entry.attempts,
        })
    }

    /// Returns when the next item is due, or `None` if the queue is empty.
    pub fn next_due(&self) -> Option<Duration> {
        match self.active.first() {
            Some((_, since, _, _)) => Some(*since),
            None => self.waiting.first().map(|(until, _)| *until),
        }
    }

    /// Returns the numbers of active and waiting items.
    pub fn depth(&self) -> (usize, usize) {
        (self.active.len(), self.waiting.len())
    }

    fn active_from(&mut self, since: Duration) -> Position {
        self.sequence += 1;
        Position::Active {
            since,
            sequence: self.sequence,
        }
    }

    fn flush(&mut self, now: Duration) {
        while let Some((until, key)) = self.waiting.first().cloned() {
            if until > now {
                break;
            }
            let entry = self.remove(&key).expect("a waiting key has an entry");
            let position = self.active_from(until);
            self.insert(key, Entry { position, ..entry });
        }
    }

    fn insert(&mut self, key: K, entry: Entry) {
        match entry.position {
            Position::Active { since, sequence } => {
                self.active
                    .insert((-i64::from(entry.priority), since, sequence, key.clone()));
            }
            Position::Waiting { until } => {
                self.waiting.insert((until, key.clone()));
            }
        }
        self.entries.insert(key, entry);
    }

    fn remove(&mut self, key: &K) -> Option<Entry> {
        let entry = self.entries.remove(key)?;
        match entry.position {
            Position::Active { since, sequence } => {
                self.active
                    .remove(&(-i64::from(entry.priority), since, sequence, key.clone()));
            }
            Position::Waiting { until } => {
                self.waiting.remove(&(until, key.clone()));
            }
        }
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn pop(queue: &mut Queue<&'static str>, seconds: u64) -> Option<Item<&'static str>> {
        queue.pop(at(seconds))
    }

    #[test]
    fn pops_by_priority_then_by_arrival() {
        let mut queue = Queue::default();
        for (index, (key, priority)) in [("a", 0), ("b", 1_000), ("c", 100), ("d", 100)]
            .into_iter()
            .enumerate()
        {
            queue.add(key, priority, at(index as u64));
        }
        let order: Vec<i32> = std::iter::from_fn(|| pop(&mut queue, 9))
            .map(|item| item.priority)
            .collect();
        assert_eq!(order, [1_000, 100, 100, 0]);
    }

    #[test]
    fn backs_off_exponentially() {
        let mut queue = Queue::default();
        queue.add("a", 0, at(0));
        let mut now = 0;
        let mut waits = Vec::new();
        for attempt in 0..6 {
            let item = pop(&mut queue, now).unwrap();
            assert_eq!(item.attempts, attempt);
            queue.retry(item, at(now));
            assert_eq!(queue.depth(), (0, 1));
            assert_eq!(pop(&mut queue, now), None);
            let due = queue.next_due().unwrap().as_secs();
            waits.push(due - now);
            now = due;
        }
        assert_eq!(waits, [1, 2, 4, 8, 10, 10]);
    }

    #[test]
    fn requeues_after_a_delay_or_on_add() {
        let mut queue = Queue::default();
        queue.add("a", 0, at(0));
        let item = pop(&mut queue, 0).unwrap();
        queue.requeue_after(item, at(30), at(0));
        assert_eq!((pop(&mut queue, 29), queue.next_due()), (None, Some(at(30))));
        let item = pop(&mut queue, 30).unwrap();
        assert_eq!(item.attempts, 0, "it has not failed");
        queue.requeue_after(item, at(30), at(30));
        queue.add("a", 0, at(31));
        let item = pop(&mut queue, 31).unwrap();
        queue.retry(item.clone(), at(31));
        queue.requeue_after(item, at(30), at(31));
        assert_eq!(queue.next_due(), Some(at(32)), "a back-off is not made longer");
    }

    #[test]
    fn refreshes_in_place_and_deletes() {
        let mut queue = Queue::default();
        queue.add("a", 0, at(0));
        queue.add("b", 0, at(1));
        queue.add("a", 0, at(2));
        assert_eq!(
            pop(&mut queue, 3).unwrap().key,
            "a",
            "an update does not send an item to the end"
        );
        queue.add("c", 5, at(3));
        queue.delete(&"c");
        assert_eq!(pop(&mut queue, 3).unwrap().key, "b");
        assert_eq!(pop(&mut queue, 3), None);
        assert_eq!(queue.next_due(), None);
    }
}
