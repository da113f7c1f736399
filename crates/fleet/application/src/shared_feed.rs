//! Keeps the apply of an application from changing what another application delivers: the hub stores each template once.

use machinery::meta::namespaced_name;
use serde_json::Value;

use crate::three_way::remove_last_applied;
use crate::write::comparable_content;
use crate::{Error, applied};
use fleet_client::SubscriptionName;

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

#[cfg(test)]
mod tests {
    use fleet_api::annotations::APPLIED_OBJECTS;
    use fleet_api::feed::Feed;
    use serde_json::json;

    use super::*;
    use crate::three_way::with_last_applied;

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
