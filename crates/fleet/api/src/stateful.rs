//! Which feeds may not run in two clusters at a time: StatefulSets, and what says so of itself.

use machinery::{meta, resource};
use serde_json::Value;

use crate::annotations::STATEFUL;
use crate::feed::Feed;

/// Whether an object says so of itself.
pub fn says_so(object: &Value) -> bool {
    meta::annotation(object, STATEFUL) == Some("true")
}

/// Whether an object is such a one.
pub fn is_object(object: &Value) -> bool {
    is_kind(meta::api_version(object), meta::kind(object)) || says_so(object)
}

/// Whether a feed of a FeedInventory is such a one.
pub fn is(inventory: &Value, feed: &Feed) -> bool {
    let listed = meta::annotation(inventory, STATEFUL).unwrap_or_default();
    is_kind(&feed.api_version, &feed.kind) || listed.split(',').any(|key| key == feed.key())
}

fn is_kind(api_version: &str, kind: &str) -> bool {
    resource::split_api_version(api_version).0 == "apps" && kind == "StatefulSet"
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn knows_what_may_not_run_twice() {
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
                is(&inventory, &Feed::from_value(&feed)),
                expected,
                "{kind} {name}"
            );
        }
        assert!(is_object(
            &json!({"apiVersion": "apps/v1", "kind": "StatefulSet"})
        ));
        assert!(!is_object(
            &json!({"apiVersion": "apps/v1", "kind": "Deployment"})
        ));
        assert!(says_so(&json!({"metadata": {"annotations": {STATEFUL: "true"}}})));
        assert!(!says_so(&json!({"metadata": {"annotations": {STATEFUL: "yes"}}})));
    }
}
