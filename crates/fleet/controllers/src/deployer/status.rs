//! Reconciles the status of Subscriptions and of their templates.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use clock::MutexExt as _;
use distribution::Feed;
use distribution::revision::version::Version;
use distribution::status::{self, template};
use fleet_api::apps::Manifest;
use fleet_api::{apps, clusters, kstatus, reasons};
use k8s_client::{ObjectKey, Outcome};
use machinery::meta;
use serde_json::Value;

use super::indexes::{feed_key, subscription_key};
use super::reconcile::lookup;
use super::rendering::Rendered;
use super::{Deployer, Job};
use crate::index::IndexKey;

/// The shortest time between two writes of a template's status.
const TEMPLATE_STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// Identifies what a Base is rendered from: a Rollout's version, or else these generations of the templates.
pub(super) fn content_id(version: Option<&Version>, templates: &[(Feed, Option<Arc<Value>>)]) -> u64 {
    let templates = templates.iter().filter_map(|it| it.1.as_deref());
    let generations =
        templates.flat_map(|it| meta::uid(it).bytes().chain(meta::generation(it).to_le_bytes()));
    version.map_or_else(|| clock::fnv1a(generations), |it| version_id(it.name()))
}

pub(super) fn version_id(version: &str) -> u64 {
    clock::fnv1a(version.bytes())
}

impl Deployer {
    fn with_status_view<T>(&self, subscription: &Value, read: impl FnOnce(&status::View<'_>) -> T) -> T {
        let revision = self.observed_revision(subscription);
        let counts = self.indexes().replica_counts(subscription);
        let templates = self.indexes().templates_of(subscription);
        let bases = self
            .indexes()
            .bases
            .find(&IndexKey::Uid(meta::uid(subscription).to_owned()));
        read(&status::View {
            subscription,
            descriptions: &counts,
            bases: &bases,
            dependency_problem: self
                .with_graph(|it| it.problem(subscription))
                .or_else(|| self.held_for_dependents(subscription, &bases))
                .as_deref(),
            is_outdated: &|base| self.rendering.is_outdated(&ObjectKey::from_object(base)),
            cluster: &|namespace, name| {
                self.shared
                    .cache(&clusters::MANAGED_CLUSTERS)
                    .get(Some(namespace), name)
            },
            template: &|feed| lookup(&templates, feed),
            generation: status::observed_generation(
                subscription,
                self.inventory_of(subscription).as_deref(),
                &counts,
            ),
            revision,
            now: self.shared.env.now(),
        })
    }

    pub(super) async fn sync_status(&self, key: &ObjectKey) -> Outcome {
        let Some(object) = self.shared.cache(&apps::SUBSCRIPTIONS).get_key(key) else {
            return Outcome::Done;
        };
        let templates = self.indexes().templates_of(&object);
        for template in templates.iter().filter_map(|it| it.1.as_deref()) {
            self.enqueue_template_status(template, Duration::ZERO);
        }
        let plan = self.with_status_view(&object, status::plan);
        self.execute(&object, reasons::FAILED_AGGREGATE_STATUS, plan)
            .await
    }

    /// Records that a Base was reconciled, with the [content](content_id) of its Descriptions unless it was blocked.
    pub(super) fn finish_rendering(&self, base: &Value, subscription: &Value, content: Option<u64>) {
        let (key, mut is_new) = (ObjectKey::from_object(base), false);
        if let Some(content) = content {
            self.rendering
                .generations()
                .insert(key.clone(), meta::generation(subscription));
            let revision = fleet_api::revisions::Name::current(subscription).map(|it| it.number);
            let rendered = Rendered { content, revision };
            is_new = self.rendering.contents.locked().insert(key.clone(), rendered) != Some(rendered);
        }
        if Feed::all_from_spec(subscription) == Feed::all_from_spec(base) && self.rendering.finish(&key)
            || is_new
        {
            self.queue.add_after(
                Job::Status(ObjectKey::from_object(subscription)),
                self.summary_delay(subscription),
            );
        }
    }

    pub(super) fn enqueue_template_status(&self, manifest: &Value, delay: Duration) {
        if manifest.get("template").is_some_and(kstatus::has_fleet_status) {
            self.queue.add_after(
                Job::TemplateStatus(ObjectKey::from_object(manifest)),
                delay.max(TEMPLATE_STATUS_INTERVAL),
            );
        }
    }

    pub(super) async fn sync_template_status(&self, key: &ObjectKey) -> Outcome {
        let Some(manifest) = self
            .shared
            .cache(&apps::MANIFESTS)
            .get_key(key)
            .filter(|it| !meta::is_deleting(it))
        else {
            return Outcome::Done;
        };
        let feed = Feed::from_object(Manifest::view(&manifest).template());
        let mut users = self.indexes().subscriptions.find(&feed_key(&feed));
        users.retain(|it| {
            !meta::is_deleting(it)
                && self.tenancy().may_hold(meta::namespace(it), &feed)
                && apps::Subscription::view(it).has_feed(&feed)
                && fleet_api::copies::reads(it, &manifest)
        });
        let fold = |view: &status::View<'_>| {
            let rendered = self.rendered_namespaces(view);
            template::fold(view, &manifest, &|namespace| rendered.contains(namespace))
        };
        let folded = Vec::from_iter(users.iter().map(|it| self.with_status_view(it, fold)));
        self.execute(
            &manifest,
            reasons::FAILED_AGGREGATE_STATUS,
            template::plan(&manifest, &folded),
        )
        .await
    }

    /// Returns the cluster namespaces whose Descriptions have a Subscription's current templates.
    fn rendered_namespaces<'a>(&self, view: &status::View<'a>) -> BTreeSet<&'a str> {
        let subscription = view.subscription;
        let has_rollout = self.indexes().rollouts.has(&subscription_key(
            meta::namespace(subscription),
            meta::name(subscription),
        ));
        let version = has_rollout.then(|| {
            Version::current(
                subscription,
                view.template,
                &self.versioned_overrides(subscription),
            )
        });
        let templates = self.indexes().templates_of(subscription);
        let current = content_id(version.and_then(Result::ok).as_ref(), &templates);
        let contents = self.rendering.contents.locked();
        let rendered = view.bases.iter().filter(|it| {
            contents
                .get(&ObjectKey::from_object(it))
                .is_some_and(|it| it.content == current)
        });
        rendered.map(|it| meta::namespace(it)).collect()
    }
}
