//! The objects that came with a Subscription: what `apply --subscription` had in its files, as the Subscription's
//! annotation [`APPLIED_OBJECTS`] lists it.
//!
//! An override is listed until it is dropped from the files, which deletes it. A template, HelmChart or Rollout is listed
//! until `delete --subscription` deletes it.

use api::annotations::APPLIED_OBJECTS;
use api::apps::{self, GLOBALIZATIONS, LOCALIZATIONS, MANIFESTS, SUBSCRIPTIONS};
use api::feed::Feed;
use api::rollouts::ROLLOUTS;
use kubeio::ListOptions;
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use crate::resolve::{Named, SHADOW, Served, by_kind};
use crate::{Error, Hub, SubscriptionName};

/// The longest list, in bytes: half of what the annotations of an object may have together.
const LIMIT: usize = 128 << 10;

fn is(feed: &Feed, resource: &ApiResource) -> bool {
    feed.kind == resource.kind && feed.api_version == resource.api_version()
}

pub(crate) fn is_override(feed: &Feed) -> bool {
    is(feed, &GLOBALIZATIONS) || is(feed, &LOCALIZATIONS)
}

pub(crate) fn is_subscription(feed: &Feed) -> bool {
    is(feed, &SUBSCRIPTIONS)
}

pub(crate) fn is_rollout(feed: &Feed) -> bool {
    is(feed, &ROLLOUTS)
}

/// Whether an object of this kind can belong to a Subscription.
fn can_belong(feed: &Feed) -> bool {
    let group = machinery::resource::split_api_version(&feed.api_version).0;
    !api::is_own_group(group) || feed.is_chart() || is_override(feed) || is_rollout(feed)
}

pub(crate) fn has(feeds: &[Feed], feed: &Feed) -> bool {
    feeds.iter().any(|it| it.is_same(feed))
}

/// The feed that an object is; a Manifest is the template in it.
pub(crate) fn feed_of(object: &Value) -> Feed {
    let own = Feed::from_object(object);
    Feed::from_template(object)
        .filter(|_| is(&own, &MANIFESTS))
        .unwrap_or(own)
}

pub(crate) fn qualified(object: &Value) -> String {
    format!("{}/{}", meta::namespace(object), meta::name(object))
}

/// What came with a Subscription, oldest first.
pub(crate) fn of(subscription: &Value) -> Vec<Feed> {
    let text = meta::annotation(subscription, APPLIED_OBJECTS).unwrap_or_default();
    let entries: Vec<[String; 4]> = serde_json::from_str(text).unwrap_or_default();
    let feed = |[api_version, kind, namespace, name]: [String; 4]| Feed {
        kind,
        api_version,
        namespace,
        name,
    };
    entries.into_iter().map(feed).filter(can_belong).collect()
}

/// The annotation's value with `added` at its end and without `removed`. Beyond [`LIMIT`], the oldest are forgotten.
pub(crate) fn listing(subscription: &Value, added: &[Feed], removed: &[Feed]) -> String {
    let mut all = of(subscription);
    all.retain(|it| !has(removed, it));
    for feed in added.iter().filter(|it| can_belong(it)) {
        all.retain(|it| !it.is_same(feed));
        all.push(feed.clone());
    }
    let (mut entries, mut size) = (Vec::new(), 1);
    for feed in all.iter().rev() {
        let entry = json!([feed.api_version, feed.kind, feed.namespace, feed.name]).to_string();
        size += entry.len() + 1;
        entries.extend((size <= LIMIT).then_some(entry));
    }
    entries.reverse();
    format!("[{}]", entries.join(","))
}

/// The Subscription among `all` that feeds an object, or that an override came with.
pub(crate) fn user<'a>(mut all: impl Iterator<Item = &'a Value>, feed: &Feed) -> Option<&'a Value> {
    all.find(|it| {
        has(
            &if is_override(feed) {
                of(it)
            } else {
                Feed::all_from_spec(it)
            },
            feed,
        )
    })
}

/// The Subscription among `all` that feeds what an override changes. Its values are part of what that one runs.
pub(crate) fn user_of_override<'a>(all: impl Iterator<Item = &'a Value>, live: &Value) -> Option<&'a Value> {
    user(all, &Feed::from_value(&live["spec"]["feed"])).filter(|_| is_override(&feed_of(live)))
}

/// The overrides that came with a Subscription and are not among `wanted`.
pub(crate) fn dropped_overrides(subscription: &Value, wanted: &[Feed]) -> Vec<Feed> {
    let mut dropped = of(subscription);
    dropped.retain(|it| is_override(it) && !has(wanted, it));
    dropped
}

