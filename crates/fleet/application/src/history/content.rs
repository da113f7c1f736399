//! The content of a revision: reads it from the hub, and finds its objects.

use fleet_api::annotations::FEED_PROTECTION;
use fleet_api::apps::Globalization;
use fleet_api::feed::Feed;
use fleet_client::resolve::ApiDiscovery;
use fleet_client::{Hub, SubscriptionName};
use futures::{StreamExt as _, TryStreamExt as _};
use machinery::json::items;
use machinery::meta;
use serde_json::{Value, json};

use crate::Error;
use crate::applied::{self, is_override};

/// How many templates are read at a time.
const CONCURRENCY: usize = 8;

/// Returns a template or override without the fields that servers and controllers add.
pub(crate) fn normalize(mut template: Value) -> Value {
    fleet_api::copies::unmark(&mut template);
    let feed = Feed::from_object(&template);
    let is_fleet_kind = feed.is_chart() || is_override(&feed);
    let overridden = Globalization::view(&template).target().kind;
    let metadata = meta::ensure_metadata(&mut template);
    metadata.retain(|field, _| match &**field {
        "name" | "namespace" | "labels" | "annotations" => true,
        "finalizers" | "ownerReferences" => !is_fleet_kind,
        _ => false,
    });
    if let Some(Value::Object(labels)) = metadata.get_mut("labels") {
        labels.retain(|key, value| !distribution::labels::is_reference_label(key, value));
        // An override is labelled with the UID of its template.
        labels.retain(|key, value| !(is_override(&feed) && key.len() == 36 && *value == overridden));
    }
    if let Some(Value::Object(annotations)) = metadata.get_mut("annotations") {
        annotations.remove(FEED_PROTECTION);
    }
    metadata.retain(|_, value| *value != json!({}));
    template
        .as_object_mut()
        .expect("it has metadata")
        .remove("status");
    template
}

/// Gets an object in the form that a revision stores. An override that is being deleted has no effect, and is left out.
async fn template(hub: &Hub, discovery: &ApiDiscovery, feed: Feed) -> Result<Option<Value>, Error> {
    let found = applied::get(hub, discovery, &feed).await?;
    Ok(found
        .filter(|it| !(is_override(&feed) && meta::is_deleting(it)))
        .map(normalize))
}

async fn templates(hub: &Hub, discovery: &ApiDiscovery, feeds: Vec<Feed>) -> Result<Vec<Value>, Error> {
    let reads: Vec<_> = feeds
        .into_iter()
        .map(|feed| template(hub, discovery, feed))
        .collect();
    let found: Vec<Option<Value>> = futures::stream::iter(reads)
        .buffered(CONCURRENCY)
        .try_collect()
        .await?;
    Ok(found.into_iter().flatten().collect())
}

/// Reads what a Subscription currently delivers, as the content of a revision.
pub(crate) async fn read_content(
    hub: &Hub,
    discovery: &ApiDiscovery,
    subscription: &Value,
) -> Result<Value, Error> {
    let hub = &hub.for_application(&SubscriptionName::of(subscription));
    let mut overrides = applied::objects_of(subscription);
    overrides.retain(is_override);
    overrides.sort();
    let overrides = templates(hub, discovery, overrides).await?;
    let templates = templates(hub, discovery, Feed::all_from_spec(subscription)).await?;
    Ok(
        json!({"feeds": fleet_api::apps::Subscription::view(subscription).spec().feeds().json(), "templates": templates, "overrides": overrides}),
    )
}

/// Returns the overrides and templates of a revision.
pub(super) fn objects(content: &Value) -> impl Iterator<Item = &Value> {
    items(&content["overrides"]).chain(items(&content["templates"]))
}

pub(super) fn find<'a>(content: &'a Value, object: &Value) -> Option<&'a Value> {
    let feed = Feed::from_object(object);
    objects(content).find(|it| meta::name(it) == feed.name && Feed::from_object(it).is_same(&feed))
}
