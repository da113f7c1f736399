//! API groups that are computed, which any server can be given.

use futures::future::BoxFuture;
use http::{Request, Response};
use serde_json::Value;

use crate::body::Body;
use crate::kinds;
use crate::request_info::RequestInfo;
use crate::user::UserInfo;

/// A version of an API group that is computed, not stored. Requests are authenticated and authorized before.
pub trait GroupHandler: Send + Sync {
    /// The group's name.
    fn group(&self) -> &str;

    /// Its version.
    fn version(&self) -> &str;

    /// Its `APIResourceList`.
    fn discovery(&self) -> Value;

    /// What its OpenAPI document changes with.
    fn openapi_state(&self) -> String {
        self.discovery().to_string()
    }

    /// Its OpenAPI v3 document.
    fn openapi(&self) -> BoxFuture<'_, Value> {
        Box::pin(async { kinds::openapi(self.group(), self.version(), &[]) })
    }

    /// Whether a request is meant to stay open although its path does not say so, as where a name leads to an API of its own.
    fn is_long_running(&self, _info: &RequestInfo, _query: &crate::query::Query) -> bool {
        false
    }

    /// Answers a request below `/apis/GROUP/VERSION/`. Upgrades are in the request's extensions, as hyper puts them.
    fn handle(
        &self,
        info: RequestInfo,
        user: UserInfo,
        request: Request<Body>,
    ) -> BoxFuture<'_, Response<Body>>;
}
