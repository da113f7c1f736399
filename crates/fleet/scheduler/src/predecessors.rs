//! Finds the Subscriptions that a new one may [inherit](Subscription::inheriting) its binding from.

use std::collections::{BTreeMap, BTreeSet};

use k8s_client::{Change, ObjectKey};
use placement::{Feed, Subscription};

use crate::cached::CachedSubscription;

/// The bound Subscriptions by their identifying feeds, including those that are being deleted.
#[derive(Debug, Default)]
pub(crate) struct Predecessors(BTreeMap<String, BTreeSet<ObjectKey>>);

impl Predecessors {
    pub(crate) fn update(&mut self, change: &Change<CachedSubscription>) {
        let [old, new] = [&change.old, &change.new].map(|cached| {
            let parsed = cached.iter().flat_map(|it| &it.parsed);
            let feeds = parsed
                .filter(|it| !it.bound.clusters.is_empty())
                .flat_map(Subscription::identifying_feeds);
            BTreeSet::from_iter(feeds.map(Feed::identity_text))
        });
        for feed in old.difference(&new) {
            if self
                .0
                .get_mut(feed)
                .is_some_and(|keys| keys.remove(&change.key) && keys.is_empty())
            {
                self.0.remove(feed);
            }
        }
        for feed in new {
            self.0.entry(feed).or_default().insert(change.key.clone());
        }
    }

    pub(crate) fn of(&self, subscription: &Subscription) -> impl Iterator<Item = &ObjectKey> {
        let feeds = subscription.feeds.iter();
        feeds.filter_map(|it| self.0.get(&it.identity_text())).flatten()
    }
}
