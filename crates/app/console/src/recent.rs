//! Values that are reloaded in the background while pages use them, so that a slow cluster does not hold a page up.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// A value that nobody asks for is dropped after this long, and a watch cache with it.
const UNUSED: Duration = Duration::from_mins(3);
/// A value that is overdue by this long is not shown.
const TOO_OLD: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    /// From the end of one load to the start of the next.
    pub(crate) every: Duration,
    /// How long a caller waits if there is no value.
    pub(crate) patience: Duration,
}

struct Entry<T> {
    /// The value, and when it was loaded. The sender is the running load's.
    value: watch::Receiver<Option<(T, Instant)>>,
    used: Instant,
}

pub(crate) struct Recent<T>(Mutex<BTreeMap<String, Entry<T>>>);

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone + Send + Sync + 'static> Recent<T> {
    /// The last value of a key; `None` while it is being loaded. `load` gets the previous value.
    pub(crate) async fn get<F>(&self, key: String, pace: Pace, load: impl FnOnce(Option<T>) -> F) -> Option<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let mut value = self.refresh(key, pace.every, load);
        let is_fresh = |it: &Option<(T, Instant)>| {
            it.as_ref()
                .is_some_and(|(_, at)| at.elapsed() < pace.every + TOO_OLD)
        };
        let fresh = tokio::time::timeout(pace.patience, value.wait_for(is_fresh)).await;
        fresh.ok()?.ok()?.as_ref().map(|(value, _)| value.clone())
    }

    fn refresh<F>(
        &self,
        key: String,
        every: Duration,
        load: impl FnOnce(Option<T>) -> F,
    ) -> watch::Receiver<Option<(T, Instant)>>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let mut entries = self.0.lock().expect("no holder panics");
        entries.retain(|_, entry| entry.used.elapsed() < UNUSED);
        let entry = entries.entry(key).or_insert_with(|| Entry {
            value: watch::channel(None).1,
            used: Instant::now(),
        });
        entry.used = Instant::now();
        let is_loading = entry.value.has_changed().is_ok();
        let last = entry.value.borrow().clone();
        if !is_loading && last.as_ref().is_none_or(|(_, at)| at.elapsed() >= every) {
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
    async fn a_slow_load_runs_once_and_nobody_waits_beyond_their_patience() {
        let recent = Recent::<u32>::default();
        let get = async |patience| {
            let pace = Pace {
                every: Duration::from_secs(1),
                patience: Duration::from_secs(patience),
            };
            let count = async |last: Option<u32>| {
                sleep(Duration::from_secs(5)).await;
                last.unwrap_or(0) + 1
            };
            recent.get("key".into(), pace, count).await
        };
        assert_eq!([get(1).await, get(1).await, get(4).await], [None, None, Some(1)]);
        advance(Duration::from_secs(2)).await;
        assert_eq!(get(0).await, Some(1));
        sleep(TOO_OLD * 2).await;
        assert_eq!([get(0).await, get(6).await], [None, Some(3)]);
        advance(UNUSED).await;
        assert_eq!(get(6).await, Some(1));
    }
}
