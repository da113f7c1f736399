//! API groups that are served by a handler instead of from storage.

use futures::future::BoxFuture;
use http::{Request, Response};
use serde_json::Value;

use crate::body::Body;
use crate::kinds;
use crate::request_info::RequestInfo;
use crate::user::UserInfo;

/// Serves one version of an API group. Requests are already authenticated and authorized.
pub trait GroupHandler: Send + Sync {
    fn group(&self) -> &str;

    fn version(&self) -> &str;

    fn discovery(&self) -> Value;

    /// Returns a value that changes whenever the OpenAPI document does.
    fn openapi_state(&self) -> String {
        self.discovery().to_string()
    }

    /// Returns the OpenAPI v3 document.
    fn openapi(&self) -> BoxFuture<'_, Value> {
        Box::pin(async { kinds::openapi(self.group(), self.version(), &[]) })
    }

    /// Returns whether a request is long-running although its path does not show it, for example below a nested API.
    fn is_long_running(&self, _info: &RequestInfo, _query: &crate::query::Query) -> bool {
        false
    }

    /// Handles a request below `/apis/GROUP/VERSION/`. hyper puts upgrades in the request's extensions.
    fn handle(
        &self,
        info: RequestInfo,
        user: UserInfo,
        request: Request<Body>,
    ) -> BoxFuture<'_, Response<Body>>;
}
