//! Reconciles one job: takes a snapshot, plans and executes the plan.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use distribution::cleanup::{copy, description, protection};
use distribution::dividing::moves::MoveContext;
use distribution::dividing::{inventory, min_available, stateful};
use distribution::ordering::change_set::ChangeSetState;
use distribution::overrides::{deferred, policy};
use distribution::render::{base, pack, release, retention, subscription, team};
use distribution::rows::DescriptionRow;
use distribution::{Feed, Next};
use fleet_api::resolver::{Resolver, Slot};
use fleet_api::{apps, clusters, kubernetes, labels, reasons};
use jiff::Timestamp;
use k8s_client::controller::FailedAction;
use k8s_client::{ObjectKey, Outcome, StoredObject};
use machinery::{ApiResource, meta};
use serde_json::Value;
use tracing::Instrument as _;

use super::indexes::lookup;
use super::{Delivery, Job};
use crate::index::IndexKey;

/// The number of a Subscription's Bases that are written at a time.
const BASE_CONCURRENCY: usize = 32;

impl Delivery {
    pub(super) async fn reconcile(&self, job: Job) -> Outcome {
        match job {
            Job::Subscription(key) => self.sync_subscription(&key).await,
            Job::Base(key) => self.sync_base(&key).await,
            Job::Description(key) => self.sync_description(&key).await,
            Job::Status(key) => self.sync_status(&key).await,
            Job::Inventory(key) => self.sync_inventory(&key).await,
            Job::Templates(key) => {
                self.enqueue_all_templates(&key);
                Outcome::Done
            }
            Job::Manifest(key) => self.protect(&apps::MANIFESTS, &key).await,
            Job::Payloads => self.sweep_payloads().await,
            Job::RestorePayloads(key) => self.restore_payloads(&key).await,
            Job::Chart(key) => self.protect(&apps::HELM_CHARTS, &key).await,
            Job::Policy(key) => self.sync_policy(&key).await,
            Job::Revisions(key) => self.sync_revisions_and_rollouts(&key).await,
            Job::TemplateStatus(key) => self.sync_template_status(&key).await,
            Job::Values(key) => self.sync_values(key).await,
            Job::ClusterPause(key) => self.expire_pauses(&clusters::MANAGED_CLUSTERS, &key).await,
            Job::SubscriptionPauses(key) => self.expire_pauses(&apps::SUBSCRIPTIONS, &key).await,
        }
    }

    async fn sync_subscription(&self, key: &ObjectKey) -> Outcome {
        let Some(object) = self.shared.cache(&apps::SUBSCRIPTIONS).get_key(key) else {
            return Outcome::Done;
        };
        let uid = meta::uid(&object);
        if meta::is_deleting(&object) {
            // Descriptions that were kept for a handover no longer have a successor to wait for.
            for job in self.waits.take(uid) {
                self.queue.add(job);
            }
        }
        let job = Job::Subscription(key.clone());
        if min_available::MinAvailable::from_subscription(&object).is_some() {
            self.waits.begin(uid, &job);
        }
        let (mut plan, is_retained) = self.plan_subscription(&object);
        if !is_retained {
            self.waits.end(uid, &job);
        }
        let (before, for_bases) = subscription::take_leading_writes(&mut plan);
        let context = &self.shared.context;
        let written = async {
            context.execute_actions(before).await?;
            context.execute_concurrently(for_bases, BASE_CONCURRENCY).await
        };
        match written.await {
            Ok(()) => self.execute(&object, reasons::FAILED_SYNCED, plan).await,
            Err(failed) => self.report_failed(&object, reasons::FAILED_SYNCED, &failed),
        }
    }

