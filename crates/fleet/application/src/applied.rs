//! Tracks the objects that were applied with a Subscription, in its [`APPLIED_OBJECTS`](fleet_api::annotations::APPLIED_OBJECTS) annotation.
//!
//! An override is listed until it is dropped from the files, which deletes it. A template, HelmChart or Rollout is
//! listed until the application is deleted.

use std::collections::BTreeSet;

use fleet_api::apps::{self, Globalization, MANIFESTS, SUBSCRIPTIONS};
use fleet_api::feed::{Feed, obsolete};
use fleet_api::overrides::{belongs_to, resource_of};
use fleet_api::resolver::{Resolver, Slot};
use fleet_api::rollouts::ROLLOUTS;
use k8s_client::{ListOptions, ObjectKey};
use machinery::meta::namespaced_name;
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use crate::Error;
use crate::charts::Chart;
use fleet_client::resolve::{ApiDiscovery, ObjectRef, SHADOW, for_object};
use fleet_client::{Hub, SubscriptionName};

/// The maximum size of the list: half of the limit on an object's annotations.
const MAX_ANNOTATION_BYTES: usize = 128 << 10;

pub(crate) fn is_kind(feed: &Feed, resource: &ApiResource) -> bool {
    feed.kind == resource.kind && feed.api_version == resource.api_version()
}

pub fn is_override(feed: &Feed) -> bool {
    resource_of(feed).is_some()
}

pub fn is_subscription(feed: &Feed) -> bool {
    is_kind(feed, &SUBSCRIPTIONS)
}

pub fn is_rollout(feed: &Feed) -> bool {
    is_kind(feed, &ROLLOUTS)
}

/// Whether an object of this kind can belong to a Subscription.
fn can_belong(feed: &Feed) -> bool {
    let group = machinery::resource::split_api_version(&feed.api_version).0;
    !fleet_api::is_own_group(group) || feed.is_chart() || is_override(feed) || is_rollout(feed)
}

pub fn contains_feed(feeds: &[Feed], feed: &Feed) -> bool {
    feeds.iter().any(|it| it.is_same(feed))
}

/// Returns the feed that identifies an object. For a Manifest, that is the template inside it.
pub fn feed_of(object: &Value) -> Feed {
    let own = Feed::from_object(object);
    Feed::from_template(object)
        .filter(|_| is_kind(&own, &MANIFESTS))
        .unwrap_or(own)
}

/// Returns the objects that were applied with a Subscription, oldest first.
pub fn objects_of(subscription: &Value) -> Vec<Feed> {
    Resolver::new(subscription)
        .applied()
        .into_iter()
        .filter(can_belong)
        .collect()
}

/// Returns the annotation value with `added` appended and `removed` left out. Beyond [`MAX_ANNOTATION_BYTES`], the
/// oldest entries are dropped.
pub fn updated_annotation(subscription: &Value, added: &[Feed], removed: &[Feed]) -> String {
    let listed = objects_of(subscription);
    let all = obsolete(&listed, removed)
        .into_iter()
        .chain(added.iter().filter(|it| can_belong(it)));
    let (mut entries, mut size, mut seen) = (Vec::new(), 1, BTreeSet::new());
    for feed in all.rev().filter(|it| seen.insert(it.identity_text())) {
        let entry = json!([feed.api_version, feed.kind, feed.namespace, feed.name]).to_string();
        size += entry.len() + 1;
        entries.extend((size <= MAX_ANNOTATION_BYTES).then_some(entry));
    }
    entries.reverse();
    format!("[{}]", entries.join(","))
}

/// Returns the Subscription in `all` that reads a feed's shared template, or that an override was applied with.
pub fn find_user<'a>(mut all: impl Iterator<Item = &'a Value>, feed: &Feed) -> Option<&'a Value> {
    if is_override(feed) {
        return all.find(|it| contains_feed(&objects_of(it), feed));
    }
    all.find(|it| Resolver::new(it).shares(feed))
}

