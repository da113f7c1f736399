//! Event handlers that map cache changes to jobs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clock::MutexExt as _;
use distribution::Feed;
use distribution::feed::obsolete;
use fleet_api::apps::{Globalization, OverridePolicy, Subscription};
use fleet_api::clusters::ManagedCluster;
use fleet_api::entry::{self, Digest};
use fleet_api::overrides::Override;
use fleet_api::rollouts::Rollout;
use fleet_api::{annotations, apps, clusters, copies, kubernetes, labels, payloads, rollouts};
use k8s_client::controller::Controller;
use k8s_client::{Change, ObjectKey};
use machinery::meta;
use serde_json::Value;
use tokio::time::Instant;

use super::indexes::{feed_key, needs_reconcile, subscription_key};
use super::{Deployer, Job};
use crate::index::IndexKey;

/// The delay per bound cluster for batching cluster reports, since each reconcile of a Subscription visits all its
/// clusters. It adds up to 1 ms for 5 clusters and 1 s for 5,000.
const BATCH_DELAY_PER_CLUSTER: Duration = Duration::from_micros(200);

/// The Subscription fields that aggregate what its clusters report.
const AGGREGATED_STATUS: [&str; 4] = [
    "/status/observedGeneration",
    "/status/aggregatedStatuses",
    "/status/completedReleases",
    "/status/conditions",
];

const DELETION: &str = "/metadata/deletionTimestamp";

const FINALIZERS: &str = "/metadata/finalizers";