    /// Returns a Subscription's plan, and whether it keeps the Base of a cluster that is no longer bound.
    fn plan_subscription(&self, object: &Value) -> (distribution::Plan, bool) {
        let (uid, namespaces) = (meta::uid(object), self.shared.cache(&kubernetes::NAMESPACES));
        let bases = [self.bases_of(object), self.bases_left_by(object)].concat();
        let templates = self.indexes().templates_of(object);
        let change_sets = self.change_set_state(object);
        let is_retained = Cell::new(false);
        let owner = self.tenancy().owner(meta::namespace(object));
        let is_outside = |namespace: &str| {
            owner
                .bounds()
                .is_some_and(|it| team::excludes(it, &self.clusters_of(namespace)))
        };
        let mut plan = subscription::plan(&subscription::View {
            is_outside_team: owner.team().is_some().then_some(&is_outside),
            subscription: object,
            change_sets: &change_sets,
            namespace: &|name| namespaces.get(None, name).filter(|_| !self.is_removing(name)),
            bases: &bases,
            template: &lookup(&templates),
            hold_reason: &|base| {
                let reason = self.retain_reason(object, &change_sets, base);
                is_retained.set(is_retained.get() || reason.is_some());
                reason
            },
            is_taken: &|namespace, name| {
                let existing = self.shared.cache(&apps::BASES).get(Some(namespace), name);
                existing.is_some_and(|base| meta::label(&base, labels::CONFIG_UID) != Some(uid))
            },
        });
        if !meta::is_deleting(object) {
            plan.actions.extend(deferred::report(object, &bases));
            plan.actions
                .extend(retention::plan_default(object, self.retain_data.as_deref()));
        } else if bases.is_empty() && Resolver::new(object).owns_any() {
            let copies = Vec::from_iter(
                self.indexes()
                    .templates()
                    .private_to(object)
                    .map(StoredObject::get),
            );
            plan.actions.splice(..0, copy::delete_all(copies.iter()));
        }
        (plan, is_retained.get())
    }

    /// Returns a Subscription's Bases. Decoding them is slow, so summaries read their rows instead.
    pub(super) fn bases_of(&self, subscription: &Value) -> Vec<Arc<Value>> {
        self.bases_labelled(meta::uid(subscription))
    }

    /// Returns the Bases from before a restore that has given the Subscription a new UID.
    fn bases_left_by(&self, object: &Value) -> Vec<Arc<Value>> {
        let is_unused = |uid: &&str| {
            !self
                .indexes()
                .subscriptions
                .has(&IndexKey::Uid((*uid).to_owned()))
        };
        let all = subscription::former_uids(object)
            .filter(is_unused)
            .flat_map(|it| self.bases_labelled(it));
        all.filter(|it| subscription::is_left_by(it, object)).collect()
    }

    fn bases_labelled(&self, uid: &str) -> Vec<Arc<Value>> {
        let keys = self.indexes().bases.keys(&[IndexKey::Uid(uid.to_owned())]);
        keys.iter()
            .filter_map(|it| self.shared.cache(&apps::BASES).get_key(it))
            .collect()
    }

    pub(super) fn description_of(&self, row: &DescriptionRow) -> Option<Arc<Value>> {
        let stored = self
            .shared
            .cache(&apps::DESCRIPTIONS)
            .get(Some(&row.namespace), &row.name);
        stored.map(|it| self.payload_indexes.expand(it))
    }

    /// Returns the Descriptions of a Base, in the plain form.
    pub(super) fn descriptions_of(&self, base: &Value) -> Vec<Arc<Value>> {
        let stored = self.stored_descriptions_of(base).into_iter();
        stored.map(|it| self.payload_indexes.expand(it)).collect()
    }

    /// Finds them by name as well as by UID label, because a member can remove the label or add it in another namespace.
    pub(super) fn stored_descriptions_of(&self, base: &Value) -> Vec<Arc<Value>> {
        let namespace = meta::namespace(base);
        let mut rows = self
            .indexes()
            .descriptions
            .find(&IndexKey::Uid(meta::uid(base).to_owned()));
        rows.retain(|it| *it.namespace == *namespace);
        let all = self.shared.cache(&apps::DESCRIPTIONS);
        let mut found = Vec::from_iter(rows.iter().filter_map(|it| all.get(Some(namespace), &it.name)));
        for name in base::description_names(meta::name(base)) {
            let is_known = found.iter().any(|it| meta::name(it) == name);
            found.extend(all.get(Some(namespace), &name).filter(|_| !is_known));
        }
        found
    }