/// Returns the Subscription in `all` whose feed an override targets, and which therefore depends on the override's
/// values.
pub fn find_override_user<'a>(mut all: impl Iterator<Item = &'a Value>, live: &Value) -> Option<&'a Value> {
    if fleet_api::overrides::is_override(live) {
        return all.find(|it| belongs_to(live, it));
    }
    let target = Globalization::view(live).target();
    all.find(|it| apps::Subscription::view(it).has_feed(&target))
        .filter(|_| is_override(&feed_of(live)))
}

/// Returns the overrides that were applied with a Subscription and are not in `desired`.
pub fn dropped_overrides(subscription: &Value, desired: &[Feed]) -> Vec<Feed> {
    let mut dropped = objects_of(subscription);
    dropped.retain(|it| is_override(it) && !contains_feed(desired, it));
    dropped
}

/// Returns those of a Subscription's `overrides` that exist and were applied with no other Subscription. An override
/// whose feed is no longer in `desired` is left out if another Subscription has that feed.
pub async fn exclusive_overrides(
    hub: &Hub,
    all: &[Value],
    subscription: &Value,
    overrides: &[Feed],
    desired: &[Feed],
) -> Result<Vec<(ObjectRef, Value)>, Error> {
    let mut found = Vec::new();
    for feed in overrides {
        let others = all
            .iter()
            .filter(|it| namespaced_name(it) != namespaced_name(subscription));
        if find_user(others.clone(), feed).is_none()
            && let Some(resource) = resource_of(feed)
        {
            let object = to_ref(resource, feed);
            let Some(live) = read(hub, &object).await? else {
                continue;
            };
            let has_moved = !contains_feed(desired, &Globalization::view(&live).target());
            match find_override_user(others, &live)
                .filter(|_| has_moved)
                .map(namespaced_name)
            {
                Some(user) => hub.warn(&format!("{feed} is kept: subscription {user:?} uses its feed")),
                None => found.push((object, live)),
            }
        }
    }
    Ok(found)
}

pub(crate) fn to_ref(resource: ApiResource, feed: &Feed) -> ObjectRef {
    ObjectRef {
        namespace: resource.namespaced.then(|| feed.namespace.clone()),
        name: feed.name.clone(),
        resource,
    }
}

/// Returns the resource and name under which the hub stores an object.
pub fn locate(discovery: &ApiDiscovery, feed: &Feed) -> Result<ObjectRef, Error> {
    Ok(to_ref(
        for_object(discovery, &feed.to_value(), !feed.namespace.is_empty())?,
        feed,
    ))
}

/// Returns the name of an object in the API: for the copy of a HelmChart, that of the stored one.
pub fn stored_name(
    resource: &ApiResource,
    namespace: Option<&str>,
    name: &str,
    owner: Option<&str>,
) -> String {
    let feed = Feed {
        kind: resource.kind.to_string(),
        api_version: resource.api_version(),
        namespace: namespace.unwrap_or_default().to_owned(),
        name: name.to_owned(),
    };
    Slot::of_owner(owner.filter(|_| *resource == apps::HELM_CHARTS))
        .name(&feed)
        .into_owned()
}

/// Gets an object, as the application of `hub` sees it.
pub async fn read(hub: &Hub, object: &ObjectRef) -> Result<Option<Value>, Error> {
    read_raw(hub, object)
        .await
        .map_err(Error::hub(format!("cannot get {}", object.title())))
}

pub(crate) async fn read_raw(hub: &Hub, object: &ObjectRef) -> Result<Option<Value>, k8s_client::Error> {
    match Chart::of(hub, object).await? {
        Some(chart) => chart.read().await,
        None => {
            hub.client
                .get_opt(&object.resource, object.namespace.as_deref(), &object.name)
                .await
        }
    }
}

/// Like [`read`], but a missing object is the hub's error.
pub async fn read_existing(hub: &Hub, object: &ObjectRef) -> Result<Value, k8s_client::Error> {
    let ObjectRef {
        resource,
        namespace,
        name,
    } = object;
    match Chart::of(hub, object).await? {
        Some(chart) => chart
            .read()
            .await?
            .ok_or_else(|| machinery::ApiError::not_found(&resource.group, &resource.plural, name).into()),
        None => hub.client.get(resource, namespace.as_deref(), name).await,
    }
}

