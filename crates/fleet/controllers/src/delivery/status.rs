//! Reconciles the status of Subscriptions.

use std::sync::Arc;

use distribution::Feed;
use distribution::revision::version::Version;
use distribution::status;
use fleet_api::{apps, clusters, reasons};
use k8s_client::{ObjectKey, Outcome};
use machinery::meta;
use serde_json::Value;

use super::indexes::lookup;
use super::rendering::Rendered;
use super::{Delivery, Job, template_status};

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

impl Delivery {
    pub(super) fn with_status_view<T>(
        &self,
        subscription: &Value,
        read: impl FnOnce(&status::View<'_>) -> T,
    ) -> T {
        let revision = self.observed_revision(subscription);
        let descriptions = self.indexes().description_rows(subscription);
        let mut templates = self.indexes().templates_of(subscription);
        let bases = self.indexes().base_rows(subscription);
        // After a rollback the status is about what runs, and not about the feeds of the version that failed.
        let running = self.rolled_back_to(subscription).map(|version| {
            templates = Vec::from_iter(
                version
                    .templates()
                    .map(|(feed, it)| (feed.clone(), Some(Arc::new(it.clone())))),
            );
            let mut running = subscription.clone();
            running["spec"]["feeds"] = templates.iter().map(|it| it.0.to_value()).collect();
            running
        });
        read(&status::View {
            subscription: running.as_ref().unwrap_or(subscription),
            descriptions: &descriptions,
            bases: &bases,
            dependency_problem: self
                .with_graph(|it| it.problem(subscription))
                .or_else(|| self.held_for_dependents(subscription, &bases))
                .as_deref(),
            is_outdated: &|base| {
                self.rendering
                    .is_outdated(&ObjectKey::new(&*base.namespace, &*base.name))
            },
            cluster: &|namespace, name| {
                self.shared
                    .cache(&clusters::MANAGED_CLUSTERS)
                    .get(Some(namespace), name)
            },
            template: &lookup(&templates),
            generation: status::observed_generation(
                subscription,
                self.inventory_of(subscription).as_deref(),
                &descriptions,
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
            self.enqueue_template_status(template, template_status::delay(&object));
        }
        let plan = self.with_status_view(&object, status::plan);
        self.execute(&object, reasons::FAILED_AGGREGATE_STATUS, plan)
            .await
    }

    /// Records that a Base was reconciled, with the [content](content_id) of its Descriptions unless it was blocked.
    pub(super) fn finish_rendering(&self, base: &Value, subscription: &Value, content: Option<u64>) {
        let (key, mut is_new) = (ObjectKey::from_object(base), false);
        if let Some(content) = content {
            let rendered = Rendered {
                content,
                revision: fleet_api::revisions::Name::current(subscription).map(|it| it.number),
                generation: meta::generation(subscription),
            };
            is_new = self.rendering.set_rendered(&key, rendered);
        }
        let has_same_feeds = apps::Subscription::view(subscription).spec().feeds().json()
            == apps::Base::view(base).spec().feeds().json()
            || Feed::all_from_spec(subscription) == Feed::all_from_spec(base);
        if has_same_feeds && self.rendering.finish(&key) || is_new {
            self.queue.add_after(
                Job::Status(ObjectKey::from_object(subscription)),
                self.summary_delay(subscription),
            );
        }
    }
}
