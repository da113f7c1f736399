//! The replica counts that the clusters have reported in a Subscription's status.

use std::collections::BTreeMap;

use fleet_api::apps::{ReplicaStatusView, SubscriptionStatusView};
use fleet_api::view::unsigned;

use crate::fleet::Fleet;
use crate::model::ClusterKey;

/// By feed key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Reported(BTreeMap<String, Feed>);

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Feed {
    total: Counts,
    /// By cluster id. A large status lists only examples, and lists of Subscriptions omit available clusters.
    listed: BTreeMap<String, Counts>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Counts {
    /// The pods that exist. From then on the cluster's predictor counts them.
    pub(crate) created: u32,
    pub(crate) ready: u32,
}

impl Counts {
    fn new(is_available: Option<bool>, status: ReplicaStatusView<'_>) -> Self {
        // A kind without replica counts, such as a Job, has reported once it is available.
        let has_counts = status.observed_generation().or(status.replicas()).is_some();
        let default = if !has_counts && is_available == Some(true) {
            u32::MAX
        } else {
            0
        };
        Self {
            created: unsigned(status.replicas()).unwrap_or(default),
            ready: unsigned(status.ready_replicas()).unwrap_or(default),
        }
    }
}

impl Reported {
    pub(crate) fn new(status: SubscriptionStatusView<'_>) -> Self {
        let feeds = status.aggregated_statuses().iter().map(|entry| {
            let (summary, details) = (entry.feed_status_summary(), entry.feed_status_details().iter());
            let listed = details.filter_map(|it| {
                Some((
                    it.cluster_id()?.to_owned(),
                    Counts::new(it.available(), it.replica_status()),
                ))
            });
            let total = Counts::new(summary.available(), summary.replica_status());
            (
                entry.feed().key(),
                Feed {
                    total,
                    listed: listed.collect(),
                },
            )
        });
        Self(feeds.collect())
    }

    /// Returns the clusters whose `count` is below their share, and by how much. What the total lacks beyond the listed
    /// clusters may be lacking in any of the others.
    pub(crate) fn lacking<'a>(
        &self,
        feed: &str,
        shares: impl Iterator<Item = (&'a ClusterKey, u32)>,
        fleet: &Fleet,
        count: fn(&Counts) -> u32,
    ) -> Vec<(&'a ClusterKey, u32)> {
        let none = Feed::default();
        let Feed { total, listed } = self.0.get(feed).unwrap_or(&none);
        let with_count = |(key, share)| {
            (
                key,
                share,
                fleet.get(key).and_then(|it| listed.get(&it.id)).map(count),
            )
        };
        let shares = Vec::from_iter(shares.filter(|it| it.1 > 0).map(with_count));
        let unlisted = listed
            .values()
            .map(count)
            .filter(|it| *it < u32::MAX)
            .fold(count(total), u32::saturating_sub);
        let expected = shares
            .iter()
            .filter(|it| it.2.is_none())
            .map(|it| it.1)
            .fold(0, u32::saturating_add);
        let lacking = shares.into_iter().map(|(key, share, count)| match count {
            Some(count) => (key, share.saturating_sub(count)),
            None => (key, share.min(expected.saturating_sub(unlisted))),
        });
        lacking.filter(|it| it.1 > 0).collect()
    }
}
