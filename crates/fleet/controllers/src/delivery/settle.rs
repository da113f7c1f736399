//! Makes edits that are made together take effect together. Existing Descriptions are not updated while edits continue,
//! while the scheduler has not caught up with them, or while a change set is incomplete.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use clock::MutexExt as _;
use clock::debounce::{Debouncer, Window};
use distribution::Feed;
use distribution::dividing::scheduler_wait::{Lookup, SchedulerWaits, View};
use distribution::ordering::change_set::{self, ChangeSetState};
use fleet_api::apps::Subscription;
use fleet_api::change_set::{completed, count};
use fleet_api::overrides::Override;
use fleet_api::resolver::Resolver;
use fleet_api::{apps, overrides};
use k8s_client::{Change, ObjectKey, Outcome};
use machinery::meta;
use serde_json::Value;
use tokio::time::Instant;

use super::indexes::feed_key;
use super::{Delivery, Job};
use crate::index::IndexKey;

/// The recent edits of Subscriptions, by UID.
pub(super) struct Settle {
    /// The default, which a Subscription can override.
    window: Duration,
    started: Instant,
    edits: Mutex<Debouncer<String>>,
    waiting: Mutex<SchedulerWaits>,
}

impl Settle {
    pub(super) fn new(window: Duration) -> Self {
        Self {
            window,
            started: Instant::now(),
            edits: Mutex::default(),
            waiting: Mutex::default(),
        }
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn edits(&self) -> MutexGuard<'_, Debouncer<String>> {
        self.edits.locked()
    }

    fn waiting(&self) -> MutexGuard<'_, SchedulerWaits> {
        self.waiting.locked()
    }

    /// Records an edit to a Subscription or to something it distributes.
    pub(super) fn edited(&self, subscription: &Value) {
        let window =
            Window::from_quiet_period(fleet_api::settle::for_subscription(subscription, self.window));
        let uid = meta::uid(subscription).to_owned();
        self.edits().record_edit(uid, window, self.now());
    }

    /// Returns how long a Subscription's edits still have to settle.
    pub(super) fn remaining(&self, subscription: &Value) -> Option<Duration> {
        self.edits()
            .remaining(&meta::uid(subscription).to_owned(), self.now())
    }

    /// Forgets a deleted Subscription.
    pub(super) fn forget(&self, subscription: &Value) {
        self.edits().forget(&meta::uid(subscription).to_owned());
        self.waiting().forget(meta::uid(subscription));
    }
}

/// A Base and the related objects that its reconcile has read.
pub(super) struct BaseInputs<'a> {
    pub(super) base: &'a Value,
    pub(super) subscription: &'a Value,
    pub(super) inventory: Option<&'a Value>,
    pub(super) template: &'a Lookup<'a>,
}

impl Delivery {
    /// Records an edit for every Subscription with one of these index keys.
    pub(super) fn edited(&self, index_keys: &[IndexKey]) {
        let keys = self.indexes().subscriptions.keys(index_keys);
        let all = self.shared.cache(&apps::SUBSCRIPTIONS);
        for subscription in keys.iter().filter_map(|key| all.get_key(key)) {
            self.settle.edited(&subscription);
        }
    }

