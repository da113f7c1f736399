//! Looks up the templates of feeds and checks whether they can be delivered.

use std::collections::BTreeMap;
use std::sync::Arc;

use fleet_api::apps::Manifest;
use fleet_api::cause::{Cause, Reason};
use fleet_api::entry::Digest;
use fleet_api::resolver::{Resolver, Slot};
use fleet_api::{finalizers, reasons};
use machinery::meta;
use serde_json::Value;

use crate::attachment::Chunks;
pub use fleet_api::feed::{Feed, HELM_CHART, obsolete};

/// Why a feed cannot be delivered, which also blocks the other feeds of its Base.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Blocker {
    /// One of `fleet_api::reasons`.
    pub(crate) reason: String,
    pub(crate) cause: Cause,
}

impl Blocker {
    /// Returns the event for an object that waits for the feed. Waiting for a version range is not a warning.
    pub(crate) fn event(&self, subject: &Value) -> crate::Action {
        if self.reason == reasons::VERIFYING_HELM_CHART {
            crate::Action::normal(subject, &self.reason, self.cause.to_string())
        } else {
            crate::Action::warning(subject, &self.reason, self.cause.to_string())
        }
    }
}

/// Returns why a feed's template cannot be delivered, or `None` if it can.
///
/// A chart waits until its version range is resolved. A chart that was not found is delivered and fails on its own, so
/// it blocks no other feed, and a cluster can roll back to a version that is no longer published.
pub(crate) fn blocker(feed: &Feed, template: Option<&Value>) -> Option<Blocker> {
    // A template that is deleted while in use remains usable until its finalizer is removed.
    let is_usable =
        |it: &&Value| !meta::is_deleting(it) || meta::has_finalizer(it, finalizers::FEED_PROTECTION);
    let Some(template) = template.filter(is_usable) else {
        return Some(Blocker {
            reason: reasons::nonexistent(&feed.kind),
            cause: Cause::about(
                feed.clone(),
                Reason::Unavailable(format!("in {} does not exist", feed.api_version)),
            ),
        });
    };
    (feed.is_chart() && crate::render::chart::is_pending(template)).then(|| Blocker {
        reason: reasons::VERIFYING_HELM_CHART.to_owned(),
        cause: Reason::Other(crate::render::chart::resolving_message(
            feed,
            fleet_api::chart_version::from_spec(template),
        ))
        .into(),
    })
}

/// An index of Manifests and HelmCharts by feed. The caller updates it from the events of both informers.
#[derive(Debug)]
pub struct FeedIndex<T = Arc<Value>> {
    /// If a feed has several shared templates, which should not happen, the first by namespace and name wins.
    templates: BTreeMap<Feed, Templates<T>>,
    /// The templates in private slots.
    private: Templates<T>,
}

/// By slot, namespace and name.
type Templates<T> = BTreeMap<(Slot, String, String), T>;

impl<T> Default for FeedIndex<T> {
    fn default() -> Self {
        Self {
            templates: BTreeMap::new(),
            private: BTreeMap::new(),
        }
    }
}

impl FeedIndex {
    /// Adds or updates a template.
    pub fn insert(&mut self, object: &Arc<Value>) {
        self.insert_as(object, Arc::clone(object));
    }

    /// Returns a chart's archive, if it is stored with these feeds.
    pub fn archive<'a>(&self, feeds: impl Iterator<Item = &'a Feed>, digest: &Digest) -> Option<Vec<u8>> {
        let templates = feeds.flat_map(|it| self.all(it));
        Chunks::of_archive(templates.map(|it| Manifest::view(it).template()), digest)?.join()
    }
}

impl<T: Clone> FeedIndex<T> {
    /// Adds or updates a template, for which lookups return `handle`.
    pub fn insert_as(&mut self, object: &Value, handle: T) {
        if let Some(feed) = Feed::from_template(object) {
            let key = object_key(object);
            if key.0.is_private() {
                self.private.insert(key.clone(), handle.clone());
            }
            self.templates.entry(feed).or_default().insert(key, handle);
        }
    }

    /// Removes a template, which must be passed in the state in which it was inserted.
    pub fn remove(&mut self, object: &Value) {
        let Some(feed) = Feed::from_template(object) else {
            return;
        };
        self.private.remove(&object_key(object));
        if let Some(templates) = self.templates.get_mut(&feed) {
            templates.remove(&object_key(object));
            if templates.is_empty() {
                self.templates.remove(&feed);
            }
        }
    }

    /// Returns a feed's shared template.
    pub fn shared(&self, feed: &Feed) -> Option<&T> {
        self.in_slot(feed, Slot::Shared)
    }

