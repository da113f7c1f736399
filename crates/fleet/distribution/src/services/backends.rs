//! Finds the clusters in which the hub has scheduled the pods of a Service.
//!
//! A cluster that is not ready cannot report that its pods were scaled down, so the hub reads that from its own
//! templates and Subscriptions.

use std::collections::BTreeSet;
use std::sync::Arc;

use fleet_api::apps::{Manifest, Subscription};
use fleet_api::labels;
use fleet_api::resolver::Resolver;
use machinery::meta;
use serde_json::Value;

use super::ServiceId;
use crate::dividing::moves::shares;
use crate::feed::Feed;

/// Where a Service and the workloads that it selects are scheduled, as cluster namespaces.
#[derive(Debug, Default)]
pub struct Backends {
    /// The clusters that the hub delivers the Service to.
    with_service: BTreeSet<String>,
    with_replicas: BTreeSet<String>,
}

impl Backends {
    /// `manifests` and `subscriptions` must include those of the Service's namespace: see [`manifest_namespace`] and
    /// [`feed_namespaces`].
    pub fn find(id: &ServiceId, manifests: &[Arc<Value>], subscriptions: &[Arc<Value>]) -> Self {
        let templates = manifests
            .iter()
            .filter_map(|it| Some((Feed::from_template(it)?, &**it)));
        let templates = Vec::from_iter(templates.filter(|(feed, _)| feed.namespace == id.namespace));
        let delivering = |feed: &Feed, manifest: &Value| {
            let all = subscriptions.iter();
            Vec::from_iter(all.filter(|it| Resolver::new(it).delivers(feed, manifest)))
        };
        let (mut backends, mut selectors) = (Self::default(), Vec::new());
        for (feed, manifest) in templates
            .iter()
            .filter(|it| is_service(&it.0) && it.0.name == id.name)
        {
            let selector = Manifest::view(manifest).template()["spec"]["selector"].as_object();
            for subscription in delivering(feed, manifest) {
                selectors.extend(selector.filter(|it| !it.is_empty()));
                backends.with_service.extend(bound(subscription));
            }
        }
        let is_selected = |pod: &Value| {
            let mut selectors = selectors.iter();
            selectors.any(|it| it.iter().all(|(key, value)| pod[key] == *value))
        };
        for (feed, manifest) in templates.iter().filter(|it| is_selected(pod_labels(it.1))) {
            for subscription in delivering(feed, manifest) {
                backends.with_replicas.extend(with_replicas(subscription, feed));
            }
        }
        backends
    }

    /// Returns whether the replicas behind an exported slice are all scheduled to other clusters. That is never so for a
    /// cluster that runs the Service without the hub. If no cluster has replicas, as after a deletion, `had_left` stands.
    pub(super) fn have_left(&self, slice: &Value, had_left: bool) -> bool {
        if self.with_replicas.is_empty() {
            return had_left;
        }
        let cluster = meta::namespace(slice);
        let is_delivered =
            self.with_service.contains(cluster) || meta::label(slice, labels::EXPORT_DELIVERED).is_some();
        is_delivered && !self.with_replicas.contains(cluster)
    }
}

/// Returns the namespace of a Manifest's template, if that is a Service or has pods.
pub fn manifest_namespace(manifest: &Value) -> Option<String> {
    let feed = Feed::from_template(manifest)?;
    (is_service(&feed) || pod_labels(manifest).is_object()).then_some(feed.namespace)
}

/// Returns the distinct namespaces of a Subscription's feeds.
pub fn feed_namespaces(subscription: &Value) -> Vec<String> {
    let feeds = Resolver::new(subscription).objects();
    Vec::from_iter(BTreeSet::from_iter(feeds.into_iter().map(|it| it.namespace)))
}

/// Returns all that [`Backends::find`] reads of a Subscription, so that other changes can be ignored.
pub fn schedule(subscription: &Value) -> impl PartialEq + use<'_> {
    let (resolver, status) = (
        Resolver::new(subscription),
        Subscription::view(subscription).status(),
    );
    let placement = (status.binding_clusters().json(), status.replicas().json());
    (resolver.objects(), resolver.slots(), placement)
}

fn is_service(feed: &Feed) -> bool {
    feed.api_version == "v1" && feed.kind == "Service"
}

fn pod_labels(manifest: &Value) -> &Value {
    let template = Manifest::view(manifest).template();
    match meta::kind(template) {
        "Pod" => &template["metadata"]["labels"],
        _ => &template["spec"]["template"]["metadata"]["labels"],
    }
}

fn bound(subscription: &Value) -> impl Iterator<Item = String> {
    let status = Subscription::view(subscription).status();
    status.bound_namespaces().map(str::to_owned)
}

/// Returns the clusters with a share of a divided workload, and all bound clusters for an undivided one.
fn with_replicas(subscription: &Value, feed: &Feed) -> Vec<String> {
    match shares(subscription, feed).filter(|it| !it.is_empty()) {
        Some(shares) => shares
            .iter()
            .filter(|it| it.1 > 0)
            .map(|it| it.0.to_owned())
            .collect(),
        None => bound(subscription).collect(),
    }
}
