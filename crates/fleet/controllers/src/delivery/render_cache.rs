//! Limits the age of the [`RenderCache`], which would otherwise fill up with superseded revisions.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use distribution::render::object::RenderCache;
use tokio::time::Instant;

/// Each expiry costs one more rendering of the objects in use, however many clusters they go to.
const MAX_AGE: Duration = Duration::from_mins(5);

#[derive(Default)]
pub(super) struct Expiring(Mutex<Option<(Instant, Arc<RenderCache>)>>);

impl Expiring {
    /// Returns the cache, or an empty one if it has expired.
    pub(super) fn current(&self) -> Arc<RenderCache> {
        let mut slot = self.0.locked();
        slot.take_if(|(created, _)| created.elapsed() >= MAX_AGE);
        let (_, cache) = slot.get_or_insert_with(|| (Instant::now(), Arc::default()));
        Arc::clone(cache)
    }
}

#[cfg(test)]
#[tokio::test(start_paused = true)]
async fn a_cache_is_shared_and_then_freed_even_if_it_stays_in_use() {
    let expiring = Expiring::default();
    let first = Arc::downgrade(&expiring.current());
    for is_kept in [true, false] {
        tokio::time::advance(MAX_AGE / 2).await;
        drop(expiring.current());
        assert_eq!(first.upgrade().is_some(), is_kept);
    }
}