    /// Returns the template that a Subscription reads for a feed.
    pub fn get(&self, subscription: &Value, feed: &Feed) -> Option<&T> {
        self.in_slot(feed, Resolver::new(subscription).slot(feed))
    }

    pub fn in_slot(&self, feed: &Feed, slot: Slot) -> Option<&T> {
        with_slot(self.of_feed(feed)?, slot).next()
    }

    /// Returns a feed's templates in all slots.
    pub fn all(&self, feed: &Feed) -> impl Iterator<Item = &T> + use<'_, T> {
        self.of_feed(feed).into_iter().flat_map(Templates::values)
    }

    /// Returns the templates in a Subscription's private slots, whether or not it reads them.
    pub fn private_to(&self, subscription: &Value) -> impl Iterator<Item = &T> + use<'_, T> {
        with_slot(&self.private, Slot::Private(meta::namespaced_name(subscription)))
    }

    /// A chart's API version is ignored.
    fn of_feed(&self, feed: &Feed) -> Option<&Templates<T>> {
        if !feed.is_chart() {
            return self.templates.get(feed);
        }
        self.templates.get(&Feed {
            api_version: fleet_api::apps::HELM_CHARTS.api_version(),
            ..feed.clone()
        })
    }
}

fn with_slot<T>(templates: &Templates<T>, slot: Slot) -> impl Iterator<Item = &T> {
    let rest = templates.range((slot.clone(), String::new(), String::new())..);
    rest.take_while(move |(key, _)| key.0 == slot).map(|it| it.1)
}

fn object_key(object: &Value) -> (Slot, String, String) {
    (
        Slot::of_stored(object),
        meta::namespace(object).to_owned(),
        meta::name(object).to_owned(),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Parses `apiVersion Kind [namespace/]name`.
    fn feed(text: &str) -> Feed {
        let words: Vec<&str> = text.split(' ').collect();
        let (namespace, name) = words[2].split_once('/').unwrap_or(("", words[2]));
        Feed {
            api_version: words[0].into(),
            kind: words[1].into(),
            namespace: namespace.into(),
            name: name.into(),
        }
    }

    #[test]
    fn keeps_the_slots_of_a_feed_apart() {
        let chart = feed("apps.clusternet.io/v1alpha1 HelmChart shop/db");
        let mut index = FeedIndex::default();
        let [a, b] = ["a", "b"].map(|name| {
let mut subscription = json!({"metadata": {"namespace": "shop", "name": name}});
let mut stored = json!({"apiVersion": chart.api_version, "kind": chart.kind, "metadata": {"namespace": "shop", "name": "db"}});
let slot = Slot::Private(format!("shop/{name}"));
slot.assume(&mut stored);
slot.assign(&mut subscription, &chart);
index.insert(&Arc::new(stored.clone()));
(subscription, Arc::new(stored))
});
        assert_eq!(index.shared(&chart), None);
        assert_eq!(index.get(&b.0, &chart), Some(&b.1));
        assert_eq!(Vec::from_iter(index.private_to(&a.0)), [&a.1]);
        index.remove(&a.1);
        assert_eq!(
            (index.get(&a.0, &chart), index.private_to(&a.0).next()),
            (None, None)
        );
    }

    #[test]
    fn finds_templates() {
        let manifest = Arc::new(json!({
            "apiVersion": "apps.clusternet.io/v1alpha1", "kind": "Manifest",
            "metadata": {"namespace": "clusternet-reserved", "name": "deployments.shop.web", "labels": {
                "apps.clusternet.io/config.group": "apps", "apps.clusternet.io/config.version": "v1",
                "apps.clusternet.io/config.kind": "Deployment", "apps.clusternet.io/config.name": "web",
                "apps.clusternet.io/config.namespace": "shop", "uid-1": "Base",
            }},
        }));
        let chart = Arc::new(
            json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "HelmChart",
            "metadata": {"namespace": "shop", "name": "mysql"}}),
        );
        let mut index = FeedIndex::default();
        index.insert(&manifest);
        index.insert(&chart);
        assert_eq!(
            index.shared(&feed("apps/v1 Deployment shop/web")),
            Some(&manifest)
        );
        assert_eq!(
            index.shared(&feed("apps.clusternet.io/v9 HelmChart shop/mysql")),
            Some(&chart)
        );
        assert_eq!(index.shared(&feed("apps/v1 Deployment other/web")), None);
        index.remove(&manifest);
        assert_eq!(index.shared(&feed("apps/v1 Deployment shop/web")), None);
    }
}