impl Deployer {
    /// Returns the controller with its handlers, in order of priority.
    pub(super) fn controller(&self, workers: usize) -> Controller<'_, Job, ()> {
        let cache = |resource| self.shared.cache(&resource);
        Controller::for_queue(&self.queue, workers)
            .on_change(cache(fleet_api::teams::TEAMS), |it| {
                if changed(
                    it,
                    &[
                        "/spec",
                        "/metadata/annotations",
                        DELETION,
                        "/status/adminNamespaces",
                    ],
                ) {
                    self.refresh_tenancy();
                }
            })
            .on_change(&self.shared.team_namespaces, |_| self.refresh_tenancy())
            .on_change(cache(apps::SUBSCRIPTIONS), |it| self.on_subscription(it))
            .on_later_change(cache(apps::BASES), |it| self.on_base(it))
            .on_later_change(cache(apps::DESCRIPTIONS), |it| self.on_description(it))
            .on_change(cache(apps::MANIFESTS), |it| self.on_template(it, Job::Manifest))
            .on_change(cache(apps::HELM_CHARTS), |it| self.on_template(it, Job::Chart))
            .on_change(cache(apps::HELM_RELEASES), |it| self.on_release(it))
            .on_change(cache(apps::GLOBALIZATIONS), |it| self.on_policy(it))
            .on_change(cache(apps::LOCALIZATIONS), |it| self.on_policy(it))
            .on_change(cache(fleet_api::overrides::OVERRIDES), |it| self.on_override(it))
            .on_change(cache(apps::FEED_INVENTORIES), |it| self.on_inventory(it))
            .on_change(cache(clusters::MANAGED_CLUSTERS), |it| self.on_cluster(it))
            .on_change(cache(kubernetes::NAMESPACES), |it| self.on_namespace(it))
            .on_change(cache(payloads::PAYLOADS), |it| self.on_payload(it))
            .on_change(cache(rollouts::ROLLOUTS), |it| self.on_rollout(it))
            .on_change(cache(kubernetes::SECRETS), |it| self.on_revision(it))
            .alongside(async { self.defer_replay() })
    }

    /// Every object is reconciled at the start, and nearly all of those jobs change nothing. They yield to new edits, and
    /// run by Subscription, the most recently written first.
    fn defer_replay(&self) {
        self.is_replaying.store(false, Ordering::Relaxed);
        let mut indexes = self.indexes();
        // These two kinds are too many for their handlers. All other jobs that those would add come from Subscriptions.
        let bases = self.shared.cache(&apps::BASES).keys().into_iter().map(Job::Base);
        let descriptions = indexes.descriptions.keys(&[IndexKey::NeedsReconcile]);
        for job in bases.chain(descriptions.into_iter().map(Job::Description)) {
            self.queue.add(job);
        }
        let mut groups = Vec::new();
        for subscription in self.shared.cache(&apps::SUBSCRIPTIONS).list() {
            let templates = Vec::from_iter(
                indexes
                    .templates_of(&subscription)
                    .into_iter()
                    .filter_map(|it| it.1),
            );
            let written = templates
                .iter()
                .chain([&subscription])
                .filter_map(|it| meta::resource_version(it).parse::<u64>().ok())
                .max();
            let key = ObjectKey::from_object(&subscription);
            let uid = [IndexKey::Uid(meta::uid(&subscription).to_owned())];
            let mut jobs = vec![Job::Subscription(key.clone())];
            jobs.extend(indexes.bases.keys(&uid).into_iter().map(Job::Base));
            jobs.extend(indexes.descriptions.keys(&uid).into_iter().map(Job::Description));
            jobs.extend([Job::Status(key.clone()), Job::Rollout(key)]);
            jobs.extend(
                templates
                    .iter()
                    .flat_map(|it| [template_job(it), Job::TemplateStatus(ObjectKey::from_object(it))]),
            );
            groups.push((written, jobs));
        }
        groups.sort_by_key(|it| it.0);
        self.queue.defer(groups.into_iter().rev().flat_map(|it| it.1));
    }

    fn on_subscription(&self, change: &Change) {
        // A new spec or overrides revision releases the `ApplyLater` overrides that are waiting.
        let is_edit = changed(change, &["/spec"])
            || differs(change, |it| {
                meta::annotation(it, annotations::OVERRIDES_REVISION).map(str::to_owned)
            });
        match (&change.old, &change.new) {
            // A Subscription that is already scheduled when first seen may be in the middle of an edit.
            (None, Some(new)) if Subscription::view(new).status().is_scheduled() => self.settle.edited(new),
            (Some(_), Some(new)) if is_edit => self.settle.edited(new),
            (Some(old), None) => {
                self.settle.forget(old);
                self.summaries.locked().forget(old);
                self.waits.take(meta::uid(old));
                self.values_sources.retain(&Job::Values(change.key.clone()), &[]);
            }
            (Some(_) | None, Some(_)) | (None, None) => {}
        }
        self.handle_change_sets(change);
        let is_release =
            is_edit && meta::annotation(change.object(), annotations::WAITING_OVERRIDES).is_some();
        if change.old.is_some() && (is_release || changed(change, &["/spec/feeds"])) {
            let uid = IndexKey::Uid(meta::uid(change.object()).to_owned());
            let bases = self.indexes().bases.keys(&[uid]);
            self.mark_outdated(bases);
        }
        let fields = ["/spec", DELETION, FINALIZERS];
        let settle_annotation = |it: &Value| meta::annotation(it, annotations::SETTLE).map(str::to_owned);
        let is_urgent = changed(change, &fields) || differs(change, settle_annotation);
        let is_rebound = changed(change, &BINDING);
        let old = change.old.as_deref().filter(|_| is_rebound && !is_urgent);
        let added = old.and_then(|old| added_namespaces(old, change.object()));
        if let Some(added) = &added {
            self.on_added_clusters(change.object(), added);
        } else if is_urgent || is_rebound {
            self.queue.add(Job::Subscription(change.key.clone()));
            self.queue.add(Job::Status(change.key.clone()));
            self.queue.add(Job::Inventory(change.key.clone()));
            self.enqueue_rollouts([change.key.clone()]);
        } else if changed(change, &AGGREGATED_STATUS) || differs(change, fleet_api::change_set::is_frozen) {
            // A write that got no response may land late and overwrite a newer status.
            self.queue.add_after(
                Job::Status(change.key.clone()),
                self.summary_delay(change.object()),
            );
        }
        if is_edit || is_rebound && added.is_none() {
            self.enqueue_bases(change.object());
        }
        if annotated(change, &[annotations::DEPENDS_ON, annotations::KEEP])
            || changed(change, &[DELETION, "/metadata/uid"])
        {
            self.on_order_change(change);
        } else if is_rebound {
            for dependent in self.all_dependents(change.object()) {
                self.enqueue_batched(&dependent, Job::Status);
            }
        }
        if annotated(
            change,
            &[
                annotations::MIN_AVAILABLE,
                annotations::SYNC,
                annotations::HEALTH_CHECKS,
            ],
        ) {
            self.queue.add(Job::Subscription(change.key.clone()));
            self.enqueue_bases(change.object());
        }
        self.on_feeds(change);
    }

    /// Handles a change of which templates a Subscription reads.
    fn on_feeds(&self, change: &Change) {
        let (subscription, key) = (change.object(), &change.key);
        let has_other_copies = differs(change, |it| Vec::from_iter(copies::annotations(it)));
        let feeds =
            |state: &Option<Arc<Value>>| state.as_deref().map(Feed::all_from_spec).unwrap_or_default();
        let (old, new) = (feeds(&change.old), feeds(&change.new));
        let is_deleted = change.new.as_deref().is_none_or(meta::is_deleting);
        let kept = if is_deleted { &[] } else { &*new };
        let mut affected = [obsolete(&old, kept), obsolete(kept, &old)].concat();
        if let Some(before) = change.old.as_deref().filter(|_| has_other_copies && !is_deleted) {
            affected.extend(
                new.iter()
                    .filter(|it| copies::owns(before, it) != copies::owns(subscription, it)),
            );
            self.settle.edited(subscription);
            let bases = self
                .indexes()
                .bases
                .keys(&[IndexKey::Uid(meta::uid(subscription).to_owned())]);
            self.mark_outdated(bases);
            for job in [Job::Subscription, Job::Status, Job::Inventory] {
                self.queue.add(job(key.clone()));
            }
            self.enqueue_rollouts([key.clone()]);
        }
        // A template's deletion, labels and status depend on its users.
        let mut indexes = self.indexes();
        let templates = indexes.templates();
        for template in affected.into_iter().flat_map(|it| templates.all(it)) {
            self.enqueue_template_status(template, Duration::ZERO);
            self.queue.add(template_job(template));
        }
    }

    /// Handles a binding that only gained clusters. Visiting all Bases for each cluster that joins would take quadratic
    /// time, so the jobs that do are batched.
    fn on_added_clusters(&self, subscription: &Value, added: &BTreeSet<&str>) {
        for job in [Job::Subscription, Job::Inventory] {
            self.enqueue_batched(subscription, job);
        }
        let key = ObjectKey::from_object(subscription);
        if self.indexes().has_rollout_state(&key) {
            self.enqueue_batched(subscription, Job::Rollout);
        }
        self.queue
            .add_after(Job::Status(key), self.summary_delay(subscription));
        let uid = meta::uid(subscription);
        let bases = self.indexes().bases.keys(&[IndexKey::Uid(uid.to_owned())]);
        for key in bases.into_iter().filter(|it| added.contains(&*it.namespace)) {
            self.queue.add(Job::Base(key));
        }
        self.enqueue_waiting([uid]);
    }

    fn on_base(&self, change: &Change) {
        fn view(base: &Value) -> impl PartialEq + use<'_> {
            let metadata = machinery::json::entries(&base["metadata"])
                .filter(|it| it.0 != "resourceVersion" && it.0 != "labels");
            let labels = meta::labels(base)
                .into_iter()
                .flatten()
                .filter(|it| it.0 != meta::uid(base));
            (Vec::from_iter(metadata.chain(labels)), &base["spec"])
        }
        let lacks_own_label = meta::label(change.object(), meta::uid(change.object())).is_none();
        if lacks_own_label || differs(change, view) {
            self.wake_waiting(change.object());
            self.queue.add(Job::Base(change.key.clone()));
            self.enqueue_subscription(change.object(), Job::Subscription);
            self.enqueue_rollouts_of(change.object());
        }
        if differs(change, |it| {
            meta::annotation(it, annotations::BLOCKED).map(str::to_owned)
        }) || changed(change, &[FINALIZERS])
        {
            self.enqueue_subscription(change.object(), Job::Status);
        }
        if changed(change, &["/spec/feeds"]) {
            self.enqueue_templates(change);
        }
    }

    /// Queues the templates that a Base uses or used, with a delay that batches the Bases of its Subscription.
    fn enqueue_templates(&self, change: &Change) {
        let states = [&change.old, &change.new].into_iter().flatten();
        let feeds: Vec<Feed> = states.flat_map(|it| Feed::all_from_spec(it)).collect();
        let owner = uid_key(change.object(), labels::SUBSCRIPTION_UID);
        let mut indexes = self.indexes();
        let subscription = indexes.subscriptions.find(&owner).pop();
        let delay = subscription
            .as_ref()
            .map_or(Duration::ZERO, |it| self.summary_delay(it));
        for template in indexes
            .templates_for(&subscription.unwrap_or_default(), feeds)
            .into_iter()
            .filter_map(|(_, it)| it)
        {
            self.queue.add_after(template_job(&template), delay);
        }
    }

    fn on_description(&self, change: &Change) {
        self.wake_waiting(change.object());
        let is_changed = changed(change, &["/metadata", "/spec"]);
        if is_changed && change.new.as_deref().is_some_and(needs_reconcile) {
            self.queue.add(Job::Description(change.key.clone()));
        }
        if changed(change, &["/spec"]) {
            let digests = |state: &Option<Arc<Value>>| -> BTreeSet<Digest> {
                state.iter().flat_map(|it| entry::digests(it)).collect()
            };
            for dropped in digests(&change.old).difference(&digests(&change.new)) {
                self.queue.add(Job::Payload(dropped.clone()));
            }
        }
        let ownership = [
            DELETION,
            "/metadata/labels",
            "/metadata/ownerReferences",
            FINALIZERS,
        ];
        let version = |it: &Value| meta::annotation(it, annotations::VERSION).map(str::to_owned);
        let metadata_changed = changed(change, &ownership) || differs(change, version);
        if metadata_changed || changed(change, &["/spec"]) {
            // The member can remove its labels and owner references, so also find the Base by name.
            let named = distribution::render::base::base_name(&change.key.name)
                .map(|it| ObjectKey::new(&*change.key.namespace, it));
            if !named
                .as_ref()
                .is_some_and(|it| self.rendering.take_expected(it, change.new.as_deref()))
            {
                let owner = uid_key(change.object(), labels::CONFIG_UID);
                for key in self.indexes().bases.keys(&[owner]).into_iter().chain(named) {
                    self.queue.add(Job::Base(key));
                }
            }
        }

        if changed(
            change,
            &["/spec", "/status", DELETION, "/metadata/labels", FINALIZERS],
        ) || annotated(
            change,
            &[annotations::DROPPED_OVERRIDES, annotations::HEALTH_CHECKS],
        ) {
            self.enqueue_subscription(change.object(), Job::Status);
        }
        // Another cluster may be waiting for this one's content or status.
        if changed(change, &["/spec/raw", "/status/manifestStatuses", DELETION]) {
            self.enqueue_waiting(meta::label(change.object(), labels::SUBSCRIPTION_UID));
        }
        if metadata_changed
            || changed(change, &["/status"])
            || annotated(change, &[annotations::HEALTH_CHECKS])
        {
            self.enqueue_rollouts_of(change.object());
        }
    }

    fn on_template(&self, change: &Change, job: fn(ObjectKey) -> Job) {
        // Both jobs visit every cluster, and each of their own writes queues them again.
        let feed = Feed::from_template(change.object()).map(|it| feed_key(&it));
        let all = feed.map_or_else(Vec::new, |it| self.indexes().subscriptions.find(&it));
        let (users, strangers): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|it| copies::reads(it, change.object()));
        let delay = users
            .iter()
            .map(|it| self.summary_delay(it))
            .max()
            .unwrap_or_default();
        if changed(change, &[DELETION, FINALIZERS, "/metadata/uid"]) {
            self.queue.add(job(change.key.clone()));
        } else {
            self.queue.add_after(job(change.key.clone()), delay);
        }
        if annotated(change, &[annotations::STATUS]) {
            self.enqueue_template_status(change.object(), delay);
        }
        self.handle_change_sets(change);
        // The labels that list a template's users do not affect those users.
        let view = |it: &Value| {
            let status = (it["status"].clone(), is_deleting(it));
            (
                it["template"].clone(),
                it["spec"].clone(),
                status,
                Feed::from_template(it),
                delivered_metadata(it),
            )
        };
        if differs(change, view) {
            let states = [&change.old, &change.new].into_iter().flatten();
            let feeds: Vec<IndexKey> = states
                .filter_map(|it| Feed::from_template(it))
                .map(|feed| feed_key(&feed))
                .collect();
            let mut bases = self.affected_bases(&feeds);
            let indexes = self.indexes();
            let mut subscriptions = indexes.subscriptions.keys(&feeds);
            // Another application's edit must neither delay these nor touch their status.
            for stranger in &strangers {
                subscriptions.remove(&ObjectKey::from_object(stranger));
                bases = &bases
                    - &indexes
                        .bases
                        .keys(&[IndexKey::Uid(meta::uid(stranger).to_owned())]);
            }
            let cache = self.shared.cache(&apps::SUBSCRIPTIONS);
            subscriptions
                .iter()
                .filter_map(|it| cache.get_key(it))
                .for_each(|it| self.settle.edited(&it));
            // Resolving a chart's version range unblocks a Base just before its Description has the new version.
            let is_edit = changed(change, &["/template", "/spec", "/status/overrideVersions"])
                || differs(change, fleet_api::chart_version::is_pending);
            for key in bases {
                if is_edit {
                    self.rendering.edited(&key);
                }
                self.queue.add(Job::Base(key));
            }
            // A Subscription reports its missing templates.
            let existence_changed = differs(change, |it| (is_deleting(it), it["status"]["phase"].clone()));
            for key in subscriptions {
                if existence_changed {
                    self.queue.add(Job::Subscription(key.clone()));
                }
                if existence_changed || is_edit {
                    self.queue.add(Job::Status(key.clone()));
                }
                if indexes.rollouts.has(&subscription_key(&key.namespace, &key.name)) {
                    self.queue.add(Job::Rollout(key.clone()));
                }
                self.queue.add(Job::Inventory(key));
            }
            if differs(change, |it| meta::uid(it).to_owned()) {
                for key in indexes.localizations.keys(&feeds) {
                    self.queue.add(Job::Policy(key));
                }
                for key in indexes.globalizations.keys(&feeds) {
                    self.queue.add(Job::Policy(key));
                }
            }
        }
    }

    fn on_inventory(&self, change: &Change) {
        self.queue.add(Job::Inventory(change.key.clone()));
        if !differs(change, |it| it["spec"].clone()) {
            return;
        }
        let Some(subscription) = self.shared.cache(&apps::SUBSCRIPTIONS).get_key(&change.key) else {
            return;
        };
        if change.old.is_some() {
            self.settle.edited(&subscription);
        }
        self.enqueue_bases(&subscription);
    }

    fn on_release(&self, change: &Change) {
        let is_changed = differs(change, |it| (it["metadata"].clone(), it["spec"].clone()));
        if is_changed && let Some(owner) = meta::controller(change.object()) {
            let key = ObjectKey::new(&*change.key.namespace, owner.name);
            self.queue.add(Job::Description(key));
        }
    }

    /// Handles an override. `ApplyNow` counts as an edit for the feed's users. With `ApplyLater`, the default, their
    /// Bases only record it as waiting.
    fn on_policy(&self, change: &Change) {
        if change.new.is_some() {
            self.queue.add(Job::Policy(change.key.clone()));
        }
        self.handle_change_sets(change);
        let is_generated = distribution::dividing::division::is_generated(change.object());
        if is_generated && let Some(owner) = meta::controller(change.object()) {
            self.queue
                .add(Job::Base(ObjectKey::new(&*change.key.namespace, owner.name)));
        }
        if is_generated || !differs(change, |it| (it["spec"].clone(), is_deleting(it))) {
            return;
        }
        for state in change.states() {
            let feed = feed_key(&Globalization::view(state).target());
            // Under a Rollout, a Globalization is rolled out in waves regardless of its policy.
            if change.key.namespace.is_empty() {
                let users = self.indexes().subscriptions.keys(std::slice::from_ref(&feed));
                self.enqueue_rollouts(users);
            }
            if Globalization::view(state).spec().override_policy() == OverridePolicy::ApplyNow {
                continue;
            }
            let bases = self.shared.cache(&apps::BASES);
            let mut users = if change.key.namespace.is_empty() {
                self.indexes().bases.find(&feed)
            } else {
                bases.list_namespace(&change.key.namespace)
            };
            // Skip Bases without a Subscription: they cannot defer an override, so a reconcile would apply it.
            users.retain(|it| meta::label(it, labels::SUBSCRIPTION_UID).is_some());
            for base in &users {
                self.queue.add(Job::Base(ObjectKey::from_object(base)));
            }
        }
        let states = [&change.old, &change.new].into_iter().flatten();
        let immediate =
            states.filter(|it| Globalization::view(it).spec().override_policy() == OverridePolicy::ApplyNow);
        let feeds: Vec<IndexKey> = immediate
            .map(|it| feed_key(&Globalization::view(it).target()))
            .collect();
        self.edited(&feeds);
        let mut bases = self.indexes().bases.keys(&feeds);
        bases.retain(|key| change.key.namespace.is_empty() || change.key.namespace == key.namespace);
        self.mark_outdated(bases);
        for feed in &feeds {
            for subscription in self.indexes().subscriptions.find(feed) {
                self.enqueue_batched(&subscription, Job::Status);
            }
        }
    }

    fn on_override(&self, change: &Change) {
        self.handle_change_sets(change);
        if !changed(change, &["/spec", DELETION]) {
            return;
        }
        for state in change.states() {
            let key = ObjectKey::new(
                &*change.key.namespace,
                Override::view(state).spec().subscription(),
            );
            let Some(subscription) = self.shared.cache(&apps::SUBSCRIPTIONS).get_key(&key) else {
                continue;
            };
            if Override::view(state).spec().values_from().is_present() {
                self.queue.add(Job::Values(key.clone()));
            }
            self.settle.edited(&subscription);
            let bases = self
                .indexes()
                .bases
                .keys(&[IndexKey::Uid(meta::uid(&subscription).to_owned())]);
            self.mark_outdated(bases);
            self.enqueue_batched(&subscription, Job::Status);
            self.enqueue_rollouts([key]);
        }
    }

    /// Queues Bases whose Descriptions do not show an edit yet.
    fn mark_outdated(&self, bases: BTreeSet<ObjectKey>) {
        for key in bases {
            self.rendering.edited(&key);
            self.queue.add(Job::Base(key));
        }
    }

    fn on_cluster(&self, change: &Change) {
        // Globalizations select clusters by label, and rendering depends on the features that the agent reports.
        let render_inputs = |it: &Value| {
            let (labels, status) = (
                it["metadata"]["labels"].clone(),
                ManagedCluster::view(it).status(),
            );
            let capabilities = serde_json::json!([
                status.features().json(),
                status.encryption_key(),
                status.k8s_version()
            ]);
            let has_reported = status.last_observed_time().is_some();
            (
                labels,
                capabilities,
                has_reported,
                distribution::sync::deployer_of(it),
            )
        };
        if change.old.is_some() && differs(change, render_inputs) {
            for key in self
                .shared
                .cache(&apps::BASES)
                .namespace_keys(&change.key.namespace)
            {
                self.queue.add(Job::Base(key));
            }
        }
        // The cluster may have entered or left a Team.
        if change.old.is_some() && changed(change, &["/metadata/labels"]) {
            let bound = self
                .indexes()
                .subscriptions
                .keys(&[IndexKey::Namespace(change.key.namespace.clone())]);
            let tenancy = self.tenancy();
            for key in bound
                .into_iter()
                .filter(|it| tenancy.owner(&it.namespace).bounds().is_some())
            {
                self.queue.add(Job::Subscription(key));
            }
        }
        // A wave may be waiting for this heartbeat.
        if let Some(old) = &change.old
            && changed(change, &["/status/lastObservedTime"])
        {
            let namespace = &change.key.namespace;
            let bases = match ManagedCluster::view(old).status().last_observed_time() {
                Some(last) => {
                    (self.indexes().bases).find(&IndexKey::Heartbeat(namespace.clone(), last.to_owned()))
                }
                None => self.shared.cache(&apps::BASES).list_namespace(namespace),
            };
            bases.iter().for_each(|it| self.enqueue_rollouts_of(it));
        }
        // A cluster that is not ready does not count towards the minimum availability, and a fenced one runs nothing.
        let is_any_waiting = !(self.waits.is_empty() && self.dependency_waits.is_empty());
        if is_any_waiting && differs(change, |it| (readiness(it), clusters::is_fenced(it))) {
            let bases = self.shared.cache(&apps::BASES);
            let owners = bases.list_namespace(&change.key.namespace);
            owners.iter().for_each(|it| self.wake_waiting(it));
            self.enqueue_waiting(
                owners
                    .iter()
                    .filter_map(|it| meta::label(it, labels::SUBSCRIPTION_UID)),
            );
        }
        if differs(change, |it| {
            (readiness(it), is_deleting(it), it["metadata"]["labels"].clone())
        }) {
            let index_key = IndexKey::Namespace(change.key.namespace.clone());
            let bound = self.indexes().subscriptions.keys(&[index_key]);
            self.enqueue_rollouts(bound);
        }
        if !differs(change, |it| {
            (readiness(it), is_deleting(it), clusters::is_fenced(it))
        }) {
            return;
        }
        // A cluster that is being deleted does not hold replicas for others.
        if change.new.as_deref().is_some_and(meta::is_deleting) {
            let bases = self.shared.cache(&apps::BASES);
            for base in bases.list_namespace(&change.key.namespace) {
                self.enqueue_subscription(&base, Job::Subscription);
            }
        }
        self.enqueue_deleted_descriptions(&change.key.namespace);
        let index_key = IndexKey::Namespace(change.key.namespace.clone());
        for subscription in self.indexes().subscriptions.find(&index_key) {
            let job = Job::Status(ObjectKey::from_object(&subscription));
            self.queue.add_after(job, self.summary_delay(&subscription));
        }
    }

    fn on_payload(&self, change: &Change) {
        let Some(digest) = payloads::digest_from_name(&change.key.name) else {
            return;
        };
        if change.new.is_none() {
            let users = self
                .indexes()
                .descriptions
                .keys(&[IndexKey::Payload(digest.clone())]);
            for user in users {
                if let Some(base) = distribution::render::base::base_name(&user.name) {
                    self.queue.add(Job::Base(ObjectKey::new(&*user.namespace, base)));
                }
            }
        }
        self.queue.add(Job::Payload(digest));
    }

    fn enqueue_deleted_descriptions(&self, namespace: &str) {
        let terminating = IndexKey::Terminating(namespace.to_owned());
        for key in self.indexes().descriptions.keys(&[terminating]) {
            self.queue.add(Job::Description(key));
        }
    }

    fn on_namespace(&self, change: &Change) {
        if differs(change, is_deleting) {
            self.enqueue_deleted_descriptions(&change.key.name);
        }
        if differs(change, |it| (is_deleting(it), it["metadata"]["labels"].clone())) {
            for key in self
                .indexes()
                .subscriptions
                .keys(&[IndexKey::Namespace(change.key.name.clone())])
            {
                self.queue.add(Job::Subscription(key));
            }
        }
    }

    /// Returns the Bases with any of these index keys, or none during the replay.
    fn affected_bases(&self, keys: &[IndexKey]) -> BTreeSet<ObjectKey> {
        if self.is_replaying.load(Ordering::Relaxed) {
            return BTreeSet::new();
        }
        self.indexes().bases.keys(keys)
    }

    /// Queues every Base of a Subscription.
    pub(super) fn enqueue_bases(&self, subscription: &Value) {
        let uid = IndexKey::Uid(meta::uid(subscription).to_owned());
        for key in self.affected_bases(&[uid]) {
            self.queue.add(Job::Base(key));
        }
    }

    fn on_rollout(&self, change: &Change) {
        let view = |it: &Value| {
            let view = [annotations::RETRY, annotations::UNDO, annotations::APPROVE]
                .map(|key| it["metadata"]["annotations"][key].clone());
            (it["spec"].clone(), is_deleting(it), view, it["status"].clone())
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
            self.queue.add(Job::Rollout(key.clone()));
            // The Bases depend on whether a Rollout controls them.
            let subscription = self.shared.cache(&apps::SUBSCRIPTIONS).get_key(&key);
            if let Some(subscription) = subscription.filter(|_| existence_changed) {
                self.enqueue_bases(&subscription);
            }
        }
    }

    /// Handles the creation or deletion of a revision Secret. Updates are ignored, because revisions are immutable.
    fn on_revision(&self, change: &Change) {
        let owner =
            meta::annotation(change.object(), annotations::REVISION_OF).and_then(|it| it.split_once('/'));
        let (Some((namespace, name)), false) = (owner, change.old.is_some() && change.new.is_some()) else {
            return;
        };
        let subscription = self.shared.cache(&apps::SUBSCRIPTIONS).get(Some(namespace), name);
        let is_override = meta::label(change.object(), labels::REVISION)
            == Some(distribution::overrides::deferred::REVISION_KIND);
        match subscription {
            // A Base stores its overrides itself, and does so again if one is deleted.
            Some(subscription) if is_override => {
                self.enqueue_batched(&subscription, Job::Rollout);
                if change.new.is_none() {
                    let uid = IndexKey::Uid(meta::uid(&subscription).to_owned());
                    let bases = self.indexes().bases.find(&uid);
                    for base in bases
                        .iter()
                        .filter(|it| distribution::overrides::deferred::needs_secret(it, &change.key.name))
                    {
                        self.queue.add(Job::Base(ObjectKey::from_object(base)));
                    }
                }
            }
            subscription => {
                self.queue.add(Job::Rollout(ObjectKey::new(namespace, name)));
                // A Base can be seen at its new version before the version's Secrets are.
                if let Some(subscription) = subscription.filter(|_| change.new.is_some()) {
                    self.enqueue_bases(&subscription);
                }
            }
        }
    }

    /// Queues the Rollouts of those Subscriptions that have Rollouts or stored revisions.
    pub(super) fn enqueue_rollouts(&self, subscriptions: impl IntoIterator<Item = ObjectKey>) {
        let indexes = self.indexes();
        for key in subscriptions {
            if indexes.has_rollout_state(&key) {
                self.queue.add(Job::Rollout(key));
            }
        }
    }

    fn enqueue_rollouts_of(&self, object: &Value) {
        let owner = uid_key(object, labels::SUBSCRIPTION_UID);
        let indexes = self.indexes();
        for subscription in indexes.subscriptions.find(&owner) {
            if indexes.has_rollout_state(&ObjectKey::from_object(&subscription)) {
                self.enqueue_batched(&subscription, Job::Rollout);
            }
        }
    }

    fn enqueue_subscription(&self, object: &Value, job: fn(ObjectKey) -> Job) {
        let owner = uid_key(object, labels::SUBSCRIPTION_UID);
        for subscription in self.indexes().subscriptions.find(&owner) {
            self.queue.add_after(
                job(ObjectKey::from_object(&subscription)),
                self.summary_delay(&subscription),
            );
        }
    }

    /// Requeues the jobs that wait for a change in the clusters of these Subscriptions.
    fn enqueue_waiting<'a>(&self, subscriptions: impl IntoIterator<Item = &'a str>) {
        for uid in subscriptions {
            let jobs = self.waits.take(uid);
            let owner = IndexKey::Uid(uid.to_owned());
            for subscription in self.indexes().subscriptions.find(&owner) {
                for job in &jobs {
                    self.queue.add_after(job.clone(), batch_delay(&subscription));
                }
            }
        }
    }

    /// Like [`batch_delay`], for jobs that only summarize the clusters.
    pub(super) fn summary_delay(&self, subscription: &Value) -> Duration {
        self.summaries.locked().delay(subscription, Instant::now())
    }

    /// Queues a job for a Subscription, with a delay that batches its clusters' reports.
    pub(super) fn enqueue_batched(&self, subscription: &Value, job: fn(ObjectKey) -> Job) {
        self.queue.add_after(
            job(ObjectKey::from_object(subscription)),
            batch_delay(subscription),
        );
    }
}

