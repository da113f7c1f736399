//! Handles changes of Rollouts and revisions.

use std::collections::BTreeSet;

use distribution::overrides::deferred;
use fleet_api::rollouts::Rollout;
use fleet_api::{annotations, apps, revisions};
use k8s_client::{Change, ObjectKey};
use machinery::meta;
use serde_json::Value;

use super::{differs, is_deleting};
use crate::delivery::indexes::{is_deferred_override, subscription_key};
use crate::delivery::{Delivery, Job};

/// Returns the windows and gates of a Rollout, if it has any.
fn windows(rollout: &Value) -> Option<Value> {
    let spec = Rollout::view(rollout).spec();
    let lists = spec
        .waves()
        .iter()
        .map(|it| it.windows().json())
        .chain([spec.windows().json(), spec.cluster_gates().json()]);
    let all: Value = lists.cloned().collect();
    machinery::json::items(&all)
        .any(|it| !it[0].is_null())
        .then_some(all.clone())
}

impl Delivery {
    pub(super) fn on_rollout(&self, change: &Change) {
        let view = |it: &Value| {
            let annotations = it["metadata"]["annotations"].clone();
            (
                it["spec"].clone(),
                is_deleting(it),
                annotations,
                it["status"].clone(),
            )
        };
        if !differs(change, view) {
            return;
        }
        let states = [&change.old, &change.new].into_iter().flatten();
        let name = |it: &Value| Rollout::view(it).spec().subscription().to_owned();
        let names: BTreeSet<String> = states.map(|it| name(it)).collect();
        let existence_changed = differs(change, |it| (name(it), is_deleting(it)));
        for name in names {
            let key = ObjectKey::new(&*change.key.namespace, name);
            self.queue.add(Job::Revisions(key.clone()));
            let stage = |it: &Value| {
                let status = Rollout::view(it).status();
                (status.phase().known(), status.stable_version().map(str::to_owned))
            };
            if differs(change, stage) {
                self.wake_drops(&key.to_string());
            }
            if differs(change, |it| {
                Rollout::view(it).status().phase() == fleet_api::rollouts::RolloutPhase::RolledBack
            }) {
                self.queue.add(Job::Status(key.clone()));
            }
            // The Bases depend on whether a Rollout controls them.
            let subscription = self.shared.cache(&apps::SUBSCRIPTIONS).get_key(&key);
            if let Some(subscription) = &subscription
                && change.states().any(|it| windows(it).is_some())
                && differs(change, windows)
            {
                let uid = crate::index::IndexKey::Uid(machinery::meta::uid(subscription).to_owned());
                for key in self.indexes().descriptions.keys(&[uid]) {
                    self.queue.add(Job::Description(key));
                }
            }
            if let Some(subscription) = subscription.filter(|_| existence_changed) {
                self.enqueue_bases(&subscription);
            }
        }
    }

    /// Handles the creation or deletion of a revision's piece. Updates are ignored, because pieces are immutable.
    pub(super) fn on_piece(&self, change: &Change) {
        let owner =
            meta::annotation(change.object(), annotations::REVISION_OF).and_then(|it| it.split_once('/'));
        let (Some((namespace, name)), false) = (owner, change.old.is_some() && change.new.is_some()) else {
            return;
        };
        let key = ObjectKey::new(namespace, name);
        let Some(subscription) = self.shared.cache(&apps::SUBSCRIPTIONS).get_key(&key) else {
            return self.enqueue_rollouts([key]);
        };
        let has_rollout = self.indexes().rollouts.has(&subscription_key(namespace, name));
        match (is_deferred_override(change.object()), &change.new) {
            (true, Some(_)) => self.enqueue_batched(&subscription, Job::Revisions),
            // A Base stores its overrides itself, and does so again if one is deleted.
            (true, None) => {
                self.enqueue_batched(&subscription, Job::Revisions);
                let bases = self.bases_of(&subscription);
                for base in bases
                    .iter()
                    .filter(|it| deferred::needs_secret(it, &change.key.name))
                {
                    self.queue.add(Job::Base(ObjectKey::from_object(base)));
                }
            }
            // A Base can be seen at its new version before the version's Secrets are.
            (false, Some(_)) if has_rollout => {
                self.enqueue_rollouts([key]);
                self.enqueue_bases(&subscription);
            }
            (false, Some(_)) => self.enqueue_rollouts([key]),
            (false, None) => {
                self.forget_stored(&key, change.object());
                self.enqueue_rollouts([key]);
            }
        }
    }

    pub(super) fn on_record(&self, change: &Change) {
        let name = revisions::SubscriptionRevision::view(change.object())
            .spec()
            .subscription();
        let key = ObjectKey::new(&*change.key.namespace, name);
        if change.new.is_none() {
            self.forget_stored(&key, change.object());
        }
        self.queue.add(Job::Status(key.clone()));
        self.enqueue_rollouts([key]);
    }
}