pub async fn get(hub: &Hub, discovery: &ApiDiscovery, feed: &Feed) -> Result<Option<Value>, Error> {
    read(hub, &locate(discovery, feed)?).await
}

/// Whether objects of a resource can be feeds.
pub fn is_template(resource: &ApiResource) -> bool {
    resource.group == SHADOW || *resource == apps::HELM_CHARTS
}

/// Lists the Subscriptions that are not being deleted. A user who may not list them gets only the `named` one, and a
/// controller only those that are related to it.
pub async fn subscriptions(hub: &Hub, named: Option<&SubscriptionName>) -> Result<Vec<Value>, Error> {
    let mut all = list_subscriptions(hub, named)
        .await
        .map_err(Error::hub("cannot list subscriptions"))?;
    all.retain(|it| !meta::is_deleting(it));
    Ok(all)
}

pub(crate) async fn list_subscriptions(
    hub: &Hub,
    named: Option<&SubscriptionName>,
) -> Result<Vec<Value>, k8s_client::Error> {
    if let Some((cached, name)) = hub.cached.as_ref().zip(named) {
        let own = hub
            .client
            .get_opt(&SUBSCRIPTIONS, Some(&name.namespace), &name.name)
            .await?;
        if let Some(related) = cached
            .related_subscriptions(ObjectKey::new(&*name.namespace, &*name.name), own)
            .await
        {
            return Ok(related);
        }
    }
    let options = ListOptions {
        omit: apps::AVAILABLE_DETAILS,
        ..ListOptions::default()
    };
    match hub.client.list_all(&SUBSCRIPTIONS, None, &options).await {
        Err(error) if error.is_forbidden() || error.is_not_found() => Ok(match named {
            Some(it) => Vec::from_iter(
                hub.client
                    .get_opt(&SUBSCRIPTIONS, Some(&it.namespace), &it.name)
                    .await?,
            ),
            None => Vec::new(),
        }),
        listed => Ok(listed?.items),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn feed(api_version: &str, kind: &str, name: &str) -> Feed {
        Feed::from_value(&json!({"apiVersion": api_version, "kind": kind, "name": name}))
    }

    fn annotated(text: &str) -> Value {
        json!({"metadata": {"annotations": {fleet_api::annotations::APPLIED_OBJECTS: text}}})
    }

    #[test]
    fn lists_dropped_templates_but_never_clusters() {
        let values = feed("apps.clusternet.io/v1alpha1", "Globalization", "values");
        let (old, new) = (feed("v1", "ConfigMap", "old"), feed("v1", "ConfigMap", "new"));
        let cluster = feed("clusters.clusternet.io/v1beta1", "ManagedCluster", "edge");
        let first = annotated(&updated_annotation(
            &annotated("corrupt"),
            &[old.clone(), values.clone(), cluster],
            &[],
        ));
        let files = [new.clone()];
        let dropped = dropped_overrides(&first, &files);
        assert_eq!(dropped, [values]);
        assert_eq!(
            objects_of(&annotated(&updated_annotation(&first, &files, &dropped))),
            [old, new]
        );
        let stored = r#"[["v1","Namespace","","a"],["apps.clusternet.io/v1alpha1","Subscription","b","c"]]"#;
        assert_eq!(objects_of(&annotated(stored)), [feed("v1", "Namespace", "a")]);
    }

    #[test]
    fn a_full_list_drops_the_oldest_entries() {
        let all: Vec<Feed> = (0..600)
            .map(|it| feed("v1", "ConfigMap", &format!("{it:0250}")))
            .collect();
        let text = updated_annotation(&Value::Null, &all, &[]);
        let retained = objects_of(&annotated(&text));
        assert!(text.len() <= MAX_ANNOTATION_BYTES && retained.len() > 400 && all.ends_with(&retained));
    }
}
