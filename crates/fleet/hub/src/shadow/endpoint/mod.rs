//! The templates endpoint: a Kubernetes API in which the standard URLs address templates.
//!
//! It is served in the group `proxies.clusternet.io` below `templates/all/proxy`, or below
//! `namespaces/{ns}/templates/{subscription}/proxy` for the templates of one Subscription ([`feeds`](super::feeds)). As
//! a `proxy` subresource it passes kube-apiserver's aggregator without a request timeout. Every authenticated user can
//! reach it, so each request is authorized here: a template request as the equivalent request to the group `shadow`,
//! and any other request unchanged.

mod discovery;

use bytes::Bytes;
use fleet_api::apps::HELM_CHARTS;
use http::header::{ACCEPT, CONTENT_TYPE, IF_NONE_MATCH, USER_AGENT};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use kube_http::authz::Attributes;
use kube_http::query::Query;
use kube_http::{Body, RequestInfo, UserInfo};
use machinery::names::path_segment_problems;
use machinery::{ApiError, meta};
use serde_json::json;

use super::catalog::{Catalog, Mirror, Source};
use super::feeds::Scope;
use super::{GROUP, Route, Shadow, VERSION, body, revisions};

/// The resource of the group `proxies.clusternet.io` that holds the endpoint.
pub(crate) const RESOURCE: &str = "templates";

/// The name below which all templates are served.
const ALL: &str = "all";

/// Returns the endpoint's path for all templates, or for those of the Subscription with the given namespace and name.
pub fn endpoint_path(subscription: Option<(&str, &str)>) -> String {
    let root = format!(
        "/apis/{}/{}",
        fleet_api::proxies::GROUP,
        fleet_api::proxies::VERSION
    );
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
        let path = path.ok_or_else(kube_http::error::no_such_path)?;
        let query = Query::parse(request.uri().query().unwrap_or_default());
        let info = RequestInfo::parse(request.method(), path, &query);
        let is_invalid = |segment: &&str| !path_segment_problems(segment).is_empty();
        if [&*outer.namespace, &outer.name, &info.namespace, &info.name]
            .iter()
            .any(is_invalid)
            || !info.rest.is_empty()
        {
            return Err(kube_http::error::no_such_path());
        }
        if let Some((subscription, rest)) = subscription.zip(path.strip_prefix(revisions::PATH))
            && request.method() == Method::GET
        {
            return self.revisions(subscription, rest, user).await;
        }
        let catalog = self.mirrors.loaded().await;
        if !info.is_resource_request {
            return self.discover(&catalog, &info, &request.into_parts().0).await;
        }
        let mirror = catalog.find_in_group(&info.group, &info.resource);
        let mirror = mirror.filter(|it| it.versions.iter().any(|version| *version == info.version));
        let mirror = mirror.ok_or_else(kube_http::error::no_such_path)?;
        if mirror.source == Source::PassThrough {
            if let Some((namespace, name)) =
                subscription.filter(|_| mirror.resource.plural == HELM_CHARTS.plural)
            {
                self.refuse_foreign_chart(&format!("{namespace}/{name}"), &info, user)
                    .await?;
            }
            return self.pass_through(&catalog, &info, user, request).await;
        }
        let version = info.version.to_string();
        let info = as_shadow(info, mirror);
        self.client
            .require(user, &Attributes::from_request(&info))
            .await?;
        let scope = match subscription {
            Some((namespace, name)) => Some(Scope::load(&self.client, namespace, name).await?),
            None => None,
        };
        self.handle_kind(
            mirror.clone(),
            Route::Endpoint { version },
            scope,
            &info,
            user,
            request,
        )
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
            return Err(kube_http::error::no_such_path());
        }
        // Impersonation may drop extras that restrict the user; the review has all of them.
        self.client.require(user, &Attributes::from_request(info)).await?;
        let (parts, body) = request.into_parts();
        if info.resource == "selfsubjectaccessreviews" && info.verb == "create" {
            return self.can_i(catalog, user, &parts, body).await;
        }
        let body = kube_http::read_body(body, &user.name).await?;
        let query = parts.uri.query().unwrap_or_default();
        let relayed = relay_request(&parts, &format!("{}?{query}", info.path), body)?;
        let response = self.client.relay(relayed, Some(user)).await?;
        if response.status() != StatusCode::NOT_FOUND || !matches!(parts.method, Method::POST | Method::PATCH)
        {
            return Ok(response);
        }
        let status = kube_http::read_body(response.into_body(), &user.name).await?;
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

    /// Evaluates a SelfSubjectAccessReview the way the endpoint would authorize the request.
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
        let mut attributes = RequestInfo {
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
        match catalog.find_in_group(&attributes.group, &attributes.resource) {
            Some(mirror) if mirror.source != Source::PassThrough => {
                attributes = as_shadow(attributes, mirror)
            }
            Some(_) | None => {}
        }
        let allowed = self
            .client
            .allows(user, &Attributes::from_request(&attributes))
            .await?;
        let mut response = json!({
            "apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview", "spec": spec,
            "status": {"allowed": allowed},
        });
        meta::ensure_metadata(&mut response);
        Ok(kube_http::respond::json(StatusCode::CREATED, &response))
    }
}

fn as_shadow(info: RequestInfo, mirror: &Mirror) -> RequestInfo {
    RequestInfo {
        group: GROUP.into(),
        version: VERSION.into(),
        resource: mirror.shadow_name().into(),
        ..info
    }
}

/// Builds a request for the API server that carries none of the caller's credentials.
fn relay_request(parts: &Parts, path: &str, body: Bytes) -> Result<Request<Bytes>, ApiError> {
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
    fn splits_url_into_hub_and_subscription() {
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
