//! Follows the receivers of a Subscription's [drops] in each cluster.

use std::sync::Arc;

use distribution::ordering::receivers::{self, Charts, InCluster, Stage};
use distribution::render::drops::Returned;
use distribution::rows::DescriptionRow;
use distribution::sync::deploys_extensions;
use distribution::{Feed, rollout};
use fleet_api::apps::{Description, SUBSCRIPTIONS};
use fleet_api::data::may_hold_data;
use fleet_api::drops::{self, Drop, Progress, Receiver};
use fleet_api::labels;
use k8s_client::ObjectKey;
use machinery::meta;
use serde_json::Value;

use super::dependencies::{WAKE_DELAY, wait_key};
use super::indexes::{feed_key, subscription_key};
use super::rollout::BaseSource;
use super::{Delivery, Job};

/// The drops of one Base.
#[derive(Default)]
pub(super) struct Waiting {
    pub(super) progress: Progress,
    pub(super) returned: Vec<Returned>,
}

impl Delivery {
    /// Also has the Base requeued when a receiver changes.
    pub(super) fn waiting_drops(&self, base: &Value, subscription: &Value) -> Waiting {
        let (mut waiting, mut all) = (Waiting::default(), drops::of(subscription));
        all.retain(|it| it.applies_to(meta::namespace(base)));
        let Some(cluster) = all
            .first()
            .and_then(|_| self.clusters_of(meta::namespace(base)).pop())
        else {
            return waiting;
        };
        let is_supported = deploys_extensions(&cluster);
        for drop in &all {
            let stages = Vec::from_iter(
                drop.receivers
                    .iter()
                    .map(|it| self.stage_of(it, base, subscription, &cluster)),
            );
            let charts = Charts::new(drop, &stages, |it| self.has_charts(it, subscription));
            let wait = receivers::wait(drop, &stages, charts);
            // Clusternet's agent keeps only what its Descriptions list.
            if let Some(wait) = wait
                .as_ref()
                .filter(|_| !is_supported || stages.contains(&Stage::GoneBack))
            {
                let gone_back = drop
                    .receivers
                    .iter()
                    .zip(&stages)
                    .filter(|it| *it.1 == Stage::GoneBack);
                let former = Vec::from_iter(
                    gone_back
                        .map(|it| it.0.name.clone())
                        .chain([meta::namespaced_name(subscription)]),
                );
                let may_be_in_chart = |feed: &Feed| {
                    let is_listed = || !self.indexes().subscriptions.find(&feed_key(feed)).is_empty();
                    is_supported && charts.keep_objects && !feed.is_chart() && !is_listed()
                };
                let returns = |feed: &Feed| {
                    (!wait.is_data_only || may_hold_data(feed))
                        && !may_be_in_chart(feed)
                        && !self.has_other_owner(feed, base, &former)
                };
                waiting
                    .returned
                    .extend(self.returned(drop, subscription, returns));
            }
            waiting.progress.insert(drop.key(), wait);
        }
        waiting
    }

    fn returned(
        &self,
        drop: &Drop,
        subscription: &Value,
        returns: impl Fn(&Feed) -> bool,
    ) -> Option<Returned> {
        let entry = self
            .history_of(subscription)
            .into_iter()
            .find(|it| Some(it.spec.number) == drop.revision)?;
        let version = self.version(&entry.spec.version?, subscription).ok()?;
        let feeds = version.index().feeds.iter();
        let objects = feeds.filter(|it| drop.has(it) && returns(it)).cloned().collect();
        Some(Returned { version, objects })
    }

    /// Returns whether a Subscription other than the `former` owners delivers an object to the cluster of a Base, and has the Base
    /// requeued when that may change.
    fn has_other_owner(&self, feed: &Feed, base: &Value, former: &[String]) -> bool {
        let (job, namespace) = (Job::Base(ObjectKey::from_object(base)), meta::namespace(base));
        self.drop_waits.begin(&feed.identity_text(), &job);
        let mut all = self.indexes().subscriptions.find(&feed_key(feed));
        all.retain(|it| !former.contains(&meta::namespaced_name(it)));
        let has_feed = |description: &Arc<Value>| {
            let mut charts = Description::view(description).spec().charts().iter();
            charts.any(|it| it.feed().is_same(feed)) || DescriptionRow::new(description).contains_feed(feed)
        };
        all.iter().any(|other| {
            self.drop_waits
                .begin(&wait_key(meta::uid(other), namespace), &job);
            let base = self.base_in(other, namespace);
            base.is_some_and(|it| self.descriptions_of(&it).iter().any(has_feed))
        })
    }

    /// A Team learns nothing about the Subscriptions of others.
    fn subscription_of_receiver(&self, receiver: &Receiver, own: &Value) -> Option<Arc<Value>> {
        let team = |it: &Value| self.tenancy().owner(meta::namespace(it)).team().cloned();
        let (namespace, name) = receiver.name.split_once('/')?;
        let found = self.shared.cache(&SUBSCRIPTIONS).get(Some(namespace), name);
        found.filter(|it| !meta::is_deleting(it) && team(it) == team(own))
    }

    fn has_charts(&self, receiver: &Receiver, own: &Value) -> bool {
        self.subscription_of_receiver(receiver, own)
            .is_some_and(|it| Feed::all_from_spec(&it).iter().any(Feed::is_chart))
    }

    fn stage_of(&self, receiver: &Receiver, base: &Value, own: &Value, cluster: &Value) -> Stage {
        let (job, namespace) = (Job::Base(ObjectKey::from_object(base)), meta::namespace(base));
        self.drop_waits.begin(&receiver.name, &job);
        let Some(subscription) = self.subscription_of_receiver(receiver, own) else {
            return receivers::stage(receiver, cluster, None);
        };
        self.drop_waits
            .begin(&wait_key(meta::uid(&subscription), namespace), &job);
        let rollouts = self.indexes().rollouts.find(&subscription_key(
            meta::namespace(&subscription),
            meta::name(&subscription),
        ));
        let base = self.base_in(&subscription, namespace);
        let found = InCluster {
            subscription: &subscription,
            rollout: rollout::active(&rollouts).map(Arc::as_ref),
            history: &self.history_of(&subscription),
            base: base.as_deref(),
            descriptions: &base
                .as_ref()
                .map(|it| self.descriptions_of(it))
                .unwrap_or_default(),
            is_rendered: &|base| {
                let source = self.base_source(base, Some(&subscription));
                !matches!(source, BaseSource::Held(_)) && self.is_rendered(base, &subscription, &source)
            },
        };
        receivers::stage(receiver, cluster, Some(found))
    }

    /// Requeues the Bases whose drops wait for the Subscription of a Base or Description in that cluster.
    pub(super) fn wake_drops_in_cluster(&self, object: &Value) {
        let uid = meta::label(object, labels::SUBSCRIPTION_UID).unwrap_or_default();
        self.wake_drops(&wait_key(uid, meta::namespace(object)));
    }

    /// Requeues those that wait for a Subscription, given as `NAMESPACE/NAME`, or for the identity of a feed, in any cluster.
    pub(super) fn wake_drops(&self, key: &str) {
        for job in self.drop_waits.take(key) {
            self.queue.add_after(job, WAKE_DELAY);
        }
    }
}
