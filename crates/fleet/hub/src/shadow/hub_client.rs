//! Requests to the hub cluster's API server: Manifests with the hub's own permissions, other writes with the caller's.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use clock::MutexExt as _;
use extension::delegated::AccessReviewer as _;
use fleet_api::apps::{AVAILABLE_DETAILS, MANIFESTS, SUBSCRIPTIONS};
use fleet_api::kubernetes::NAMESPACES;
use fleet_api::teams::{self, TEAMS, Tenancy};
use http::header::{ACCEPT, CONTENT_ENCODING, CONTENT_TYPE, ETAG, RETRY_AFTER, VARY, WARNING};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response};
use k8s_client::{Client, ListOptions, WatchOptions, WatchStream};
use kube_http::authz::{Attributes, Verdict};
use kube_http::{Body, UserInfo};
use machinery::names::is_dns1123_label;
use machinery::{ApiError, ApiResource};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::respond;

const SELF_REVIEWS: ApiResource = ApiResource::cluster(
    "authorization.k8s.io",
    "v1",
    "selfsubjectaccessreviews",
    "SelfSubjectAccessReview",
);

const EXTRAS_TTL: Duration = Duration::from_secs(60);

pub(crate) struct HubClient {
    client: Client,
    reserved: String,
    /// Whether the hub may impersonate each key of the user extras, and when that expires.
    extras: Mutex<BTreeMap<String, (bool, Instant)>>,
}

pub(crate) struct Reply {
    pub(crate) value: Value,
    pub(crate) warnings: Vec<HeaderValue>,
}

#[derive(Debug, Default)]
pub(crate) struct Parameters(String);

impl Parameters {
    /// Adds a parameter, unless it is empty.
    pub(crate) fn add(mut self, key: &str, value: &str) -> Self {
        if value.is_empty() {
            return self;
        }
        self.0.push(if self.0.is_empty() { '?' } else { '&' });
        self.0.push_str(key);
        self.0.push('=');
        self.0.push_str(&percent_encoded(value));
        self
    }
}

