//! Abstracts the source of lists: a command queries the server once, and the console reads watch caches.

use std::sync::Arc;

use api::apps::SUBSCRIPTIONS;
use futures::future::BoxFuture;
use kubeio::{Client, ListOptions};
use machinery::ApiResource;
use serde_json::Value;

/// Small enough that each page is parsed into the memory that trimming the last one freed.
const SUBSCRIPTIONS_PER_PAGE: u32 = 100;

/// The items of a list.
pub type Objects = Vec<Arc<Value>>;

/// Lists the objects of one API server.
pub trait Lister: Sync {
    /// Lists the objects in a namespace, or in all, that match a label selector.
    fn objects<'a>(
        &'a self,
        resource: &'a ApiResource,
        namespace: Option<&'a str>,
        selector: &'a str,
    ) -> BoxFuture<'a, Result<Objects, kubeio::Error>>;
}

impl Lister for Client {
    fn objects<'a>(
        &'a self,
        resource: &'a ApiResource,
        namespace: Option<&'a str>,
        selector: &'a str,
    ) -> BoxFuture<'a, Result<Objects, kubeio::Error>> {
        Box::pin(async move {
            let mut options = ListOptions::labels(selector);
            if *resource != SUBSCRIPTIONS {
                let listed = self.list_all(resource, namespace, &options).await?;
                return Ok(listed.items.into_iter().map(Arc::new).collect());
            }
            options.limit = SUBSCRIPTIONS_PER_PAGE;
            let mut objects = Objects::new();
            loop {
                let mut page = self.list(resource, namespace, &options).await?;
                page.items.iter_mut().for_each(drop_available_details);
                objects.extend(page.items.into_iter().map(Arc::new));
                if page.continue_token.is_empty() {
                    return Ok(objects);
                }
                options.continue_token = page.continue_token;
            }
        })
    }
}

/// Drops the entries of available clusters from a Subscription's status. They are most of its size, and no report uses them.
pub fn drop_available_details(object: &mut Value) {
    for feed in object
        .pointer_mut("/status/aggregatedStatuses")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
    {
        if let Some(Value::Array(details)) = feed.get_mut("feedStatusDetails") {
            details.retain(|it| it["available"] != true);
        }
    }
}
