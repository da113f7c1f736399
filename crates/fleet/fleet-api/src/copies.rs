//! Private copies: the templates and HelmCharts that only one application reads.
//!
//! The hub has one *shared* template for each kind, namespace and name. An application that needs other content than
//! another one gets a copy, and its Subscription lists that in an annotation. The annotation alone decides which of the
//! two a Subscription reads, so a copy that is missing, or not in a cache yet, blocks it and never yields the shared one.

use machinery::meta;
use serde_json::Value;

use crate::annotations::{APPLIED_OBJECTS, has_controller_feature};
use crate::entry::Digest;
use crate::feed::Feed;
use crate::labels::{CONFIG_NAME, CONFIG_VERSION};

/// On a copy, also as the shadow API shows it: the annotation with its Subscription, as `NAMESPACE/NAME`.
pub const OWNER: &str = "apps.tombolo.io/copy-for";
/// The label that selects the stored copies.
pub const LABEL: &str = "apps.tombolo.io/copy";
/// The query parameter with which a request to the shadow API acts for the Subscription `NAMESPACE/NAME`.
pub const PARAMETER: &str = "subscription";
/// The query parameter that has one value in all requests of a command, so that the hub lists the Subscriptions once.
pub const COMMAND_PARAMETER: &str = "command";
/// In [`CONTROLLER_FEATURES`](crate::annotations::CONTROLLER_FEATURES): the controllers deliver copies.
pub const FEATURE: &str = "copies";
/// The prefix of a Subscription's annotations. There is one for each copy, so that concurrent patches do not conflict.
const PREFIX: &str = "copies.tombolo.io/";

/// Returns the key of the annotation with which a Subscription lists its copy of a feed.
pub fn annotation(feed: &Feed) -> String {
    format!("{PREFIX}{:016x}", clock::fnv1a(feed.identity_text().bytes()))
}

/// Returns the keys of all such annotations of a Subscription.
pub fn annotations(subscription: &Value) -> impl Iterator<Item = &str> {
    let all = machinery::json::entries(&subscription["metadata"]["annotations"]);
    all.map(|it| it.0.as_str()).filter(|it| it.starts_with(PREFIX))
}

pub fn has_any(subscription: &Value) -> bool {
    annotations(subscription).next().is_some()
}

/// Whether a Subscription reads its own copy of a feed.
pub fn owns(subscription: &Value, feed: &Feed) -> bool {
    has_any(subscription) && meta::annotation(subscription, &annotation(feed)).is_some()
}

/// Returns the Subscription of a stored Manifest or HelmChart, if that is a copy.
pub fn owner(stored: &Value) -> Option<&str> {
    meta::label(stored, LABEL).and(meta::annotation(stored, OWNER))
}

/// Whether a Subscription that has the feed of a stored Manifest or HelmChart takes its content from that object.
pub fn reads(subscription: &Value, stored: &Value) -> bool {
    let has_copy =
        has_any(subscription) && Feed::from_template(stored).is_some_and(|it| owns(subscription, &it));
    owner(stored).map_or(!has_copy, |it| {
        has_copy && it == meta::namespaced_name(subscription)
    })
}

/// Whether a command or a Source has written a Subscription. A hand-written one only lists feeds.
pub fn is_application(subscription: &Value) -> bool {
    let has = |key| meta::annotation(subscription, key).is_some();
    has(APPLIED_OBJECTS) || has(crate::sources::MANAGED) || has_any(subscription)
}

/// Returns the objects that were applied with a Subscription, oldest first.
pub fn applied_objects(subscription: &Value) -> Vec<Feed> {
    let text = meta::annotation(subscription, APPLIED_OBJECTS).unwrap_or_default();
    let entries: Vec<[String; 4]> = serde_json::from_str(text).unwrap_or_default();
    let feed = |[api_version, kind, namespace, name]: [String; 4]| Feed {
        kind,
        api_version,
        namespace,
        name,
    };
    entries.into_iter().map(feed).collect()
}

/// Whether a Subscription has a feed, or a command that holds it is about to add that. Of two concurrent applies, at
/// least one thus sees the other.
pub fn wants(subscription: &Value, feed: &Feed) -> bool {
    crate::apps::Subscription::view(subscription).has_feed(feed)
        || crate::change_set::held_by(subscription).is_some()
            && applied_objects(subscription).iter().any(|it| it.is_same(feed))
}

/// Whether controllers that deliver copies have seen a Subscription. Others would deliver the shared templates.
pub fn is_supported(subscription: &Value) -> bool {
    has_controller_feature(subscription, FEATURE)
}

/// Returns the name that takes the place of a feed's name in the stored copy of the Subscription `owner`.
pub fn name(owner: &str, feed: &Feed) -> String {
    let digest = Digest::from_bytes(format!("{owner} {}", feed.identity_text()).as_bytes());
    let stem = &feed.name[..feed.name.floor_char_boundary(200)];
    format!(
        "{}.for-{}",
        stem.trim_end_matches(['-', '.']),
        &digest.hex()[..16]
    )
}

/// Marks a Manifest as a copy. Without its version label it matches no feed of controllers that do not know copies.
pub fn mark_manifest(manifest: &mut Value, owner: &str) {
    if let Some(Value::String(version)) = meta::ensure_labels(manifest).remove(CONFIG_VERSION) {
        meta::set_annotation(manifest, CONFIG_VERSION, &version);
    }
    mark(manifest, owner);
}

fn mark(stored: &mut Value, owner: &str) {
    meta::set_label(stored, LABEL, "true");
    meta::set_annotation(stored, OWNER, owner);
}

/// Turns a HelmChart into the stored copy of the Subscription `owner`.
pub fn store_chart(chart: &mut Value, owner: &str) {
    let feed = Feed::from_object(chart);
    meta::set_text(chart, "name", &name(owner, &feed));
    meta::set_annotation(chart, CONFIG_NAME, &feed.name);
    mark(chart, owner);
}

/// Gives the stored copy of a HelmChart its feed's name, and leaves only the annotation [`OWNER`] on it.
pub fn show_chart(chart: &mut Value) {
    if owner(chart).is_some() {
        if let Some(Value::String(name)) = meta::ensure_annotations(chart).remove(CONFIG_NAME) {
            meta::set_text(chart, "name", &name);
        }
        remove(chart, "labels", LABEL);
    }
}

/// Removes the annotation [`OWNER`] from a copy as it is shown, which leaves only its content.
pub fn unmark(shown: &mut Value) {
    if owner(shown).is_none() {
        remove(shown, "annotations", OWNER);
    }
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
            show_chart(&mut stored);
            unmark(&mut stored);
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
                [&shared, &copy].map(|it| reads(&subscription, it)),
                expected,
                "{subscription}"
            );
        }
    }
}
