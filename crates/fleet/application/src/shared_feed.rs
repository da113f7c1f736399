//! Keeps an apply or undo of one application from changing what another delivers: the hub stores each template once.

use fleet_api::apps::{GLOBALIZATIONS, Globalization};
use fleet_api::feed::{Feed, obsolete};
use fleet_client::SubscriptionName;
use machinery::meta::namespaced_name;
use serde_json::Value;

use crate::three_way::remove_last_applied;
use crate::write::comparable_content;
use crate::{Error, applied};

/// Refuses to change the `live` object to `next` if a Subscription other than `own` feeds it or was applied with it.
pub(crate) fn check_unchanged(
    own: &SubscriptionName,
    live: &Value,
    next: &Value,
    subscriptions: &[Value],
) -> Result<(), Error> {
    let content = |object: &Value| {
        let mut content = comparable_content(object);
        remove_last_applied(&mut content);
        content
    };
    let (feed, own) = (applied::feed_of(live), own.to_string());
    let others = subscriptions.iter().filter(|it| namespaced_name(it) != own);
    match applied::find_user(others, &feed).map(namespaced_name) {
        Some(user) if content(live) != content(next) => Err(Error::SharedFeed {
            feed: Box::new(feed),
            user,
        }),
        Some(_) | None => Ok(()),
    }
}

/// Returns warnings of how writing `next` with the application `own` reaches another one. Both ways can be meant: a
/// Globalization may select only its own clusters, and files may hold several Subscriptions.
pub(crate) fn side_effects(own: &SubscriptionName, next: &Value, subscriptions: &[Value]) -> Vec<String> {
    let (object, own) = (Feed::from_object(next), own.to_string());
    let mut others = subscriptions.iter().filter(|it| namespaced_name(it) != own);
    if applied::is_override(&object) && object.kind == GLOBALIZATIONS.kind {
        let feed = Globalization::view(next).target();
        let warning = |user: String| {
            format!(
                "{object} changes {feed} for subscription {user:?} too, in the clusters that it selects; an Override \
                 changes it for one Subscription"
            )
        };
        return Vec::from_iter(
            applied::find_user(others, &feed)
                .map(namespaced_name)
                .map(warning),
        );
    }
    let name = namespaced_name(next);
    let live = others.find(|it| applied::is_subscription(&object) && namespaced_name(it) == name);
    let (before, after) = (
        live.map(Feed::all_from_spec).unwrap_or_default(),
        Feed::all_from_spec(next),
    );
    let warning =
        |feed| format!("subscription {name:?} is in the files too, and removes {feed} from its clusters");
    obsolete(&before, &after).into_iter().map(warning).collect()
}

#[cfg(test)]
mod tests {
    use fleet_api::annotations::APPLIED_OBJECTS;
    use serde_json::json;

    use super::*;
    use crate::three_way::with_last_applied;

    #[test]
    fn other_ways_into_another_application_are_reported() {
        let feed =
            |name: &str| json!({"apiVersion": "v1", "kind": "ConfigMap", "namespace": "shop", "name": name});
        let object = |kind: &str, namespace: &str, name: &str, spec: Value| {
            let metadata = json!({"namespace": namespace, "name": name});
            json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": kind, "metadata": metadata, "spec": spec})
        };
        let subscription = |name, feeds: &[&str]| {
            let feeds = Vec::from_iter(feeds.iter().map(|it| feed(it)));
            object("Subscription", "default", name, json!({"feeds": feeds}))
        };
        let globalization = |name| object("Globalization", "", "g", json!({"feed": feed(name)}));
        let all = [
            subscription("staging", &["shared", "own"]),
            subscription("prod", &["shared", "db"]),
        ];
        for (next, expected) in [
            (
                globalization("shared"),
                Some("ConfigMap shop/shared for subscription \"default/prod\""),
            ),
            (globalization("own"), None),
            (
                subscription("prod", &["shared"]),
                Some("removes ConfigMap shop/db"),
            ),
            (subscription("prod", &["shared", "db", "new"]), None),
            (subscription("new", &[]), None),
            (object("HelmChart", "default", "prod", json!({})), None),
        ] {
            let warnings = side_effects(&"staging".parse().unwrap(), &next, &all);
            assert_eq!(warnings.len(), usize::from(expected.is_some()), "{next}");
            assert!(
                warnings.iter().zip(expected).all(|(it, text)| it.contains(text)),
                "{warnings:?}"
            );
        }
    }

    #[test]
    fn only_a_change_to_another_applications_object_is_refused() {
        let own: SubscriptionName = "default/staging".parse().unwrap();
        for (api_version, kind, namespace) in [
            ("v1", "ConfigMap", "shop"),
            ("v1", "Namespace", ""),
            ("apps.clusternet.io/v1alpha1", "HelmChart", "default"),
            ("apps.clusternet.io/v1alpha1", "Globalization", ""),
            ("apps.tombolo.io/v1alpha1", "Override", "default"),
        ] {
            let object = |name: &str, env: &str| {
                let metadata = json!({"namespace": namespace, "name": name, "labels": {"env": env}});
                json!({"apiVersion": api_version, "kind": kind, "metadata": metadata})
            };
            let (live, edited) = (object("db", "prod"), object("db", "staging"));
            let user = |namespace: &str, name: &str, object: &Value| {
                let feeds = [Feed::from_object(object)];
                let annotations =
                    json!({APPLIED_OBJECTS: applied::updated_annotation(&Value::Null, &feeds, &[])});
                json!({
                    "metadata": {"namespace": namespace, "name": name, "annotations": annotations},
                    "spec": {"feeds": [feeds[0].to_value()]},
                })
            };
            for (next, subscription, is_allowed) in [
                (&edited, user("default", "prod", &live), false),
                (&edited, user("other", "staging", &live), false),
                (&edited, user("default", "staging", &live), true),
                (&edited, user("default", "prod", &object("web", "prod")), true),
                (&live, user("default", "prod", &live), true),
                (&with_last_applied(&live), user("default", "prod", &live), true),
            ] {
                let all = [user("default", "staging", &live), subscription];
                let result = check_unchanged(&own, &live, next, &all);
                assert_eq!(result.is_ok(), is_allowed, "{next} {}", all[1]);
            }
        }
    }
}
