//! Direct reads from a source for the server's own use, bypassing all API rules.

use serde_json::Value;
use storage_api::{Error, ListRequest, Object, ObjectSource, Page, Resource};

/// The newest objects of a resource that match a filter, in one namespace or in all.
pub(crate) async fn list_matching(
    source: &dyn ObjectSource,
    resource: &Resource,
    namespace: Option<&str>,
    filter: &(dyn Fn(&Object) -> bool + Send + Sync),
) -> Result<Page, Error> {
    let request = ListRequest {
        resource,
        namespace,
        filter,
        at: None,
        after: None,
        limit: 0,
    };
    source.list(&request).await
}

/// All objects of a resource.
pub(crate) async fn list_all(source: &dyn ObjectSource, resource: &Resource) -> Result<Page, Error> {
    list_matching(source, resource, None, &|_| true).await
}

/// Like [`list_all`], but the objects' JSON may be empty.
pub(crate) async fn list_metadata(source: &dyn ObjectSource, resource: &Resource) -> Result<Page, Error> {
    let request = ListRequest {
        resource,
        namespace: None,
        filter: &|_| true,
        at: None,
        after: None,
        limit: 0,
    };
    source.list_metadata(&request).await
}

/// Parses an object in its storage version; null if it is invalid JSON.
pub(crate) fn parse(object: &Object) -> Value {
    serde_json::from_slice(&object.json).unwrap_or_default()
}
