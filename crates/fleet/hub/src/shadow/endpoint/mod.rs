//! The templates endpoint: a Kubernetes API of its own, in which the standard URLs address templates.
//!
//! It lies below `templates/all/proxy`, or `namespaces/{ns}/templates/{subscription}/proxy` for the templates of one
//! Subscription ([`feeds`](super::feeds)), in the group `proxies.clusternet.io`. As a `proxy` subresource it passes a
//! kube-apiserver's aggregator without a request timeout. Every authenticated user may reach it, so each request is
//! authorized here: one for a template as the same request to the group `shadow`, any other as itself.

mod discovery;

use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE, IF_NONE_MATCH, USER_AGENT};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use machinery::names::path_segment_problems;
use machinery::{ApiError, meta};
use rest::authz::Attributes;
use rest::query::Query;
use rest::{Body, RequestInfo, UserInfo};
use serde_json::json;

use super::catalog::{Catalog, Mirror, Source};
use super::feeds::Scope;
use super::{GROUP, Route, Shadow, VERSION, body};

/// The resource of the group `proxies.clusternet.io` that holds the endpoint.
pub(crate) const RESOURCE: &str = "templates";

/// The name below which all templates are served.
const ALL: &str = "all";

/// The path of the endpoint on the hub: for all templates, or for those of a Subscription, given as namespace and name.
pub fn endpoint_path(subscription: Option<(&str, &str)>) -> String {
    let root = format!("/apis/{}/{}", api::proxies::GROUP, api::proxies::VERSION);
    match subscription {
        None => format!("{root}/{RESOURCE}/{ALL}/proxy"),
        Some((namespace, name)) => format!("{root}/namespaces/{namespace}/{RESOURCE}/{name}/proxy"),
    }
}

/// Splits a server URL that ends in an [`endpoint_path`] into the hub's URL and the Subscription, if it names one.
pub fn split_endpoint_url(url: &str) -> Option<(&str, Option<(&str, &str)>)> {
    let url = url.trim_end_matches('/');
    let (hub, path) = url.split_at(url.rfind("/apis/")?);
    let subscription = match path.split('/').collect::<Vec<_>>()[..] {
        [_, _, _, _, _, namespace, _, name, _] => Some((namespace, name)),
        _ => None,
    };
    (endpoint_path(subscription) == path).then_some((hub, subscription))
}

impl Shadow {
    /// Answers a request below an [`endpoint_path`].
    pub(crate) async fn endpoint(
        &self,
        outer: &RequestInfo,
        user: &UserInfo,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        self.require_enabled()?;
        let subscription = Some((&*outer.namespace, &*outer.name)).filter(|it| !it.0.is_empty());
        let path = outer.path.strip_prefix(&endpoint_path(subscription));
        let path = path.filter(|path| path.is_empty() || path.starts_with('/'));
        let path = path.ok_or_else(rest::error::no_such_path)?;
        let query = Query::parse(request.uri().query().unwrap_or_default());
        let info = RequestInfo::parse(request.method(), path, &query);
        let is_odd = |segment: &&str| !path_segment_problems(segment).is_empty();
        if [&*outer.namespace, &outer.name, &info.namespace, &info.name]
            .iter()
            .any(is_odd)
            || !info.rest.is_empty()
        {
            return Err(rest::error::no_such_path());
        }
        let catalog = self.mirrors.loaded().await;
        if !info.is_resource_request {
            return self.discover(&catalog, &info, &request.into_parts().0).await;
        }
        let mirror = catalog.serving(&info.group, &info.resource);
        let mirror = mirror.filter(|it| it.versions.iter().any(|version| *version == info.version));
        let mirror = mirror.ok_or_else(rest::error::no_such_path)?;
        if mirror.source == Source::Hub {
            return self.pass_through(&catalog, &info, user, request).await;
        }
        let version = info.version.to_string();
        let info = as_shadow(info, mirror);
        self.parent.require(user, &Attributes::of_request(&info)).await?;
        let scope = match subscription {
            Some((namespace, name)) => Some(Scope::load(&self.parent, namespace, name).await?),
            None => None,
        };
        let route = Route::Endpoint { version, scope };
        self.answer_about(mirror.clone(), route, &info, user, request)
            .await
    }

