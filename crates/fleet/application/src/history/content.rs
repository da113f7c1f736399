//! Reads what a Subscription currently delivers.

use distribution::revision::{Content, pin};
use fleet_api::apps::Subscription;
use fleet_api::entry::Digest;
use fleet_api::feed::Feed;
use fleet_api::overrides::{OVERRIDES, belongs_to};
use fleet_client::resolve::ApiDiscovery;
use fleet_client::{Hub, SubscriptionName};
use futures::{StreamExt as _, TryStreamExt as _};
use k8s_client::ListOptions;
use machinery::meta;
use serde_json::Value;

use crate::Error;
use crate::applied::{self, is_override};

/// How many templates are read at a time.
const CONCURRENCY: usize = 8;

/// Gets those of a Subscription's objects that exist.
pub(crate) async fn get_all(
    hub: &Hub,
    discovery: &ApiDiscovery,
    subscription: &Value,
    feeds: &[Feed],
) -> Result<Vec<Value>, Error> {
    let informers = crate::cached::current(hub, subscription);
    let reads = Vec::from_iter(feeds.iter().map(|feed| async move {
        match informers.and_then(|it| it.template(subscription, feed)) {
            Some(cached) => Ok(Some(cached)),
            None => Box::pin(applied::get(hub, discovery, feed)).await,
        }
    }));
    let found: Vec<Option<Value>> = futures::stream::iter(reads)
        .buffered(CONCURRENCY)
        .try_collect()
        .await?;
    Ok(found.into_iter().flatten().collect())
}

/// Reads a Subscription's templates, and the overrides that were applied with it.
async fn read_applied(
    hub: &Hub,
    discovery: &ApiDiscovery,
    subscription: &Value,
) -> Result<[Vec<Value>; 2], Error> {
    let hub = &hub.for_application(&SubscriptionName::of(subscription));
    let mut overrides = applied::objects_of(subscription);
    overrides.retain(is_override);
    Ok([
        get_all(hub, discovery, subscription, &Feed::all_from_spec(subscription)).await?,
        get_all(hub, discovery, subscription, &overrides).await?,
    ])
}

/// Returns a digest of what was applied with a Subscription. Sources have stored digests of this form.
pub(crate) async fn applied_digest(hub: &Hub, subscription: &Value) -> Result<Digest, Error> {
    let discovery = hub
        .discover_for(Subscription::view(subscription).spec().feeds().as_slice())
        .await?;
    let [templates, overrides] = read_applied(hub, &discovery, subscription).await?;
    let Content {
        feeds,
        overrides,
        templates,
        ..
    } = Content::new(subscription, templates, overrides, Vec::new());
    let content = Value::from_iter([
        ("feeds", feeds),
        ("overrides", overrides.into()),
        ("templates", templates.into()),
    ]);
    Ok(Digest::from_bytes(
        machinery::json::serialize(&content).as_bytes(),
    ))
}

/// Reads a Subscription's content. For a user who may not list Overrides, it has only those that were applied with it.
pub(crate) async fn read_content(
    hub: &Hub,
    discovery: &ApiDiscovery,
    subscription: &Value,
) -> Result<Content, Error> {
    let [templates, applied] = read_applied(hub, discovery, subscription).await?;
    let listed = hub
        .client
        .list_all(
            &OVERRIDES,
            Some(meta::namespace(subscription)),
            &ListOptions::default(),
        )
        .await;
    let mut own = match listed {
        Err(error) if error.is_forbidden() || error.is_not_found() => None,
        listed => Some(listed.map_err(Error::hub("cannot list Overrides"))?.items),
    };
    own.iter_mut()
        .for_each(|all| all.retain(|it| belongs_to(it, subscription)));
    let charts = templates
        .iter()
        .map(|it| (Feed::from_object(it), it))
        .filter(|it| it.0.is_chart());
    let (resolved, is_listed) = (
        charts.map(|(feed, it)| pin::resolution(&feed, it)).collect(),
        own.is_some(),
    );
    let mut content = Content::new(subscription, templates, applied, own.unwrap_or_default());
    content.resolved = resolved;
    content.other_overrides.take_if(|_| !is_listed);
    Ok(content)
}
