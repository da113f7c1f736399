//! Resolves what an application has: which of its feeds are objects for its clusters, and which stored content it reads.
//!
//! The hub can store several contents under one feed, each in a [`Slot`]. A [`Resolver`] maps a Subscription's feeds to
//! slots, so its callers need not know how [copies] and [attachments] are stored. `distribution` looks the slots up
//! (`FeedIndex`), and narrows the result to one cluster (`render/attached.rs`).

use std::borrow::Cow;

use machinery::meta;
use serde_json::{Value, json};

use crate::annotations::{APPLIED_OBJECTS, CONTROLLER_FEATURES, has_controller_feature};
use crate::apps::Subscription;
use crate::feed::{Feed, HELM_CHART};
use crate::labels::{self, CONFIG_NAME, CONFIG_NAMESPACE, CONFIG_VERSION};
use crate::sources::MANAGED;
use crate::{attachments, copies};

/// In [`CONTROLLER_FEATURES`]: the controllers deliver private content.
pub const FEATURE: &str = "copies";
/// The annotations from which the feed and the slot of a stored object are read.
pub const IDENTITY_ANNOTATIONS: [&str; 4] = [CONFIG_NAME, CONFIG_NAMESPACE, CONFIG_VERSION, copies::OWNER];

/// One of the contents that the hub can store under a feed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Slot {
    /// The content of every Subscription that has none of its own.
    Shared,
    /// The content of the Subscription `NAMESPACE/NAME` alone.
    Private(String),
}

impl Slot {
    /// Returns the slot of a stored Manifest or HelmChart.
    pub fn of_stored(stored: &Value) -> Self {
        Self::of_owner(copies::owner(stored))
    }

    /// Returns the slot of an object from the shadow API or from [`show`].
    pub fn of_shown(shown: &Value) -> Self {
        Self::of_owner(meta::annotation(shown, copies::OWNER))
    }

    pub fn of_owner(owner: Option<&str>) -> Self {
        owner.map_or(Self::Shared, |it| Self::Private(it.to_owned()))
    }

    /// Returns the Subscription of a private slot, as `NAMESPACE/NAME`.
    pub fn owner(&self) -> Option<&str> {
        match self {
            Self::Shared => None,
            Self::Private(owner) => Some(owner),
        }
    }

    pub fn is_private(&self) -> bool {
        self.owner().is_some()
    }

    /// Returns the name under which a feed is stored in this slot.
    pub fn name<'a>(&self, feed: &'a Feed) -> Cow<'a, str> {
        self.owner()
            .map_or(Cow::Borrowed(&feed.name), |it| copies::name(it, feed).into())
    }

    /// Moves a Manifest or HelmChart into this slot, for the preview of a write.
    pub fn assume(&self, object: &mut Value) {
        match self.owner() {
            None => {}
            Some(owner) if meta::kind(object) == HELM_CHART => copies::store_chart(object, owner),
            Some(owner) => {
                let name = copies::name(owner, &Feed::from_object(object));
                meta::set_text(object, "name", &name);
                copies::mark_manifest(object, owner);
            }
        }
    }

    /// Makes a Subscription in memory read a feed from this slot, which is the shared one or its own.
    pub fn assign(&self, subscription: &mut Value, feed: &Feed) {
        machinery::patch::merge_patch(subscription, &copies::listing(feed, self.is_private()));
    }
}

/// The content of one Subscription. That of `null` reads every feed from the shared slot.
#[derive(Debug, Clone, Copy)]
pub struct Resolver<'a>(&'a Value);

impl<'a> Resolver<'a> {
    pub fn new(subscription: &'a Value) -> Self {
        Self(subscription)
    }

    /// Returns the feeds that are objects for its clusters.
    pub fn objects(self) -> Vec<Feed> {
        let mut feeds = Feed::all_from_spec(self.0);
        feeds.retain(is_object);
        feeds
    }