/// Returns the cluster namespaces that a Subscription has gained, unless the other clusters' part of its binding changed.
fn added_namespaces<'a>(old: &'a Value, new: &'a Value) -> Option<BTreeSet<&'a str>> {
    let [old, new] = [old, new].map(|it| Subscription::view(it).status());
    let mut added = BTreeSet::from_iter(new.bound_namespaces());
    let is_kept = old.bound_namespaces().all(|it| added.remove(it));
    let is_same = old.replicas() == new.replicas() && old.spec_hash() == new.spec_hash();
    (is_kept && !added.is_empty() && is_same).then_some(added)
}

/// Returns how long to batch the reports of a Subscription's clusters.
fn batch_delay(subscription: &Value) -> Duration {
    let bound = Subscription::view(subscription).status().binding_clusters().len();
    BATCH_DELAY_PER_CLUSTER.saturating_mul(u32::try_from(bound).unwrap_or(u32::MAX))
}

fn uid_key(object: &Value, key: &str) -> IndexKey {
    IndexKey::Uid(meta::label(object, key).unwrap_or_default().to_owned())
}

/// The labels and annotations that a HelmChart is delivered with. Those of a Manifest are in its template.
fn delivered_metadata(template: &Value) -> Option<[Value; 2]> {
    (meta::kind(template) == distribution::feed::HELM_CHART).then(|| {
        let mut labels = meta::labels(template).cloned().unwrap_or_default();
        labels.retain(|key, value| !distribution::labels::is_reference_label(key, value));
        [labels.into(), template["metadata"]["annotations"].clone()]
    })
}

