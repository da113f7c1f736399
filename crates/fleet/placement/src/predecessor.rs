//! A renamed Subscription is a new object, but its workloads and data are in the clusters already. So a Subscription
//! without a binding starts from that of a *predecessor*: one that has the same workload or claim, and is scheduled in the same way.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::Arc;

use fleet_api::feed::Feed;

use crate::fleet::Fleet;
use crate::model::{Bound, ClusterKey, Subscription, selects};

impl Subscription {
    /// Returns the feeds by which a successor is recognized. Unrelated applications share other kinds, such as Namespaces.
    pub fn identifying_feeds(&self) -> impl Iterator<Item = &Feed> {
        self.feeds.iter().filter(|feed| {
            let is_divided = || {
                self.bound
                    .replicas
                    .get(&feed.key())
                    .is_some_and(|it| !it.is_empty())
            };
            feed.is_chart()
                || matches!(
                    &*feed.kind,
                    "PersistentVolumeClaim" | "StatefulSet" | "Deployment" | "DaemonSet"
                )
                || is_divided()
        })
    }

    /// Returns this Subscription with the binding of its first predecessor among `others`, if it has no binding itself.
    pub fn inheriting<S: Borrow<Self>>(
        &self,
        others: impl IntoIterator<Item = S>,
        fleet: &Fleet,
    ) -> Option<Self> {
        if !self.bound.clusters.is_empty() {
            return None;
        }
        let bound = others
            .into_iter()
            .find_map(|it| self.binding_from(it.borrow(), fleet))?;
        Some(Self {
            bound,
            ..self.clone()
        })
    }

    fn binding_from(&self, other: &Self, fleet: &Fleet) -> Option<Bound> {
        let has = |feed: &Feed| self.feeds.iter().any(|it| it.is_same(feed));
        if (self.strategy, &self.scheduler_name, &self.tolerations)
            != (other.strategy, &other.scheduler_name, &other.tolerations)
            || !other.identifying_feeds().any(has)
        {
            return None;
        }
        // With other subscribers, it may be meant to run beside the other one, in clusters of its own.
        let is_selected = |key: &ClusterKey| {
            fleet.get(key).is_some_and(|cluster| {
                self.subscribers == other.subscribers
                    || self
                        .subscribers
                        .iter()
                        .any(|it| selects(&it.affinity, &cluster.labels))
            })
        };
        let clusters = other.bound.clusters.iter().enumerate();
        let (positions, clusters): (Vec<usize>, Vec<Arc<ClusterKey>>) = clusters
            .filter(|it| is_selected(it.1))
            .map(|(index, key)| (index, Arc::clone(key)))
            .unzip();
        if clusters.is_empty() {
            return None;
        }
        let shares = other.feeds.iter().filter_map(|theirs| {
            let own = self.feeds.iter().find(|it| it.is_same(theirs))?;
            let list = other.bound.replicas.get(&theirs.key())?;
            Some((
                own.key(),
                positions.iter().filter_map(|it| list.get(*it).copied()).collect(),
            ))
        });
        Some(Bound {
            clusters,
            replicas: BTreeMap::from_iter(shares),
            rules: self.bound.rules.clone(),
            is_inherited: true,
            ..other.bound.clone()
        })
    }
}