    /// Returns the slot from which it reads a feed.
    pub fn slot(self, feed: &Feed) -> Slot {
        if self.owns(feed) {
            Slot::Private(meta::namespaced_name(self.0))
        } else {
            Slot::Shared
        }
    }

    /// Whether it reads a feed from its private slot.
    pub fn owns(self, feed: &Feed) -> bool {
        self.owns_any() && meta::annotation(self.0, &copies::annotation(feed)).is_some()
    }

    pub fn owns_any(self) -> bool {
        copies::annotations(self.0).next().is_some()
    }

    /// Returns a value that is equal for two states of a Subscription if they read every feed from the same slot.
    pub fn slots(self) -> impl PartialEq + use<'a> {
        Vec::from_iter(copies::annotations(self.0))
    }

    /// Whether a stored Manifest or HelmChart is in the slot that it reads. It need not have the feed.
    pub fn reads(self, stored: &Value) -> bool {
        let feed = self.owns_any().then(|| Feed::from_template(stored)).flatten();
        feed.map_or(Slot::Shared, |it| self.slot(&it)).owner() == copies::owner(stored)
    }

    /// Whether a write to a slot changes what it reads for a feed. The first write to its private slot makes it read that.
    pub fn is_changed_by(self, slot: &Slot, feed: &Feed) -> bool {
        slot.owner()
            .map_or_else(|| !self.owns(feed), |it| it == meta::namespaced_name(self.0))
    }

    /// Whether it has a feed, and reads it from this stored Manifest or HelmChart.
    pub fn delivers(self, feed: &Feed, stored: &Value) -> bool {
        Subscription::view(self.0).has_feed(feed) && self.reads(stored)
    }

    /// Whether it has a feed, or is [about to](Self::pending).
    pub fn wants(self, feed: &Feed) -> bool {
        Subscription::view(self.0).has_feed(feed) || self.pending().iter().any(|it| it.is_same(feed))
    }

    /// Whether it wants a feed from the shared slot.
    pub fn shares(self, feed: &Feed) -> bool {
        self.wants(feed) && !self.owns(feed)
    }

    /// Returns the objects that a command which holds it may be about to add. Of two concurrent applies, at least one thus
    /// sees the other.
    pub fn pending(self) -> Vec<Feed> {
        if crate::change_set::held_by(self.0).is_some() {
            self.applied()
        } else {
            Vec::new()
        }
    }

    /// Returns the objects that were applied with it, oldest first.
    pub fn applied(self) -> Vec<Feed> {
        let text = meta::annotation(self.0, APPLIED_OBJECTS).unwrap_or_default();
        let entries: Vec<[String; 4]> = serde_json::from_str(text).unwrap_or_default();
        let feed = |[api_version, kind, namespace, name]: [String; 4]| Feed {
            kind,
            api_version,
            namespace,
            name,
        };
        entries.into_iter().map(feed).collect()
    }

    /// Whether a command or a Source has written it. A hand-written one only lists feeds.
    pub fn is_application(self) -> bool {
        let has = |key| meta::annotation(self.0, key).is_some();
        has(APPLIED_OBJECTS) || has(MANAGED) || self.owns_any()
    }

    /// Whether a Manifest was written through its kubeconfig.
    pub fn has_written(self, manifest: &Value) -> bool {
        meta::label(manifest, &labels::scope(&meta::namespaced_name(self.0))) == Some(labels::SCOPE_WRITTEN)
    }

    /// Whether controllers with [`FEATURE`] have seen it.
    pub fn is_supported(self) -> bool {
        has_controller_feature(self.0, FEATURE)
    }

    /// Returns a small Subscription that resolves every feed as this one does, but lists no feeds or applied objects.
    pub fn to_stub(self) -> Value {
        let mut stub = json!({"metadata": {
            "namespace": meta::namespace(self.0), "name": meta::name(self.0), "uid": meta::uid(self.0),
        }});
        for key in copies::annotations(self.0).chain([CONTROLLER_FEATURES]) {
            meta::set_annotation(&mut stub, key, meta::annotation(self.0, key).unwrap_or_default());
        }
        if self.is_application() {
            meta::set_annotation(&mut stub, APPLIED_OBJECTS, "[]");
        }
        stub
    }
}

