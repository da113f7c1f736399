//! The scheduler's main loop: watches, decides and binds.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::Env;
use clock::debounce::{Debouncer, Window};
use fleet_api::{apps, clusters, names, reasons};
use futures::future::BoxFuture;
use k8s_client::{
    Cache, CacheOptions, Change, Changes, Client, Elector, Error, EventType, ObjectKey, Recorder,
};
use placement::queue::{Item, Queue};
use placement::reservations::{Reservations, Reserved};
use placement::rules::RuleCache;
use placement::{
    Binding, ClusterKey, Fleet, Inventory, KeyInterner, Prediction, Snapshot, Strategy, Subscription, decide,
    predict, prune_binding,
};
use runtime::{CancellationToken, Chain};
use serde_json::Value;
use tokio::time::Instant;

use crate::action::{self, Action, StatusUpdate};
use crate::cached::CachedSubscription;
use crate::conditions;
use crate::config::Config;
use crate::metrics::{Outcome, Phase};
use crate::predecessors::Predecessors;
use crate::predictions::{Cycle, PredictionRound, PredictionTasks};
use crate::predictors::{Predictors, SharedPredictors};
use crate::requeue::{CachedCluster, SelectorIndex};
use crate::status_writer::{Bind, StatusWriter, Write, WriteResult};
use crate::teams::Teams;

/// From this many bound clusters on, a Subscription takes up new clusters in batches, because each binding rewrites all.
const BATCH_FROM_CLUSTERS: u32 = 100;
const BATCH_DELAY_PER_CLUSTER: Duration = Duration::from_millis(2);

/// Schedules until `shutdown`.
///
/// # Errors
/// None at present, because failures are retried.
pub fn run(
    config: Config,
    client: Client,
    env: Env,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        let (config, client, env) = (&config, &client, &env);
        Elector::lead(
            config.election.clone(),
            client,
            env,
            &shutdown,
            |stop| async move {
                run_as_leader(config, client, env, &stop).await;
            },
        )
        .await;
        Ok(())
    })
}

async fn run_as_leader(config: &Config, client: &Client, env: &Env, stop: &CancellationToken) {
    let mut scheduler = Scheduler::start(config, client, env);
    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        () = scheduler.run() => {}
    }
}

struct Scheduler<'a> {
    config: &'a Config,
    recorder: Recorder,
    started: Instant,
    queue: Queue<ObjectKey>,
    /// The Subscriptions that wait for more clusters to join.
    batches: Queue<ObjectKey>,
    env: Env,
    debouncer: Debouncer<ObjectKey>,
    /// The number of decisions made, used as the sampling offset.
    decisions: usize,
    subscriptions: Informer<CachedSubscription>,
    clusters: Informer<Option<CachedCluster>>,
    inventories: Informer<Inventory>,
    teams: Teams,
    /// Subscriptions with a known scheduler name. Invalid ones are tracked but not scheduled.
    known: BTreeMap<ObjectKey, Arc<CachedSubscription>>,
    selector_index: SelectorIndex<ObjectKey>,
    predecessors: Predecessors,
    fleet: Fleet,
    reservations: Reservations,
    /// By Subscription or, if its profile's rules do not read it, by the profile's name without a namespace.
    rule_caches: BTreeMap<ObjectKey, RuleCache>,
    predictions: PredictionTasks,
    writes: StatusWriter,
    predictors: SharedPredictors,
}

struct Informer<T> {
    cache: Cache<T>,
    changes: Changes<T>,
}

impl<T: PartialEq + Send + Sync + 'static> Informer<T> {
    fn start(
        client: &Client,
        resource: machinery::ApiResource,
        read: impl Fn(&Value) -> T + Send + Sync + 'static,
    ) -> Self {
        let read = move |object: Value| read(&object);
        let options = CacheOptions {
            omit: fleet_api::apps::available_details(&resource),
            ..CacheOptions::default()
        };
        let cache = Cache::start_with_transform(client.clone(), resource, options, read);
        let changes = cache.subscribe();
        Self { cache, changes }
    }
}

