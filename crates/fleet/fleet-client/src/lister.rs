//! Abstracts the source of lists: a command queries the server once, and the console reads watch caches.

use std::sync::Arc;

use fleet_api::apps::available_details;
use futures::future::BoxFuture;
use k8s_client::{Client, ListOptions};
use machinery::ApiResource;
use serde_json::Value;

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
    ) -> BoxFuture<'a, Result<Objects, k8s_client::Error>>;
}

impl Lister for Client {
    fn objects<'a>(
        &'a self,
        resource: &'a ApiResource,
        namespace: Option<&'a str>,
        selector: &'a str,
    ) -> BoxFuture<'a, Result<Objects, k8s_client::Error>> {
        Box::pin(async move {
            let options = ListOptions {
                omit: available_details(resource),
                ..ListOptions::labels(selector)
            };
            let listed = self.list_all(resource, namespace, &options).await?;
            Ok(listed.items.into_iter().map(Arc::new).collect())
        })
    }
}
