//! Caches values and reloads them in the background while pages use them, so that a slow cluster does not block a page.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use clock::MutexExt as _;
use tokio::sync::watch;
use tokio::time::Instant;

/// By default an unused value is dropped after this long, when it would be too stale to show.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// A value that is overdue by this long is not shown.
const MAX_STALENESS: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy)]
pub(crate) struct RefreshPolicy {
    /// From the end of one load to the start of the next.
    pub(crate) interval: Duration,
    /// How long a caller waits if there is no value.
    pub(crate) max_wait: Duration,
}

struct Entry<T> {
    /// The value and its load time. The running load holds the sender.
    value: watch::Receiver<Option<(T, Instant)>>,
    last_used: Instant,
    is_pinned: bool,
}

impl<T> Default for Entry<T> {
    fn default() -> Self {
        Self {
            value: watch::channel(None).1,
            last_used: Instant::now(),
            is_pinned: false,
        }
    }
}

pub(crate) struct RefreshCache<T> {
    entries: Mutex<BTreeMap<String, Entry<T>>>,
    idle_timeout: Duration,
}

impl<T> RefreshCache<T> {
    pub(crate) fn new(idle_timeout: Duration) -> Self {
        Self {
            entries: Mutex::default(),
            idle_timeout,
        }
    }
}

impl<T> Default for RefreshCache<T> {
    fn default() -> Self {
        Self::new(IDLE_TIMEOUT)
    }
}

impl<T: Clone + Send + Sync + 'static> RefreshCache<T> {
    /// The last value of a key; `None` while it is being loaded. `load` gets the previous value.
    pub(crate) async fn get<F>(
        &self,
        key: String,
        policy: RefreshPolicy,
        load: impl FnOnce(Option<T>) -> F,
    ) -> Option<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let mut value = self.refresh(key, policy.interval, load);
        let is_fresh = |it: &Option<(T, Instant)>| {
            it.as_ref()
                .is_some_and(|(_, at)| at.elapsed() < policy.interval + MAX_STALENESS)
        };
        let fresh = tokio::time::timeout(policy.max_wait, value.wait_for(is_fresh)).await;
        fresh.ok()?.ok()?.as_ref().map(|(value, _)| value.clone())
    }

    /// Waits for the running load, or else for a new one.
    pub(crate) async fn reload<F>(&self, key: String, load: impl FnOnce(Option<T>) -> F) -> Option<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let mut value = self.refresh(key, Duration::ZERO, load);
        value.changed().await.ok()?;
        value.borrow().as_ref().map(|(value, _)| value.clone())
    }

    /// Keeps a value however long it is unused.
    pub(crate) fn pin(&self, key: &str) {
        self.entries.locked().entry(key.to_owned()).or_default().is_pinned = true;
    }

    fn refresh<F>(
        &self,
        key: String,
        interval: Duration,
        load: impl FnOnce(Option<T>) -> F,
    ) -> watch::Receiver<Option<(T, Instant)>>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let mut entries = self.entries.locked();
        entries.retain(|_, entry| entry.is_pinned || entry.last_used.elapsed() < self.idle_timeout);
        let entry = entries.entry(key).or_default();
        entry.last_used = Instant::now();
        let is_loading = entry.value.has_changed().is_ok();
        let last = entry.value.borrow().clone();
        if !is_loading && last.as_ref().is_none_or(|(_, at)| at.elapsed() >= interval) {
            let loading = load(last.clone().map(|(value, _)| value));
            let (sender, receiver) = watch::channel(last);
            entry.value = receiver;
            tokio::spawn(async move { sender.send_replace(Some((loading.await, Instant::now()))) });
        }
        entry.value.clone()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_load_runs_once_and_callers_time_out() {
        let cache = RefreshCache::<u32>::new(IDLE_TIMEOUT * 2);
        let get = async |max_wait| {
            let policy = RefreshPolicy {
                interval: Duration::from_secs(1),
                max_wait: Duration::from_secs(max_wait),
            };
            let count = async |last: Option<u32>| {
                sleep(Duration::from_secs(5)).await;
                last.unwrap_or(0) + 1
            };
            cache.get("key".into(), policy, count).await
        };
        assert_eq!([get(1).await, get(1).await, get(4).await], [None, None, Some(1)]);
        advance(Duration::from_secs(2)).await;
        assert_eq!(get(0).await, Some(1));
        sleep(MAX_STALENESS * 2).await;
        assert_eq!([get(0).await, get(6).await], [None, Some(3)]);
        advance(IDLE_TIMEOUT * 2).await;
        assert_eq!(get(6).await, Some(1));
    }
}