fn template_job(template: &Value) -> Job {
    let key = ObjectKey::from_object(template);
    if meta::kind(template) == distribution::feed::HELM_CHART {
        Job::Chart(key)
    } else {
        Job::Manifest(key)
    }
}

/// Returns whether any of these fields, given as JSON pointers, changed.
fn changed(change: &Change, fields: &[&str]) -> bool {
    match (&change.old, &change.new) {
        (Some(old), Some(new)) => fields.iter().any(|field| {
            let [old, new] =
                [old, new].map(|it| field.split('/').skip(1).try_fold(&**it, |it, key| it.get(key)));
            old != new
        }),
        (None, _) | (_, None) => true,
    }
}

/// Returns whether any of these annotations changed.
fn annotated(change: &Change, keys: &[&str]) -> bool {
    keys.iter()
        .any(|key| differs(change, |it| meta::annotation(it, key).map(str::to_owned)))
}

/// Returns whether `view` differs between the old and the new object.
fn differs<'a, T: PartialEq>(change: &'a Change, view: impl Fn(&'a Value) -> T) -> bool {
    match (&change.old, &change.new) {
        (Some(old), Some(new)) => view(old) != view(new),
        (None, _) | (_, None) => true,
    }
}

fn is_deleting(object: &Value) -> bool {
    meta::is_deleting(object)
}

/// The Subscription fields that the scheduler writes.
const BINDING: [&str; 3] = ["/status/bindingClusters", "/status/replicas", "/status/specHash"];

fn readiness(cluster: &Value) -> Value {
    let ready = machinery::conditions::condition(cluster, fleet_api::reasons::READY);
    ready.map(|it| it["status"].clone()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_binding_that_just_grows_spares_the_other_clusters() {
        let bound = |clusters: &[&str], hash: u8, shares: &[u8]| json!({"status": {"bindingClusters": clusters, "specHash": hash, "replicas": {"web": shares}}});
        let old = bound(&["a/a", "c/c"], 1, &[]);
        for (new, expected) in [
            (bound(&["a/a", "b/b", "c/c"], 1, &[]), Some(["b"].into())),
            (bound(&["a/a", "b/b"], 1, &[]), None),
            (bound(&["c/c", "a/a"], 1, &[]), None),
            (bound(&["a/a", "b/b", "c/c"], 2, &[]), None),
            (bound(&["a/a", "b/b", "c/c"], 1, &[1, 1, 1]), None),
        ] {
            assert_eq!(added_namespaces(&old, &new), expected, "{new}");
        }
    }
}
