//! Orders the writes of Sources that have an object in common, so that two that add the same template share it.

use std::collections::BTreeSet;
use std::sync::Mutex;

use clock::MutexExt as _;
use fleet_api::feed::Feed;
use tokio::sync::Notify;

/// The objects that Sources are writing.
#[derive(Debug, Default)]
pub struct ObjectLocks {
    held: Mutex<BTreeSet<String>>,
    released: Notify,
}

#[must_use]
pub(super) struct Guard<'a>(&'a ObjectLocks, BTreeSet<String>);

impl ObjectLocks {
    /// Locks all objects at once, so a Source that waits holds none.
    pub(super) async fn lock(&self, objects: &[Feed]) -> Guard<'_> {
        let wanted = BTreeSet::from_iter(objects.iter().map(Feed::identity_text));
        loop {
            let released = self.released.notified();
            {
                let mut held = self.held.locked();
                if held.is_disjoint(&wanted) {
                    held.extend(wanted.clone());
                    return Guard(self, wanted);
                }
            }
            released.await;
        }
    }
}

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        self.0.held.locked().retain(|it| !self.1.contains(it));
        self.0.released.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn only_a_common_object_makes_a_source_wait() {
        let locks = ObjectLocks::default();
        let feeds = ["a", "b"].map(|it| Feed {
            name: it.into(),
            ..Feed::default()
        });
        let first = locks.lock(&feeds[..1]).now_or_never();
        let mut both = Box::pin(locks.lock(&feeds));
        assert!((&mut both).now_or_never().is_none());
        assert!(locks.lock(&feeds[1..]).now_or_never().is_some());
        drop(first);
        assert!(both.now_or_never().is_some());
    }
}