    pub(super) fn clusters_of(&self, namespace: &str) -> Vec<Arc<Value>> {
        self.shared
            .cache(&clusters::MANAGED_CLUSTERS)
            .list_namespace(namespace)
    }

    /// Returns whether the cluster of a namespace is being deleted. It may still be bound while no scheduler runs.
    fn is_removing(&self, namespace: &str) -> bool {
        let clusters = self.clusters_of(namespace);
        !clusters.is_empty() && clusters.iter().all(|it| meta::is_deleting(it))
    }

    pub(super) fn inventory_of(&self, subscription: &Value) -> Option<Arc<Value>> {
        let key = ObjectKey::from_object(subscription);
        self.shared.cache(&apps::FEED_INVENTORIES).get_key(&key)
    }

    /// Returns the reason to keep the Base of a cluster that is no longer bound, if any. The Base of a cluster that is
    /// being deleted is never kept.
    fn retain_reason(
        &self,
        subscription: &Value,
        change_sets: &ChangeSetState,
        base: &Value,
    ) -> Option<String> {
        let cluster_namespace = meta::namespace(base);
        let namespace = self
            .shared
            .cache(&kubernetes::NAMESPACES)
            .get(None, cluster_namespace);
        let exists = self
            .clusters_of(cluster_namespace)
            .iter()
            .any(|it| !meta::is_deleting(it))
            && namespace.is_some_and(|it| !meta::is_deleting(&it));
        if !exists {
            return None;
        }
        // The Base stays live, so that binding the cluster again cancels the removal.
        let job = Job::Subscription(ObjectKey::from_object(subscription));
        if let Some(reason) = self.remaining_dependent(subscription, cluster_namespace, &job) {
            return Some(reason);
        }
        // A scheduler that ignores change sets has already moved the Subscription, but the new cluster has nothing
        // yet.
        if let Some(incomplete) = change_sets.incomplete.first() {
            return Some(incomplete.to_string());
        }
        let inventory = self.inventory_of(subscription);
        let move_context = MoveContext {
            subscription,
            inventory: inventory.as_deref(),
            namespace: cluster_namespace,
            descriptions: &self.descriptions_of(base),
            all: &|| self.indexes().description_rows(subscription),
            clusters: &|cluster_namespace| self.clusters_of(cluster_namespace),
        };
        let source = self.base_source(base, Some(subscription));
        let held =
            min_available::holds_for_unbound(&move_context, &source.templates(&[]), &self.custom_kinds);
        held.first().map(ToString::to_string)
    }

    pub(super) fn subscription_of(&self, base: &Value) -> Option<Arc<Value>> {
        let uid = meta::label(base, labels::SUBSCRIPTION_UID)?;
        self.indexes()
            .subscriptions
            .find(&IndexKey::Uid(uid.to_owned()))
            .pop()
    }

    /// Returns a feed of a terminating Description that must not run twice, if its Subscription is not being deleted.
    fn remaining_stateful_feed(&self, description: &Arc<Value>) -> Option<Feed> {
        let uid =
            meta::label(description, labels::SUBSCRIPTION_UID).filter(|_| meta::is_deleting(description))?;
        let job = Job::Description(ObjectKey::from_object(description));
        self.waits.begin(uid, &job);
        let mut found = self.indexes().subscriptions.find(&IndexKey::Uid(uid.to_owned()));
        let subscription = found.pop().filter(|it| !meta::is_deleting(it));
        let remaining = subscription
            .and_then(|it| stateful::possibly_running(self.inventory_of(&it).as_deref(), description));
        if remaining.is_none() {
            self.waits.end(uid, &job);
        }
        remaining
    }