impl<'a> Scheduler<'a> {
    fn start(config: &'a Config, client: &'a Client, env: &Env) -> Self {
        let predictors = Arc::new(Predictors::new(client, config.direct_access.clone()));
        let interner = Mutex::<KeyInterner>::default();
        let [for_subscriptions, for_clusters] = [(); 2].map(|()| config.placement.clone());
        let project =
            move |object: &Value| CachedSubscription::from_value(object, &for_subscriptions, &interner);
        let cluster = move |object: &Value| CachedCluster::from_value(object, &for_clusters);
        Self {
            config,
            recorder: Recorder::start(client.clone(), env.clone(), names::SCHEDULER),
            started: Instant::now(),
            queue: Queue::default(),
            batches: Queue::default(),
            env: env.clone(),
            debouncer: Debouncer::default(),
            decisions: 0,
            subscriptions: Informer::start(client, apps::SUBSCRIPTIONS, project),
            clusters: Informer::start(client, clusters::MANAGED_CLUSTERS, cluster),
            inventories: Informer::start(client, apps::FEED_INVENTORIES, Inventory::from_value),
            teams: Teams::start(client),
            known: BTreeMap::new(),
            selector_index: SelectorIndex::default(),
            predecessors: Predecessors::default(),
            fleet: Fleet::default(),
            reservations: Reservations::default(),
            rule_caches: BTreeMap::new(),
            predictions: PredictionTasks::new(predictors.clone(), config.metrics.clone()),
            writes: StatusWriter::new(client.clone()),
            predictors,
        }
    }