/// Those of a Subscription's overrides that exist, and came with no other Subscription. One whose feed is not among
/// `wanted` any more stays if another Subscription has that feed.
pub(crate) async fn exclusive(
    hub: &Hub,
    all: &[Value],
    subscription: &Value,
    overrides: &[Feed],
    wanted: &[Feed],
) -> Result<Vec<(Named, Value)>, Error> {
    let mut found = Vec::new();
    for feed in overrides {
        let others = all.iter().filter(|it| qualified(it) != qualified(subscription));
        if user(others.clone(), feed).is_none() {
            let resource = if is(feed, &GLOBALIZATIONS) {
                GLOBALIZATIONS
            } else {
                LOCALIZATIONS
            };
            let object = named(resource, feed);
            let Some(live) = read(hub, &object).await? else {
                continue;
            };
            let has_moved = !has(wanted, &Feed::from_value(&live["spec"]["feed"]));
            match user_of_override(others, &live)
                .filter(|_| has_moved)
                .map(qualified)
            {
                Some(user) => hub.warn(&format!("{feed} is kept: subscription {user:?} uses its feed")),
                None => found.push((object, live)),
            }
        }
    }
    Ok(found)
}

fn named(resource: ApiResource, feed: &Feed) -> Named {
    Named {
        namespace: resource.namespaced.then(|| feed.namespace.clone()),
        name: feed.name.clone(),
        resource,
    }
}

/// Where the hub stores an object.
pub(crate) fn locate(served: &Served, feed: &Feed) -> Result<Named, Error> {
    Ok(named(by_kind(served, &meta::gvk(&feed.to_value()))?, feed))
}

pub(crate) async fn read(hub: &Hub, object: &Named) -> Result<Option<Value>, Error> {
    let found = hub
        .client
        .get_opt(&object.resource, object.namespace.as_deref(), &object.name)
        .await;
    found.map_err(Error::hub(format!("cannot get {}", object.title())))
}

pub(crate) async fn get(hub: &Hub, served: &Served, feed: &Feed) -> Result<Option<Value>, Error> {
    read(hub, &locate(served, feed)?).await
}

/// Whether objects of a resource can be feeds.
pub(crate) fn is_template(resource: &ApiResource) -> bool {
    resource.group == SHADOW || *resource == apps::HELM_CHARTS
}

/// The Subscriptions that are not being deleted. A user who may not list them gets only the `named` one.
pub(crate) async fn subscriptions(hub: &Hub, named: Option<&SubscriptionName>) -> Result<Vec<Value>, Error> {
    let mut all = match hub
        .client
        .list_all(&SUBSCRIPTIONS, None, &ListOptions::default())
        .await
    {
        Err(error) if error.is_forbidden() || error.is_not_found() => match named {
            Some(name) => Vec::from_iter(read(hub, &name.named()).await?),
            None => Vec::new(),
        },
        listed => listed.map_err(Error::hub("cannot list subscriptions"))?.items,
    };
    all.retain(|it| !meta::is_deleting(it));
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn feed(api_version: &str, kind: &str, name: &str) -> Feed {
        Feed::from_value(&json!({"apiVersion": api_version, "kind": kind, "name": name}))
    }

    fn with(text: &str) -> Value {
        json!({"metadata": {"annotations": {APPLIED_OBJECTS: text}}})
    }

    #[test]
    fn a_dropped_template_stays_listed_and_a_cluster_never_is() {
        let values = feed("apps.clusternet.io/v1alpha1", "Globalization", "values");
        let (old, new) = (feed("v1", "ConfigMap", "old"), feed("v1", "ConfigMap", "new"));
        let cluster = feed("clusters.clusternet.io/v1beta1", "ManagedCluster", "edge");
        let first = with(&listing(
            &with("corrupt"),
            &[old.clone(), values.clone(), cluster],
            &[],
        ));
        let files = [new.clone()];
        let dropped = dropped_overrides(&first, &files);
        assert_eq!(dropped, [values]);
        assert_eq!(of(&with(&listing(&first, &files, &dropped))), [old, new]);
        let stored = r#"[["v1","Namespace","","a"],["apps.clusternet.io/v1alpha1","Subscription","b","c"]]"#;
        assert_eq!(of(&with(stored)), [feed("v1", "Namespace", "a")]);
    }

    #[test]
    fn a_full_list_forgets_the_oldest() {
        let all: Vec<Feed> = (0..600)
            .map(|it| feed("v1", "ConfigMap", &format!("{it:0250}")))
            .collect();
        let text = listing(&Value::Null, &all, &[]);
        let kept = of(&with(&text));
        assert!(text.len() <= LIMIT && kept.len() > 400 && all.ends_with(&kept));
    }
}
