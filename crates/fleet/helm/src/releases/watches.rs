//! Watches of a member that start and stop as the releases need them.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::task::Poll;

use clock::MutexExt as _;
use futures::stream::{self, BoxStream, Stream, StreamExt as _};
use futures::task::AtomicWaker;
use k8s_client::{Cache, Change};

pub(super) struct Watches<K> {
    all: Mutex<BTreeMap<K, (Cache, BoxStream<'static, Change>)>>,
    /// Woken when one is added.
    waker: AtomicWaker,
}

impl<K> Default for Watches<K> {
    fn default() -> Self {
        Self {
            all: Mutex::default(),
            waker: AtomicWaker::new(),
        }
    }
}

impl<K: Ord + Clone> Watches<K> {
    /// Returns a watch, which is started unless it runs.
    pub(super) fn cache(&self, key: K, start: impl FnOnce() -> Cache) -> Cache {
        let start = || {
            let cache = start();
            let changes = k8s_client::controller::changes(&cache);
            self.waker.wake();
            (cache, changes)
        };
        self.all.locked().entry(key).or_insert_with(start).0.clone()
    }

    pub(super) fn get(&self, key: &K) -> Option<Cache> {
        Some(self.all.locked().get(key)?.0.clone())
    }

    /// Stops the others.
    pub(super) fn retain(&self, is_needed: impl Fn(&K) -> bool) {
        self.all.locked().retain(|key, _| is_needed(key));
    }

    /// The changes of all.
    pub(super) fn changes(&self) -> impl Stream<Item = (K, Change)> {
        stream::poll_fn(move |context| {
            self.waker.register(context.waker());
            for (key, (_, changes)) in self.all.locked().iter_mut() {
                if let Poll::Ready(Some(change)) = changes.poll_next_unpin(context) {
                    return Poll::Ready(Some((key.clone(), change)));
                }
            }
            Poll::Pending
        })
    }
}