    async fn run(&mut self) {
        self.subscriptions.cache.ready().await;
        self.clusters.cache.ready().await;
        self.inventories.cache.ready().await;
        self.teams.ready().await;
        loop {
            self.drain();
            while let Some(round) = self.predictions.try_next() {
                self.resume(round);
            }
            self.reservations.compact(|| self.predictions.oldest());
            let now = self.now();
            while let Some(key) = self.debouncer.pop(now) {
                if let Some(known) = self.known.get(&key)
                    && let Ok(subscription) = &known.parsed
                {
                    self.queue.add(key, subscription.priority, now);
                }
            }
            while let Some(item) = self.batches.pop(now) {
                self.queue.add(item.key, item.priority, now);
            }
            let next = if self.writes.has_capacity() {
                self.queue.pop(now)
            } else {
                None
            };
            match next {
                Some(item) => self.schedule(item),
                None => self.wait().await,
            }
        }
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    async fn wait(&mut self) {
        let due = self.queue.next_due().filter(|_| self.writes.has_capacity());
        let due = [due, self.debouncer.next_due(), self.batches.next_due()]
            .into_iter()
            .flatten()
            .min();
        let due = due.map(|due| self.started + due);
        let timer = async {
            match due {
                Some(due) => tokio::time::sleep_until(due).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            written = self.writes.next() => self.write_finished(written),
            change = self.subscriptions.changes.next() => self.subscription_changed(change),
            change = self.clusters.changes.next() => self.cluster_changed(&change),
            change = self.inventories.changes.next() => self.inventory_changed(&change),
            () = self.teams.changed() => {}
            round = self.predictions.next() => {
                self.drain();
                self.resume(round);
            }
            () = timer => {}
        }
    }

    /// Processes all pending changes, so that the next decision sees them.
    fn drain(&mut self) {
        while let Some(written) = self.writes.try_next() {
            self.write_finished(written);
        }
        // Clusters come first, so that a new selector finds its matches immediately.
        while let Some(change) = self.clusters.changes.try_next() {
            self.cluster_changed(&change);
        }
        if self.teams.refresh() {
            for key in Vec::from_iter(self.known.keys().cloned()) {
                let new = self.subscriptions.cache.get_key(&key);
                self.subscription_changed(Change { key, old: None, new });
            }
        }
        while let Some(change) = self.subscriptions.changes.try_next() {
            self.subscription_changed(change);
        }
        while let Some(change) = self.inventories.changes.try_next() {
            self.inventory_changed(&change);
        }
    }

    fn subscription_changed(&mut self, change: Change<CachedSubscription>) {
        self.predecessors.update(&change);
        let Change { key, old: _, new } = change;
        let old = self.known.get(&key).cloned();
        let new = new.map(|it| it.confined(&self.teams.tenancy));
        let Some(new) = new.filter(|new| !new.deleting) else {
            self.forget(&key);
            return;
        };
        let is_unfrozen = |old: &CachedSubscription| old.is_frozen && !new.is_frozen;
        let spec_changed = old.is_none_or(|old| !new.has_same_spec(&old) || is_unfrozen(&old));
        if self.config.placement.profile(&new.scheduler_name).is_none() {
            // It belongs to another scheduler.
            self.forget(&key);
            return;
        }
        match &new.parsed {
            Ok(_) => {
                if !self.writes.is_writing(&key) {
                    self.observe_reservation(&key, &new);
                }
                self.track(key.clone(), new);
                if spec_changed {
                    self.enqueue_edit(key);
                }
            }
            Err(error) => {
                if spec_changed {
                    self.forget(&key);
                    self.warn(&key, &new, &error.to_string());
                    // Queue it so that its condition reports the error too.
                    let now = self.now();
                    self.queue.add(key.clone(), 0, now);
                }
                self.known.insert(key, new);
            }
        }
    }

    /// Updates a Subscription's reservation from its status, which must be newer than its last write.
    fn observe_reservation(&mut self, key: &ObjectKey, cached: &CachedSubscription) {
        if let Ok(subscription) = &cached.parsed
            && let Some(inventory) = self.inventory_of(key)
        {
            self.reservations
                .observe((subscription, &inventory), &self.fleet, self.env.now());
        }
    }

    /// Handles an edit of a Subscription or its replica counts. It is debounced because more edits may follow, unless
    /// the Subscription is not bound yet.
    fn enqueue_edit(&mut self, key: ObjectKey) {
        let Some(known) = self.known.get(&key) else {
            return;
        };
        let Ok(subscription) = &known.parsed else {
            return;
        };
        let now = self.now();
        if subscription.bound.clusters.is_empty() {
            self.queue.add(key, subscription.priority, now);
        } else {
            let window = Window::from_quiet_period(known.settle.unwrap_or(self.config.settle));
            self.debouncer.record_edit(key, window, now);
        }
    }

    /// Returns whether a Subscription will be scheduled anyway when its debounce delay ends.
    fn is_debouncing(&self, key: &ObjectKey) -> bool {
        self.debouncer.remaining(key, self.now()).is_some()
    }

    fn track(&mut self, key: ObjectKey, new: Arc<CachedSubscription>) {
        let Ok(subscription) = &new.parsed else {
            return;
        };
        let old = self.known.get(&key).map(Arc::clone);
        let old = old.as_ref().and_then(|old| old.parsed.as_ref().ok());
        if old.is_none_or(|old| !old.selectors().eq(subscription.selectors())) {
            // Add before releasing, so that selectors in both versions stay cached.
            for subscriber in &subscription.subscribers {
                self.fleet.cache_selector(&subscriber.affinity);
            }
            if let Some(old) = old {
                self.unindex(&key, old);
            }
            self.selector_index.add(&key, subscription);
        }
        self.known.insert(key, new);
    }

    fn unindex(&mut self, key: &ObjectKey, old: &Subscription) {
        self.selector_index.remove(key, old);
        for subscriber in &old.subscribers {
            self.fleet.release_selector(&subscriber.affinity);
        }
    }

    fn forget(&mut self, key: &ObjectKey) {
        self.queue.delete(key);
        self.batches.delete(key);
        self.debouncer.forget(key);
        if let Some(old) = self.known.remove(key)
            && let Ok(old) = &old.parsed
        {
            self.unindex(key, old);
        }
        self.predictions.cancel(key);
        self.reservations.release(&key.to_string());
        self.rule_caches.remove(key);
    }

    fn cluster_changed(&mut self, change: &Change<Option<CachedCluster>>) {
        let cached = |state: &'_ Option<Arc<Option<CachedCluster>>>| state.as_deref().and_then(Option::clone);
        let (old, new) = (cached(&change.old), cached(&change.new));
        let ObjectKey { namespace, name } = &change.key;
        let key = ClusterKey::new(namespace.as_str(), name.as_str());
        match &new {
            Some(cached) => {
                let timed = cached.with_taint_times(self.fleet.get(&key), self.env.now());
                drop(self.fleet.put(timed));
            }
            None => drop(self.fleet.remove(&key)),
        }
        let (known, now) = (&self.known, self.started.elapsed());
        let subscription_of = |key: &ObjectKey| known.get(key)?.parsed.as_ref().ok();
        let is_bound = |subscription: &ObjectKey| {
            subscription_of(subscription).is_some_and(|it| it.bound.contains(&key))
        };
        let (old, new, fail_over) = (old.as_ref(), new.as_ref(), self.config.fail_over);
        for key in self
            .selector_index
            .affected(old, new, fail_over, known.keys(), is_bound)
        {
            let priority = subscription_of(key).map_or(0, |it| it.priority);
            let bound = subscription_of(key).map_or(0, |it| it.bound.clusters.len());
            let bound = u32::try_from(bound).unwrap_or(u32::MAX);
            if bound < BATCH_FROM_CLUSTERS || is_bound(key) {
                self.queue.add(key.clone(), priority, now);
            } else {
                let item = Item {
                    key: key.clone(),
                    priority,
                    attempts: 0,
                };
                self.batches
                    .requeue_after(item, BATCH_DELAY_PER_CLUSTER * bound, now);
            }
        }
    }

    fn inventory_changed(&mut self, change: &Change<Inventory>) {
        if change.new.is_some() && change.old != change.new {
            self.enqueue_edit(change.key.clone());
        }
    }

    fn inventory_of(&self, key: &ObjectKey) -> Option<Arc<Inventory>> {
        self.inventories.cache.get_key(key)
    }

    fn schedule(&mut self, item: Item<ObjectKey>) {
        // Wait for the result of a write in flight.
        let Some(item) = self.writes.postpone(item) else {
            return;
        };
        self.predictions.cancel(&item.key);
        if self.is_debouncing(&item.key) {
            return;
        }
        let inventory = self.inventory_of(&item.key);
        self.decisions = self.decisions.wrapping_add(1);
        let cycle = Cycle {
            item,
            started: self.now(),
            sample_start: self.decisions,
            reservations: self.reservations.version(),
        };
        self.decide(cycle, inventory, BTreeMap::new());
    }

    /// Continues a cycle with its predictions, or requeues it if the inventory has changed.
    fn resume(&mut self, round: PredictionRound) {
        let PredictionRound {
            cycle,
            inventory,
            predictions,
        } = round;
        let all_succeeded = predictions.values().all(Result::is_ok);
        let profile = self
            .known
            .get(&cycle.item.key)
            .map_or("", |it| it.scheduler_name.as_str());
        self.config
            .metrics
            .observe_phase(Phase::Predict, all_succeeded, profile, self.now() - cycle.started);
        if self.is_debouncing(&cycle.item.key) {
            return;
        }
        let current = self.inventory_of(&cycle.item.key);
        if current.as_deref() == Some(&*inventory) {
            self.decide(cycle, current, predictions);
        } else {
            let now = self.now();
            self.queue.add(cycle.item.key, cycle.item.priority, now);
        }
    }

    fn decide(
        &mut self,
        cycle: Cycle,
        inventory: Option<Arc<Inventory>>,
        predictions: BTreeMap<ClusterKey, Prediction>,
    ) {
        let Some(cached) = self.known.get(&cycle.item.key).map(Arc::clone) else {
            return;
        };
        let subscription = match &cached.parsed {
            Ok(subscription) => subscription,
            Err(error) => {
                let conditions = conditions::with_generation(
                    cached.generation,
                    conditions::invalid_spec(error, self.env.now()),
                );
                return self.write_conditions(cycle, Arc::clone(&cached), conditions);
            }
        };
        let Some(profile) = self.config.placement.profile(&subscription.scheduler_name) else {
            return;
        };
        let heir = self.inheriting(subscription);
        let (subscription, now) = (heir.as_ref().unwrap_or(subscription), self.env.now());
        let reserved = if predictions.is_empty() {
            Reserved::new()
        } else {
            self.reservations.since(cycle.reservations, now)
        };
        let rule_cache = (!profile.rules.is_empty()).then(|| {
            let shared = || ObjectKey::new("", &*profile.scheduler_name);
            let key = if profile.rules.reads_subscription() {
                cycle.item.key.clone()
            } else {
                shared()
            };
            &*self.rule_caches.entry(key).or_default()
        });
        let snapshot = Snapshot {
            inventory: inventory.as_deref(),
            percentage_to_score: self.config.placement.percentage_to_score,
            start: cycle.sample_start,
            predictions: &predictions,
            reserved: &reserved,
            rule_cache,
            tolerance: self.config.tolerance(),
            now: Some(now),
            fail_over: self.config.fail_over,
            ..Snapshot::new(subscription, &self.fleet, profile)
        };
        let mut bind = |binding: Option<&Binding<'_>>| {
            let reserve = |binding: &Binding<'_>| {
                let inventory = snapshot
                    .inventory
                    .filter(|_| subscription.strategy == Strategy::DynamicDividing)?;
                self.reservations
                    .reserve((subscription, inventory), binding, &self.fleet, now)
            };
            action::write((&cycle.item.key, &cached.uid), &snapshot, binding, reserve)
        };
        if cached.is_frozen {
            let update = StatusUpdate::while_frozen(&cached, &snapshot, now);
            // A cluster that leaves the fleet is unbound even while the Subscription is frozen.
            let action =
                bind(prune_binding(&snapshot).as_ref()).map_or(Action::Nothing, |binding| Action::Bind {
                    binding: Some(binding),
                    warning: None,
                    retry: None,
                    result: Outcome::Scheduled,
                });
            return self.execute(cycle, cached, action, update);
        }
        let placement = decide(&snapshot);
        tracing::debug!(
            namespace = %cycle.item.key.namespace, name = %cycle.item.key.name, decision = ?placement.decision, "decided"
        );
        let update = StatusUpdate::new(&cached, &placement, now);
        let action = Action::from_decision(placement.decision, &placement.obstacles, bind, &snapshot);
        if let Action::Predict(clusters) = action {
            let inventory = inventory.unwrap_or_default();
            let requests = predict::requests(&inventory);
            let round = PredictionRound {
                cycle,
                inventory,
                predictions,
            };
            self.predictors
                .retain_clients(self.fleet.iter(), &self.config.placement);
            self.predictions
                .start(round, profile.predictor.clone(), requests, clusters);
            return;
        }
        self.config.metrics.observe_algorithm(self.now() - cycle.started);
        self.execute(cycle, cached, action, update);
    }

