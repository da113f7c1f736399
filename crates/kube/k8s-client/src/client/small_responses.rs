//! Requests that reduce response sizes, with fallbacks for servers that do not support them.

use futures::future::BoxFuture;
use http::{HeaderValue, Method, StatusCode, header};
use machinery::{ApiResource, meta};
use serde_json::Value;

use super::{Client, path, request};
use crate::{Error, Patch, ResponseFormat, WatchOptions, WatchStream};

impl Client {
    /// Returns a client that retries a GET without its field selector if the server rejects the selector with a 400.
    /// The caller must therefore also filter the results itself.
    ///
    /// A list is retried in the same way after a 503. An offline edge proxy has cached only the requests that the
    /// server accepted, so it may have the list without the selector.
    #[must_use]
    pub fn with_optional_field_selectors(self) -> Self {
        let inner = self.transport();
        let transport = self.transport.with_middleware(move |mut request, _| {
            let inner = inner.clone();
            Box::pin(async move {
                let first = inner.send(request.clone()).await?;
                let pairs = request.uri().query().unwrap_or_default().split('&');
                let (selectors, others): (Vec<_>, Vec<_>) =
                    pairs.partition(|it| it.starts_with("fieldSelector="));
                let is_rejected = first.status() == StatusCode::BAD_REQUEST
                    || (first.status() == StatusCode::SERVICE_UNAVAILABLE && !others.contains(&"watch=true"));
                if !is_rejected || selectors.is_empty() || request.method() != Method::GET {
                    return Ok(first);
                }
                *request.uri_mut() = format!("{}?{}", request.uri().path(), others.join("&")).parse()?;
                inner.send(request).await
            })
        });
        self.with_transport(transport)
    }

    /// Sends a merge patch to an object's status, and returns only the resulting resource version.
    pub(crate) fn patch_status_for_version<'a>(
        &'a self,
        resource: &'a ApiResource,
        object: &'a Value,
        patch: &'a Value,
    ) -> BoxFuture<'a, Result<String, Error>> {
        Box::pin(async move {
            let namespace = Some(meta::namespace(object)).filter(|it| !it.is_empty());
            let path = path(resource, namespace, Some(meta::name(object)), Some("status"));
            // PartialObjectMetadata would include managedFields and annotations. kube-apiserver reads the undocumented
            // `-` as `TableOptions.NoHeaders`; a server that ignores it adds the column definitions.
            let target = format!("{path}?includeObject=None&-=1");
            let mut request = request(Method::PATCH, &target, Some(patch), Patch::Merge.content_type())?;
            let accept = HeaderValue::from_static(ResponseFormat::Tables.accept());
            request.headers_mut().insert(header::ACCEPT, accept);
            let (table, _) = self
                .read_value(self.describe_request(&Method::PATCH, &path), request)
                .await?;
            Ok(meta::resource_version(&table).to_owned())
        })
    }

    /// Starts a watch of Table rows without their objects.
    pub(crate) async fn watch_rows(
        &self,
        resource: &ApiResource,
        namespace: Option<&str>,
        options: &WatchOptions,
    ) -> Result<WatchStream, Error> {
        let path = path(resource, namespace, None, None) + options.query().as_str() + "&includeObject=None";
        self.watch_path(&path, ResponseFormat::Tables, options.timeout)
            .await
    }
}
