//! An in-process client. It sends JSON requests through [`ApiServer::handle`], so all API rules apply to controllers
//! too.

use std::sync::{Arc, Weak};

use http::header::{ACCEPT, CONTENT_TYPE, USER_AGENT};
use http::{Method, Request};
use kube_http::body::Body;
use kube_http::user::{Caller, UserInfo};
use machinery::{ApiError, Reason};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use crate::registry::ServedResource;
use crate::server::ApiServer;

/// The response size limit, which exceeds any single object.
const RESPONSE_LIMIT: usize = 64 * 1024 * 1024;

/// A client with the control plane's own identity. It holds only a weak reference to the server.
#[derive(Debug, Clone)]
pub struct Loopback {
    server: Weak<ApiServer>,
}

impl Loopback {
    pub fn new(server: &Arc<ApiServer>) -> Self {
        Self {
            server: Arc::downgrade(server),
        }
    }

    /// Reads an object.
    ///
    /// # Errors
    /// The server's `Status`.
    pub async fn get(&self, path: &str) -> Result<Value, ApiError> {
        self.call(Method::GET, path, "application/json", None).await
    }

    /// Creates an object in a collection.
    ///
    /// # Errors
    /// The server's `Status`.
    pub async fn create(&self, collection: &str, object: &Value) -> Result<Value, ApiError> {
        self.call(Method::POST, collection, "application/json", Some(object))
            .await
    }

    /// Replaces an object or a subresource.
    ///
    /// # Errors
    /// The server's `Status`.
    pub async fn replace(&self, path: &str, object: &Value) -> Result<Value, ApiError> {
        self.call(Method::PUT, path, "application/json", Some(object))
            .await
    }

    /// Applies a merge patch.
    ///
    /// # Errors
    /// The server's `Status`.
    pub async fn merge(&self, path: &str, patch: &Value) -> Result<Value, ApiError> {
        let content_type = "application/merge-patch+json";
        self.call(Method::PATCH, path, content_type, Some(patch)).await
    }

    /// Performs a server-side apply. The path's query names the field manager.
    pub(super) async fn apply(&self, path: &str, configuration: &Value) -> Result<Value, ApiError> {
        self.call(
            Method::PATCH,
            path,
            "application/apply-patch+yaml",
            Some(configuration),
        )
        .await
    }

    /// Deletes an object (or a collection) with `DeleteOptions`.
    ///
    /// # Errors
    /// The server's `Status`.
    pub async fn delete(&self, path: &str, options: &Value) -> Result<Value, ApiError> {
        self.call(Method::DELETE, path, "application/json", Some(options))
            .await
    }

    async fn call(
        &self,
        method: Method,
        path: &str,
        content_type: &'static str,
        body: Option<&Value>,
    ) -> Result<Value, ApiError> {
        let Some(server) = self.server.upgrade() else {
            return Err(ApiError::new(
                Reason::ServiceUnavailable,
                "the server has shut down",
            ));
        };
        let body = body.map_or_else(Body::empty, |value| Body::from(value.to_string()));
        let request = Request::builder()
            .method(&method)
            .uri(path)
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, content_type)
            .header(USER_AGENT, "tombolo-controllers")
            .body(body)
            .map_err(|error| ApiError::internal(format!("{path} is not a valid path: {error}")))?;
        let response = server.handle(request, Caller::User(UserInfo::loopback())).await;
        let code = response.status().as_u16();
        let bytes = response
            .into_body()
            .read(RESPONSE_LIMIT)
            .await
            .map_err(|error| ApiError::internal(error.to_string()))?;
        if code >= 400 {
            return Err(ApiError::from_body(code, &bytes));
        }
        if method == Method::GET {
            // The response may come from an aggregated API server, so decode it with a memory limit.
            return Ok(kube_http::decode::json(&bytes)?.0);
        }
        serde_json::from_slice(&bytes).map_err(|error| ApiError::internal(error.to_string()))
    }
}

/// The path of a collection (an empty namespace for all), or of an object in it.
pub(super) fn resource_path(served: &ServedResource, namespace: &str, name: &str) -> String {
    let mut path = if served.group.is_empty() {
        format!("/api/{}", served.version)
    } else {
        format!("/apis/{}/{}", served.group, served.version)
    };
    if served.namespaced && !namespace.is_empty() {
        path.push_str("/namespaces/");
        path.push_str(namespace);
    }
    path.push('/');
    path.push_str(&served.plural);
    if !name.is_empty() {
        path.push('/');
        path.push_str(&escape_name(name));
    }
    path
}

/// Percent-encodes a name for a path. Role names may contain spaces, `?` and `#`.
pub(super) fn escape_name(name: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b':')
        .remove(b'_');
    utf8_percent_encode(name, RESERVED).to_string()
}

/// `DeleteOptions` with a UID precondition.
pub(super) fn delete_options(uid: &str, policy: Option<&str>) -> Value {
    let mut options = json!({"kind": "DeleteOptions", "apiVersion": "v1", "preconditions": {"uid": uid}});
    if let Some(policy) = policy {
        options["propagationPolicy"] = json!(policy);
    }
    options
}