    /// Sends a request about Subscriptions, overrides and the like to the API server, as the caller.
    async fn pass_through(
        &self,
        catalog: &Catalog,
        info: &RequestInfo,
        user: &UserInfo,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        if !matches!(&*info.subresource, "" | "status") {
            return Err(rest::error::no_such_path());
        }
        // Impersonation may drop extras that restrict the user; the review has all of them.
        self.parent.require(user, &Attributes::of_request(info)).await?;
        let (parts, body) = request.into_parts();
        if info.resource == "selfsubjectaccessreviews" && info.verb == "create" {
            return self.can_i(catalog, user, &parts, body).await;
        }
        let body = rest::read_body(body, &user.name).await?;
        let query = parts.uri.query().unwrap_or_default();
        let relayed = relayed(&parts, &format!("{}?{query}", info.path), body)?;
        let response = self.parent.relay(relayed, Some(user)).await?;
        if response.status() != StatusCode::NOT_FOUND || !matches!(parts.method, Method::POST | Method::PATCH)
        {
            return Ok(response);
        }
        let status = rest::read_body(response.into_body(), &user.name).await?;
        let mut error = ApiError::from_body(StatusCode::NOT_FOUND.as_u16(), &status);
        if error.kind == "namespaces" {
            error.message = format!(
                "{}: {} are stored on the hub itself, and a Namespace template does not create a namespace there; \
                 create it with the hub's kubeconfig, or use the namespace \"default\"",
                error.message, info.resource
            );
        }
        Err(error)
    }

    /// Answers a SelfSubjectAccessReview as the endpoint would decide the request.
    async fn can_i(
        &self,
        catalog: &Catalog,
        user: &UserInfo,
        parts: &Parts,
        body: Body,
    ) -> Result<Response<Body>, ApiError> {
        let review = body::read(&user.name, &parts.headers, body).await?.value;
        let spec = &review["spec"];
        let (resource, path) = (&spec["resourceAttributes"], &spec["nonResourceAttributes"]);
        let text = |field: &str| {
            resource[field]
                .as_str()
                .or(path[field].as_str())
                .unwrap_or_default()
        };
        let mut asked = RequestInfo {
            is_resource_request: resource.is_object(),
            path: text("path").to_owned(),
            verb: text("verb").into(),
            group: text("group").into(),
            namespace: text("namespace").into(),
            resource: text("resource").into(),
            subresource: text("subresource").into(),
            name: text("name").into(),
            ..RequestInfo::default()
        };
        match catalog.serving(&asked.group, &asked.resource) {
            Some(mirror) if mirror.source != Source::Hub => asked = as_shadow(asked, mirror),
            Some(_) | None => {}
        }
        let allowed = self.parent.allows(user, &Attributes::of_request(&asked)).await?;
        let mut answer = json!({
            "apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview", "spec": spec,
            "status": {"allowed": allowed},
        });
        meta::ensure_metadata(&mut answer);
        Ok(rest::respond::json(StatusCode::CREATED, &answer))
    }
}

/// The same request to the shadow API.
fn as_shadow(info: RequestInfo, mirror: &Mirror) -> RequestInfo {
    RequestInfo {
        group: GROUP.into(),
        version: VERSION.into(),
        resource: mirror.shadow_name().into(),
        ..info
    }
}

/// A request for the API server, with none of the caller's credentials.
fn relayed(parts: &Parts, path: &str, body: Bytes) -> Result<Request<Bytes>, ApiError> {
    let mut request = Request::builder().method(&parts.method).uri(path);
    for name in [ACCEPT, CONTENT_TYPE, IF_NONE_MATCH, USER_AGENT] {
        for value in parts.headers.get_all(&name) {
            request = request.header(&name, value);
        }
    }
    request
        .body(body)
        .map_err(|error| ApiError::bad_request(format!("cannot forward the request: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_url_splits_into_hub_and_subscription() {
        for hub in ["https://hub:6443", "https://rancher/k8s/clusters/c-1"] {
            for subscription in [None, Some(("shop", "web")), Some(("templates", "all"))] {
                let url = format!("{hub}{}/", endpoint_path(subscription));
                assert_eq!(split_endpoint_url(&url), Some((hub, subscription)));
            }
            for path in [
                "",
                "/apis/",
                "/apis/proxies.clusternet.io/v1alpha1/sockets/a/proxy/direct",
            ] {
                assert_eq!(split_endpoint_url(&format!("{hub}{path}")), None);
            }
        }
    }
}