    fn inheriting(&self, subscription: &Subscription) -> Option<Subscription> {
        let cached = self
            .predecessors
            .of(subscription)
            .filter_map(|it| self.subscriptions.cache.get_key(it));
        cached
            .take_while(|_| subscription.bound.clusters.is_empty())
            .find_map(|it| subscription.inheriting(&it.parsed, &self.fleet))
    }

    fn execute(
        &mut self,
        cycle: Cycle,
        cached: Arc<CachedSubscription>,
        action: Action,
        update: StatusUpdate,
    ) {
        let now = self.now();
        let StatusUpdate {
            conditions,
            event,
            mut delay,
        } = update;
        if let Some(event) = event {
            let kind = if event.is_normal() {
                EventType::Normal
            } else {
                EventType::Warning
            };
            let reference = cached.reference(&cycle.item.key);
            self.recorder
                .record(&reference, kind, reasons::FAIL_OVER, &event.message);
        }
        let mut write = Write {
            binding: None,
            conditions: conditions::with_generation(cached.generation, conditions),
        };
        match action {
            Action::Bind {
                binding,
                warning,
                retry,
                result,
            } => {
                if let Some(warning) = &warning {
                    self.warn(&cycle.item.key, &cached, warning);
                }
                delay = delay.into_iter().chain(retry).min();
                if binding.is_some() {
                    self.requeue(&cycle, delay);
                    write.binding = binding;
                    return self.writes.start(cycle, cached, write, Some(result));
                }
                self.observe_attempt(&cycle, &cached, result);
            }
            Action::Fail {
                message,
                is_transient,
            } => {
                self.warn(&cycle.item.key, &cached, &message);
                self.observe_attempt(&cycle, &cached, Outcome::Error);
                if is_transient {
                    self.queue.retry(cycle.item.clone(), now);
                }
            }
            Action::Nothing | Action::Predict(_) => {}
        }
        self.requeue(&cycle, delay);
        self.write_conditions(cycle, cached, write.conditions);
    }