    async fn sync_description(&self, key: &ObjectKey) -> Outcome {
        let Some(object) = self.shared.cache(&apps::DESCRIPTIONS).get_key(key) else {
            return Outcome::Done;
        };
        let object = self.payload_indexes.expand(object);
        if let Some(patch) = self
            .pauses_of(&object)
            .patch(&object)
            .or_else(|| self.sync_windows_patch(&object))
        {
            // The resulting watch event requeues the Description.
            let plan = distribution::Plan::from_iter([patch]);
            return self
                .execute(&object, reasons::FAILED_SYNCING_DESCRIPTION, plan)
                .await;
        }
        let uid = IndexKey::Uid(meta::uid(&object).to_owned());
        let mut releases = self.indexes().releases.find(&uid);
        // Releases in other namespaces have forged labels.
        releases.retain(|it| meta::namespace(it) == key.namespace);
        let clusters = self.clusters_of(&key.namespace);
        let remaining = self.remaining_stateful_feed(&object);
        let subscription = self.subscription_of(&object);
        let namespace = self
            .shared
            .cache(&kubernetes::NAMESPACES)
            .get(None, &key.namespace);
        let view = description::View {
            description: &object,
            subscription: subscription.as_deref(),
            namespace_terminating_for: namespace
                .filter(|it| meta::is_deleting(it))
                .map(|it| age(&it["metadata"]["deletionTimestamp"], self.shared.env.now())),
            clusters: &clusters,
            releases: &releases,
            unready_for: clusters
                .first()
                .map_or(Duration::ZERO, |it| unready_for(it, self.shared.env.now())),
            stateful_feed: remaining.as_ref(),
        };
        if meta::is_deleting(&object) {
            let plan = description::plan(&view);
            return self
                .execute(&object, reasons::FAILED_DELETING_DESCRIPTION, plan)
                .await;
        }
        let plan = release::plan(&release::View {
            description: &object,
            releases: &releases,
            has_helper: &|url| self.shared.helm.credential_helper(url).is_some(),
            get_release: &|name| {
                let all = self.shared.cache(&apps::HELM_RELEASES);
                all.get(Some(&*key.namespace), name)
            },
        });
        self.execute(&object, reasons::HELM_RELEASE_FAILURE, plan).await
    }

    async fn sync_inventory(&self, key: &ObjectKey) -> Outcome {
        let Some(object) = self.shared.cache(&apps::SUBSCRIPTIONS).get_key(key) else {
            return Outcome::Done;
        };
        // The scheduler's input also waits for the change set.
        if !self.feed_inventory || self.change_set_state(&object).is_frozen() {
            return Outcome::Done;
        }
        // An inventory would disclose the replicas and requirements of another Team's templates.
        let feeds = Feed::all_from_spec(&object);
        if self.tenancy().admit(&key.namespace, &feeds).is_err() {
            return Outcome::Done;
        }
        let templates = self.indexes().templates_for(&object, feeds);
        let current = self.shared.cache(&apps::FEED_INVENTORIES).get_key(key);
        let plan = inventory::plan(&inventory::View {
            subscription: &object,
            inventory: current.as_deref(),
            template: &lookup(&templates),
            custom_kinds: &self.custom_kinds,
        });
        self.execute(&object, reasons::FEED_INVENTORY_NOT_SYNCED, plan)
            .await
    }

    async fn protect(&self, resource: &ApiResource, key: &ObjectKey) -> Outcome {
        let Some(object) = self.shared.cache(resource).get_key(key) else {
            return Outcome::Done;
        };
        let (subscriptions, bases) = match Feed::from_template(&object) {
            Some(feed) => {
                let index_key = super::indexes::feed_key(&feed);
                let indexes = self.indexes();
                let (mut subscriptions, tenancy) = (indexes.subscriptions.find(&index_key), self.tenancy());
                subscriptions.retain(|it| tenancy.may_hold(meta::namespace(it), &feed));
                (subscriptions, indexes.bases_with(&index_key))
            }
            None => Default::default(),
        };
        let mut plan = protection::plan(&protection::View {
            template: &object,
            subscriptions: &subscriptions,
            bases: &bases,
            in_use: self.in_use,
        });
        if let Some((namespace, name)) = Slot::of_stored(&object).owner().and_then(|it| it.split_once('/')) {
            let owner = self.shared.cache(&apps::SUBSCRIPTIONS).get(Some(namespace), name);
            plan = copy::collect(&object, owner.as_deref(), self.shared.env.now(), plan);
        }
        self.execute(&object, reasons::FAILED_SYNCED, plan).await
    }