/// Whether a feed is an object for clusters. Other feeds are only inputs of rendering.
pub fn is_object(feed: &Feed) -> bool {
    !attachments::is_directories(feed) && !attachments::is_chart_archive(feed)
}

/// Whether each cluster gets its own selection of an application's feeds, with its own content.
pub fn varies_by_cluster(feeds: &[Feed]) -> bool {
    feeds.iter().any(attachments::is_directories)
}

/// Returns the name that users know a stored HelmChart by, if it is stored under another.
pub fn shown_name(stored: &Value) -> Option<&str> {
    copies::owner(stored).and(meta::annotation(stored, CONFIG_NAME))
}

/// Turns a stored HelmChart into the one that users see, and returns its slot. Other objects do not change.
pub fn show(chart: &mut Value) -> Slot {
    if copies::owner(chart).is_some() {
        if let Some(Value::String(name)) = meta::ensure_annotations(chart).remove(CONFIG_NAME) {
            meta::set_text(chart, "name", &name);
        }
        remove(chart, "labels", copies::LABEL);
    }
    Slot::of_shown(chart)
}

/// Removes the slot and the author from a shown object, which leaves only its content. A stored one keeps its slot.
pub fn strip_shown(shown: &mut Value) {
    remove(shown, "annotations", crate::revisions::WRITTEN_BY);
    if copies::owner(shown).is_none() {
        remove(shown, "annotations", copies::OWNER);
    }
}

/// Leaves only the content of a stored HelmChart or a shown object.
pub fn strip(object: &mut Value) {
    show(object);
    strip_shown(object);
}

fn remove(object: &mut Value, map: &str, key: &str) {
    if let Some(Value::Object(metadata)) = object.get_mut("metadata")
        && let Some(Value::Object(entries)) = metadata.get_mut(map)
        && entries.remove(key).is_some()
        && entries.is_empty()
    {
        metadata.remove(map);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::copies::{annotation, store_chart};

    fn chart(name: &str) -> Value {
        json!({
            "apiVersion": "apps.clusternet.io/v1alpha1", "kind": "HelmChart",
            "metadata": {"namespace": "shop", "name": name},
        })
    }

    #[test]
    fn a_stored_chart_keeps_its_feed_and_is_shown_as_written() {
        for name in [
            "web".to_owned(),
            format!("{}.b{}", "a".repeat(199), "c".repeat(50)),
        ] {
            let mut stored = chart(&name);
            store_chart(&mut stored, "default/staging");
            assert_eq!(
                machinery::names::is_dns1123_subdomain(meta::name(&stored)),
                Ok(())
            );
            assert_eq!(
                Feed::from_template(&stored),
                Some(Feed::from_object(&chart(&name)))
            );

            strip(&mut stored);
            assert_eq!(stored, chart(&name));
        }
    }

    #[test]
    fn a_subscription_reads_either_the_shared_template_or_its_own_copy() {
        let shared = chart("web");
        let listed = json!({annotation(&Feed::from_object(&shared)): "true"});
        let subscription = |name: &str, annotations: &Value| json!({"metadata": {"namespace": "default", "name": name, "annotations": annotations}});
        let mut copy = shared.clone();
        store_chart(&mut copy, "default/staging");
        for (name, annotations, expected) in [
            ("staging", &listed, [false, true]),
            ("staging", &json!({}), [true, false]),
            ("prod", &json!({}), [true, false]),
            ("prod", &listed, [false, false]),
        ] {
            let subscription = subscription(name, annotations);
            assert_eq!(
                [&shared, &copy].map(|it| Resolver::new(&subscription).reads(it)),
                expected,
                "{subscription}"
            );
        }
    }
}