    /// Writes the conditions of a decision with no new binding, if they differ.
    fn write_conditions(&mut self, cycle: Cycle, cached: Arc<CachedSubscription>, conditions: Vec<Value>) {
        if conditions::needs_update(&cached.conditions, &conditions) {
            let write = Write {
                binding: None,
                conditions,
            };
            self.writes.start(cycle, cached, write, None);
        }
    }

    /// Requeues after a delay, because no watch event may mark the deadline.
    fn requeue(&mut self, cycle: &Cycle, after: Option<Duration>) {
        if let Some(after) = after {
            let now = self.now();
            self.queue.requeue_after(cycle.item.clone(), after, now);
        }
    }

    fn observe_attempt(&self, cycle: &Cycle, cached: &CachedSubscription, result: Outcome) {
        self.config
            .metrics
            .observe_attempt(result, &cached.scheduler_name, self.now() - cycle.started);
    }

    fn warn(&self, key: &ObjectKey, cached: &CachedSubscription, note: &str) {
        self.recorder.record(
            &cached.reference(key),
            EventType::Warning,
            reasons::FAILED_SCHEDULING,
            note,
        );
    }

    fn write_finished(&mut self, written: WriteResult) {
        let WriteResult {
            cycle,
            cached,
            write,
            result,
            elapsed,
            response,
            conditions_error,
            postponed,
        } = written;
        if write.binding.is_some() {
            self.config
                .metrics
                .observe_phase(Phase::Bind, response.is_ok(), &cached.scheduler_name, elapsed);
        }
        let key = &cycle.item.key;
        let now = self.now();
        match response {
            Ok(response) => {
                if let Some(response) = response {
                    self.subscriptions.cache.put(response);
                }
                if let Some(Bind { count, note, .. }) = &write.binding {
                    if *count > 0 {
                        let reference = cached.reference(key);
                        if cached
                            .parsed
                            .as_ref()
                            .is_ok_and(|it| it.bound.clusters.is_empty())
                        {
                            self.recorder.record_routine(&reference, reasons::SCHEDULED, note);
                        } else {
                            self.recorder
                                .record(&reference, EventType::Normal, reasons::SCHEDULED, note);
                        }
                    }
                    tracing::info!(namespace = %key.namespace, name = %key.name, clusters = count, "bound");
                }
                if let Some(result) = result {
                    self.observe_attempt(&cycle, &cached, result);
                }
                // Retry, because no later change may trigger this write again.
                if let Some(error) = conditions_error
                    && self.known.contains_key(key)
                {
                    tracing::debug!(
                        namespace = %key.namespace, name = %key.name, error = %Chain(&error),
                        "cannot update the conditions"
                    );
                    self.queue.retry(cycle.item.clone(), now);
                }
            }
            Err(error) if error.is_not_found() => {}
            Err(error) => {
                if !error.is_conflict() {
                    tracing::warn!(
                        namespace = %key.namespace, name = %key.name, error = %Chain(&error), "binding failed"
                    );
                    self.warn(key, &cached, &format!("binding failed: {error}"));
                }
                self.observe_attempt(&cycle, &cached, Outcome::Error);
                if self.known.contains_key(key) {
                    self.queue.retry(cycle.item.clone(), now);
                }
            }
        }
        if let Some(latest) = self
            .subscriptions
            .cache
            .get_key(key)
            .filter(|_| self.known.contains_key(key))
        {
            self.observe_reservation(key, &latest);
        }
        // The write has finished, and its result is drained from the cache before the next decision.
        if let Some(item) = postponed
            && self.known.contains_key(&item.key)
        {
            self.queue.add(item.key, item.priority, now);
        }
    }
}