    async fn sync_policy(&self, key: &ObjectKey) -> Outcome {
        let resource = if key.namespace.is_empty() {
            &apps::GLOBALIZATIONS
        } else {
            &apps::LOCALIZATIONS
        };
        let Some(object) = self.shared.cache(resource).get_key(key) else {
            return Outcome::Done;
        };
        let feed = apps::Globalization::view(&object).target();
        let template = self.indexes().templates().shared(&feed).map(StoredObject::get);
        let plan = policy::plan(&policy::View {
            policy: &object,
            template: template.as_deref(),
        });
        self.execute(&object, reasons::FAILED_SYNCED, plan).await
    }

    fn report_failed(&self, object: &Value, reason: &str, failed: &FailedAction) -> Outcome {
        let reason = distribution::action::failure_reason(&failed.action, object).unwrap_or(reason);
        self.shared.report_failure(object, reason, &failed.error)
    }

    /// All jobs are planned in one task, in order with the handlers. Their writes cost more, and run on any core.
    async fn execute_in_task(&self, plan: distribution::Plan) -> Result<(), Box<FailedAction>> {
        if !plan.has_writes() || tokio::runtime::Handle::current().metrics().num_workers() == 1 {
            return self.shared.context.execute_actions(plan.actions).await;
        }
        let (shared, mut task) = (Arc::clone(&self.shared), tokio::task::JoinSet::new());
        task.spawn(async move { shared.context.execute_actions(plan.actions).await }.in_current_span());
        match task.join_next().await {
            Some(Ok(result)) => result,
            Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down.
            Some(Err(_)) | None => std::future::pending().await,
        }
    }

    pub(super) async fn execute(&self, object: &Value, reason: &str, plan: distribution::Plan) -> Outcome {
        let (next, size) = (plan.next.clone(), pack::oversize_candidate(&plan));
        if let Err(failed) = self.execute_in_task(plan).await {
            // The API server reports an oversized object with 413, but etcd's limit only shows in the text of a 500.
            if let Some(size) =
                size.filter(|_| failed.error.api().is_some_and(|it| matches!(it.code, 413 | 500)))
            {
                self.rejected_size.fetch_min(size, Ordering::Relaxed);
            }
            return self.report_failed(object, reason, &failed);
        }
        match next {
            Next::Done => Outcome::Done,
            Next::RequeueAfter(delay) => Outcome::After(delay),
            Next::Blocked(reason) => {
                tracing::debug!(
                    kind = %meta::kind(object), namespace = %meta::namespace(object), name = %meta::name(object), why = reason,
                    "blocked"
                );
                Outcome::Done
            }
        }
    }
}

/// Returns how long a cluster's `Ready` condition has been `False`.
fn unready_for(cluster: &Value, now: Timestamp) -> Duration {
    let ready =
        machinery::conditions::condition(cluster, reasons::READY).filter(|it| it["status"] == "False");
    ready.map_or(Duration::ZERO, |it| age(&it["lastTransitionTime"], now))
}

/// Returns the time elapsed since a timestamp, or zero if it is invalid or in the future.
fn age(time: &Value, now: Timestamp) -> Duration {
    let since = time.as_str().and_then(|it| it.parse::<Timestamp>().ok());
    let age = since.and_then(|since| Duration::try_from(now.duration_since(since)).ok());
    age.unwrap_or(Duration::ZERO)
}