    /// Returns the reconcile outcome if a Base's Descriptions must stay unchanged for now.
    pub(super) fn hold_outcome(&self, inputs: &BaseInputs<'_>) -> Option<Outcome> {
        let subscription = inputs.subscription;
        let uid = meta::uid(subscription);
        let view = View {
            subscription,
            inventory: inputs.inventory,
            template: self.feed_inventory.then_some(inputs.template),
        };
        let now = self.settle.now();
        let has_descriptions = || self.indexes().descriptions.has(&IndexKey::Uid(uid.to_owned()));
        let scheduler_wait = self.settle.waiting().check(uid, &view, has_descriptions, now);
        let hold = |reason: &str, outcome: Outcome| {
            let (namespace, name) = (meta::namespace(subscription), meta::name(subscription));
            tracing::debug!(
                namespace,
                name,
                why = reason,
                "holding the Descriptions of a Subscription"
            );
            Some(outcome)
        };
        if let Some(incomplete) = self.change_set_state(subscription).incomplete.first() {
            return hold(&incomplete.to_string(), Outcome::Done);
        }
        // Old feeds with new templates would be half of an edit. The Base of an unbound cluster keeps its old feeds, but
        // the template of one that an application has dropped may be another's by now.
        if apps::Base::view(inputs.base).spec().feeds() != Subscription::view(subscription).spec().feeds()
            && Feed::all_from_spec(inputs.base) != Feed::all_from_spec(subscription)
            && (Resolver::new(subscription).is_application()
                || Subscription::view(subscription)
                    .status()
                    .bound_namespaces()
                    .any(|it| it == meta::namespace(inputs.base)))
        {
            return hold("the Base does not have the new feeds yet", Outcome::Done);
        }
        if let Some((unsettled, remaining)) = scheduler_wait {
            return hold(unsettled.message(), Outcome::After(remaining));
        }
        let remaining = self.settle.remaining(subscription)?;
        if has_descriptions() {
            return hold("waiting for edits to settle", Outcome::After(remaining));
        }
        None
    }

    /// Returns the state of the change sets that affect a Subscription.
    pub(super) fn change_set_state(&self, subscription: &Value) -> ChangeSetState {
        let mut indexes = self.indexes();
        let mut related = indexes.overrides_of(subscription);
        if indexes.has_feeds_in_sets() {
            for (feed, template) in indexes.templates_of(subscription) {
                related.extend(template);
                related.extend(indexes.policies_in_sets(&feed));
            }
        }
        let indexes = std::cell::RefCell::new(indexes);
        change_set::state(
            subscription,
            &related,
            &|set| indexes.borrow_mut().change_set_members(set),
            &|set| indexes.borrow_mut().was_complete(set),
        )
    }

    /// Queues the Subscriptions affected by a change set that an object joined or left, or that was recorded as
    /// complete but no longer is.
    pub(super) fn handle_change_sets(&self, change: &Change) {
        let set_name = |state: &Option<Arc<Value>>| {
            state
                .as_deref()
                .and_then(fleet_api::change_set::from_object)
                .map(str::to_owned)
        };
        let (old, new) = (set_name(&change.old), set_name(&change.new));
        let mut affected = Vec::new();
        if old != new {
            affected.extend([&change.old, &change.new].into_iter().flatten().cloned());
            for set in [old, new].into_iter().flatten() {
                affected.extend(self.indexes().change_set_members(&set));
            }
        }
        let is_new = |set: &&str| {
            change
                .old
                .iter()
                .flat_map(|it| completed(it))
                .all(|it| it != *set)
        };
        for set in change
            .new
            .iter()
            .filter(|_| change.old.is_some())
            .flat_map(|it| completed(it))
            .filter(is_new)
        {
            let remaining = self.indexes().change_set_members(set);
            if count(set).is_ok_and(|count| remaining.len() < count) {
                affected.extend(remaining);
            }
        }
        let mut keys = std::collections::BTreeSet::new();
        for object in affected {
            if meta::kind(&object) == apps::SUBSCRIPTIONS.kind {
                keys.insert(ObjectKey::from_object(&object));
                continue;
            }
            if overrides::is_override(&object) {
                keys.insert(ObjectKey::new(
                    meta::namespace(&object),
                    Override::view(&object).spec().subscription(),
                ));
                continue;
            }
            let feed =
                Feed::from_template(&object).unwrap_or_else(|| apps::Globalization::view(&object).target());
            keys.extend(self.indexes().subscriptions.keys(&[feed_key(&feed)]));
        }
        let all = self.shared.cache(&apps::SUBSCRIPTIONS);
        for key in keys {
            if let Some(subscription) = all.get_key(&key) {
                // The watches of the set's other objects may lag behind this one.
                if change.old.is_some() {
                    self.settle.edited(&subscription);
                }
                let uid = IndexKey::Uid(meta::uid(&subscription).to_owned());
                for base in self.indexes().bases.keys(&[uid]) {
                    self.queue.add(Job::Base(base));
                }
            }
            self.queue.add(Job::Subscription(key.clone()));
            self.enqueue_rollouts([key.clone()]);
            self.queue.add(Job::Inventory(key));
        }
    }
}