fn percent_encoded(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

impl fmt::Display for Parameters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl HubClient {
    pub(crate) fn new(client: Client, reserved: String) -> Self {
        Self {
            client,
            reserved,
            extras: Mutex::default(),
        }
    }

    pub(crate) fn reserved(&self) -> &str {
        &self.reserved
    }

    pub(crate) async fn get_manifest(&self, name: &str) -> Result<Option<Value>, ApiError> {
        self.client
            .get_opt(&MANIFESTS, Some(&self.reserved), name)
            .await
            .map_err(extension::to_api_error)
    }

    pub(crate) async fn list_manifests(&self, parameters: Parameters) -> Result<Value, ApiError> {
        let path = MANIFESTS.path(Some(&self.reserved), None);
        Ok(self
            .send(Method::GET, &path, &parameters, None, None)
            .await?
            .value)
    }

    pub(crate) async fn watch_manifests(&self, options: &WatchOptions) -> Result<WatchStream, ApiError> {
        self.client
            .watch(&MANIFESTS, Some(&self.reserved), options)
            .await
            .map_err(extension::to_api_error)
    }

    pub(crate) async fn create_manifest(
        &self,
        manifest: &Value,
        parameters: &Parameters,
    ) -> Result<Value, ApiError> {
        let path = MANIFESTS.path(Some(&self.reserved), None);
        Ok(self
            .send(Method::POST, &path, parameters, Some(manifest), None)
            .await?
            .value)
    }

    pub(crate) async fn replace_manifest(
        &self,
        manifest: &Value,
        parameters: &Parameters,
    ) -> Result<Value, ApiError> {
        let path = MANIFESTS.path(Some(&self.reserved), Some(machinery::meta::name(manifest)));
        Ok(self
            .send(Method::PUT, &path, parameters, Some(manifest), None)
            .await?
            .value)
    }

    pub(crate) async fn delete_manifest(
        &self,
        name: &str,
        options: &Value,
        parameters: &Parameters,
    ) -> Result<Value, ApiError> {
        let path = MANIFESTS.path(Some(&self.reserved), Some(name));
        let options = Some(options).filter(|options| !options.is_null());
        Ok(self
            .send(Method::DELETE, &path, parameters, options, None)
            .await?
            .value)
    }

    pub(crate) async fn allows(&self, user: &UserInfo, attributes: &Attributes) -> Result<bool, ApiError> {
        let reviews = crate::reviews(self.client.clone());
        Ok(reviews.review(user, attributes).await?.verdict == Verdict::Allowed)
    }

    /// Fails with 403 unless the user is allowed.
    pub(crate) async fn require(&self, user: &UserInfo, attributes: &Attributes) -> Result<(), ApiError> {
        let reviews = crate::reviews(self.client.clone());
        reviews.review(user, attributes).await?.enforce(user, attributes)
    }

    pub(crate) async fn list(
        &self,
        resource: &ApiResource,
        namespace: &str,
        selector: &str,
    ) -> Result<Vec<Arc<Value>>, ApiError> {
        let listed = self
            .client
            .list_all(resource, Some(namespace), &ListOptions::labels(selector))
            .await;
        Ok(listed
            .map_err(extension::to_api_error)?
            .items
            .into_iter()
            .map(Arc::new)
            .collect())
    }

    pub(crate) async fn get_path(&self, path: &str) -> Result<Value, ApiError> {
        self.client.get_path(path).await.map_err(extension::to_api_error)
    }

    pub(crate) async fn get_namespace(&self, name: &str) -> Result<Option<Arc<Value>>, ApiError> {
        if is_dns1123_label(name).is_err() {
            return Ok(None);
        }
        let found = self.client.get_opt(&NAMESPACES, None, name).await;
        Ok(found.map_err(extension::to_api_error)?.map(Arc::new))
    }

    /// Finds none on a hub whose CRDs or RBAC rules predate Teams.
    pub(crate) async fn get_team(&self, name: &str) -> Result<Option<Arc<Value>>, ApiError> {
        match self.client.get(&TEAMS, None, name).await {
            Ok(team) => Ok(Some(Arc::new(team))),
            Err(error) if error.is_not_found() || error.is_forbidden() => Ok(None),
            Err(error) => Err(extension::to_api_error(error)),
        }
    }

    pub(crate) async fn tenancy(&self) -> Result<Tenancy, ApiError> {
        let teams = match self.list(&TEAMS, "", "").await {
            // The hub's CRDs or RBAC rules predate Teams. A namespace with a Team's label is then frozen.
            Err(error) if matches!(error.code, 403 | 404) => Vec::new(),
            listed => listed?,
        };
        Ok(Tenancy::new(
            &teams,
            &self.list(&NAMESPACES, "", teams::LABEL).await?,
        ))
    }

    pub(crate) async fn get_subscription(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, ApiError> {
        // Only a list can omit the status of each cluster.
        let options = ListOptions {
            omit: AVAILABLE_DETAILS,
            field_selector: format!("metadata.name={name}"),
            ..ListOptions::default()
        };
        let listed = self
            .client
            .list_all(&SUBSCRIPTIONS, Some(namespace), &options)
            .await;
        Ok(listed
            .map_err(extension::to_api_error)?
            .items
            .into_iter()
            .find(|it| machinery::meta::name(it) == name))
    }

    pub(crate) async fn list_subscriptions(&self) -> Result<Vec<Value>, ApiError> {
        let options = ListOptions {
            omit: AVAILABLE_DETAILS,
            ..ListOptions::default()
        };
        let listed = self.client.list_all(&SUBSCRIPTIONS, None, &options).await;
        Ok(listed.map_err(extension::to_api_error)?.items)
    }

    pub(crate) async fn patch_subscription(
        &self,
        namespace: &str,
        name: &str,
        patch: &Value,
        user: Option<&UserInfo>,
    ) -> Result<Value, ApiError> {
        let path = SUBSCRIPTIONS.path(Some(namespace), Some(name));
        Ok(self
            .send(Method::PATCH, &path, &Parameters::default(), Some(patch), user)
            .await?
            .value)
    }

    /// Forwards a request, as the user if one is given, and streams the response.
    pub(crate) async fn relay(
        &self,
        mut request: Request<Bytes>,
        user: Option<&UserInfo>,
    ) -> Result<Response<Body>, ApiError> {
        if let Some(user) = user {
            self.impersonate(user, request.headers_mut()).await?;
        }
        let response = self.client.forward(request).await;
        let mut response = response.map_err(extension::to_api_error)?.map(Body::new);
        let headers = std::mem::take(response.headers_mut());
        for name in [CONTENT_ENCODING, CONTENT_TYPE, ETAG, RETRY_AFTER, VARY, WARNING] {
            for value in headers.get_all(&name) {
                response.headers_mut().append(&name, value.clone());
            }
        }
        Ok(response)
    }

    /// Adds the headers that make a request the user's. Authorizers such as Azure's decide by the extras, but RBAC grants
    /// their impersonation key by key: a key that the hub may not set is left out, as it would fail the request.
    async fn impersonate(&self, user: &UserInfo, headers: &mut HeaderMap) -> Result<(), ApiError> {
        let mut pairs = vec![("user".to_owned(), &user.name)];
        pairs.extend((!user.uid.is_empty()).then(|| ("uid".to_owned(), &user.uid)));
        pairs.extend(user.groups.iter().map(|group| ("group".to_owned(), group)));
        for (key, values) in user.extra.iter().filter(|(key, _)| !crate::is_credential(key)) {
            if self.may_impersonate_extra(key).await? {
                let name = format!("extra-{}", percent_encoded(key));
                pairs.extend(values.iter().map(|value| (name.clone(), value)));
            }
        }
        for (name, value) in pairs {
            let header = HeaderName::try_from(format!("impersonate-{name}")).ok();
            let Some((header, value)) = header.zip(HeaderValue::from_bytes(value.as_bytes()).ok()) else {
                let text = format!(
                    "cannot impersonate {:?}: its {name} is not a valid header",
                    user.name
                );
                return Err(ApiError::bad_request(text));
            };
            headers.append(header, value);
        }
        Ok(())
    }

    async fn may_impersonate_extra(&self, key: &str) -> Result<bool, ApiError> {
        let cached = {
            let mut extras = self.extras.locked();
            extras.retain(|_, (_, expires)| *expires > Instant::now());
            extras.get(key).map(|(allowed, _)| *allowed)
        };
        if let Some(allowed) = cached {
            return Ok(allowed);
        }
        let review = json!({
            "apiVersion": SELF_REVIEWS.api_version(), "kind": SELF_REVIEWS.kind,
            "spec": {"resourceAttributes": {
                "verb": "impersonate", "group": "authentication.k8s.io", "resource": "userextras", "subresource": key,
            }},
        });
        let review = self.client.create(&SELF_REVIEWS, None, &review).await;
        let allowed = review.map_err(extension::to_api_error)?["status"]["allowed"] == true;
        if !allowed {
            tracing::info!(
                key,
                "dropping a user extra: the hub may not impersonate userextras/KEY"
            );
        }
        self.extras
            .locked()
            .insert(key.to_owned(), (allowed, Instant::now() + EXTRAS_TTL));
        Ok(allowed)
    }

    pub(crate) async fn dry_run(
        &self,
        path: &str,
        parameters: &Parameters,
        object: &Value,
        user: &UserInfo,
    ) -> Result<Reply, ApiError> {
        self.send(Method::POST, path, parameters, Some(object), Some(user))
            .await
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        parameters: &Parameters,
        body: Option<&Value>,
        user: Option<&UserInfo>,
    ) -> Result<Reply, ApiError> {
        let content_type = if method == Method::PATCH {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        let request = Request::builder()
            .method(method)
            .uri(format!("{path}{parameters}"))
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, content_type);
        let body = body.map(|body| body.to_string().into_bytes()).unwrap_or_default();
        let mut request = request
            .body(body)
            .map_err(|error| ApiError::bad_request(format!("cannot forward the request: {error}")))?;
        if let Some(user) = user {
            self.impersonate(user, request.headers_mut()).await?;
        }
        let response = self
            .client
            .request(request)
            .await
            .map_err(extension::to_api_error)?;
        parse_response(&response)
    }
}

fn parse_response(response: &Response<Bytes>) -> Result<Reply, ApiError> {
    if !response.status().is_success() {
        return Err(ApiError::from_body(response.status().as_u16(), response.body()));
    }
    let value = serde_json::from_slice(response.body())
        .map_err(|error| respond::bad_gateway(format!("the API server's response is not JSON: {error}")))?;
    Ok(Reply {
        value,
        warnings: response.headers().get_all(WARNING).iter().cloned().collect(),
    })
}
