//! Detects feeds that must not run in two clusters at once: StatefulSets and objects annotated as stateful.

use machinery::{meta, resource};
use serde_json::Value;

use crate::annotations::STATEFUL;
use crate::feed::Feed;

/// Returns whether an object is annotated as stateful.
pub fn is_annotated(object: &Value) -> bool {
    meta::annotation(object, STATEFUL) == Some("true")
}

/// Returns whether an object is a StatefulSet or is annotated as stateful.
pub fn is_stateful_object(object: &Value) -> bool {
    is_stateful_set(meta::api_version(object), meta::kind(object)) || is_annotated(object)
}

/// Returns whether a feed is a StatefulSet or is listed as stateful in a FeedInventory.
pub fn is_stateful_feed(inventory: &Value, feed: &Feed) -> bool {
    let listed = meta::annotation(inventory, STATEFUL).unwrap_or_default();
    is_stateful_set(&feed.api_version, &feed.kind) || listed.split(',').any(|key| key == feed.key())
}

fn is_stateful_set(api_version: &str, kind: &str) -> bool {
    resource::split_api_version(api_version).0 == "apps" && kind == "StatefulSet"
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn detects_stateful_feeds() {
        let inventory = json!({"metadata": {"annotations": {STATEFUL: "apps/v1/Deployment/shop/db,x.io/v1/Shard/shop/a"}}});
        for (api_version, kind, name, expected) in [
            ("apps/v1", "StatefulSet", "any", true),
            ("x.io/v1", "StatefulSet", "any", false),
            ("apps/v1", "Deployment", "db", true),
            ("apps/v1", "Deployment", "web", false),
            ("x.io/v1", "Shard", "a", true),
        ] {
            let feed = json!({"apiVersion": api_version, "kind": kind, "namespace": "shop", "name": name});
            assert_eq!(
                is_stateful_feed(&inventory, &Feed::from_value(&feed)),
                expected,
                "{kind} {name}"
            );
        }
        assert!(is_stateful_object(
            &json!({"apiVersion": "apps/v1", "kind": "StatefulSet"})
        ));
        assert!(!is_stateful_object(
            &json!({"apiVersion": "apps/v1", "kind": "Deployment"})
        ));
        assert!(is_annotated(
            &json!({"metadata": {"annotations": {STATEFUL: "true"}}})
        ));
        assert!(!is_annotated(
            &json!({"metadata": {"annotations": {STATEFUL: "yes"}}})
        ));
    }
}
