//! Proxies a request to one cluster instead of serving it from the catalog.
//!
//! The cluster authorizes the request with the credential in the `X-Clusterpedia-Proxy-*` headers. Without these
//! headers the request is anonymous, or uses the PediaCluster's own credential if the operator allows that.

use std::sync::Arc;

use http::request::Parts;
use http::{HeaderMap, Request, Response, StatusCode, header};
use hyper::upgrade::OnUpgrade;
use kube_http::error::no_such_path;
use kube_http::query::{Query, decode};
use kube_http::{Body, RequestInfo, UserInfo, relay};
use machinery::selector::take_label;
use machinery::{ApiError, Reason};
use query::Gvr;
use search_api::{PEDIA_CLUSTERS, PediaClusterSpec};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::{Server, unknown_cluster};
use crate::Forwarding;
use crate::sync::endpoint::{self, Endpoint};
use crate::sync::{SECRETS, error_message, member, referenced_secret_names};

const FORWARD_LABEL: &str = "search.clusterpedia.io/forward";
const HEADER_PREFIX: &str = "x-clusterpedia-";

/// The path and query to send to the cluster, if the request should be forwarded. `path` follows the cluster's name.
pub(super) fn forwarded_path(request: &Parts, path: &str, forwarding: &Forwarding) -> Option<String> {
    let query = request.uri.query().unwrap_or_default();
    let info = RequestInfo::parse(&request.method, path, &Query::parse(query));
    let mut has_forward_label = false;
    let parameters = query
        .split('&')
        .map(|pair| match pair.strip_prefix("labelSelector=") {
            Some(selector) if matches!(info.verb.as_str(), "list" | "watch") => {
                let (rest, has_label) = take_label(&decode(selector, true), FORWARD_LABEL);
                has_forward_label |= has_label;
                k8s_client::query_string(&[("labelSelector", &rest)]).replace('?', "")
            }
            Some(_) | None => pair.to_owned(),
        });
    let query = parameters
        .filter(|pair| !pair.is_empty())
        .collect::<Vec<_>>()
        .join("&");
    let proxied = path
        .strip_prefix("/proxy")
        .filter(|rest| forwarding.enable_proxy_path && rest.starts_with('/'));
    let has_header = request
        .headers
        .get("x-clusterpedia-forward")
        .is_some_and(|value| value == "true");
    let is_requested =
        proxied.is_some() || has_header || has_forward_label || forwarding.forwards_subresource(&info);
    is_requested.then(|| {
        format!(
            "{}{}{query}",
            proxied.unwrap_or(path),
            if query.is_empty() { "" } else { "?" }
        )
    })
}

/// Builds a kubeconfig `user` entry from the proxy headers, and returns it with the CA from the same headers.
fn credential_from_headers(headers: &HeaderMap) -> (Option<Value>, Option<&str>) {
    let text = |name: &str| {
        headers
            .get(format!("{HEADER_PREFIX}proxy-{name}"))
            .and_then(|value| value.to_str().ok())
    };
    let fields = [
        ("token", "token"),
        ("client-certificate-data", "client-cert"),
        ("client-key-data", "client-key"),
    ];
    let user: Value = fields
        .into_iter()
        .filter_map(|(field, name)| Some((field, text(name)?)))
        .collect();
    let ca = text("ca");
    ((user != json!({}) || ca.is_some()).then_some(user), ca)
}

fn unavailable(cluster: &str, problem: &str) -> ApiError {
    ApiError::new(
        Reason::ServiceUnavailable,
        format!("cannot forward to the cluster {cluster:?}: {problem}"),
    )
}

impl Server {
    pub(super) async fn forward(
        &self,
        cluster: &str,
        path_and_query: &str,
        user: &UserInfo,
        mut request: Parts,
        body: Body,
    ) -> Result<Response<Body>, ApiError> {
        self.check_forwarding_allowed(cluster, path_and_query, user, &request)
            .await?;
        let (caller_credential, ca) = credential_from_headers(&request.headers);
        // The PediaCluster's credential would give a restricted user too much access.
        let may_use_cluster_credential = self.config.forwarding.use_cluster_credential
            && (!self.config.authorize_objects || self.authorizer.may_list_everything(user).await?);
        let caller_credential =
            caller_credential.or_else(|| (!may_use_cluster_credential).then(|| json!({})));
        let client = self
            .client_of(cluster, caller_credential, ca)
            .await
            .map_err(|problem| unavailable(cluster, &problem))?;
        let body = kube_http::read_body(body, &user.name).await?;
        let caller_upgrade = request
            .extensions
            .remove::<OnUpgrade>()
            .filter(|_| relay::requested_upgrade(&request.headers).is_some());
        relay::filter_request(&mut request.headers, &[HEADER_PREFIX]);
        let mut forwarded = Request::new(body);
        *forwarded.uri_mut() = path_and_query.parse().map_err(|_| no_such_path())?;
        (*forwarded.method_mut(), *forwarded.headers_mut()) = (request.method, request.headers);
        // An in-process hub handles the connection upgrade itself.
        caller_upgrade
            .clone()
            .map(|caller_upgrade| forwarded.extensions_mut().insert(caller_upgrade));
        let mut response = client
            .forward(forwarded)
            .await
            .map_err(|error| unavailable(cluster, &error_message(error)))?;
        // A client that followed the redirect would send its host credential to a URL that the cluster chose.
        if response.status().is_redirection() && response.headers().contains_key(header::LOCATION) {
            return Err(unavailable(
                cluster,
                "it attempted to redirect this request, which is not permitted",
            ));
        }
        let backend_upgrade = response.extensions_mut().remove::<OnUpgrade>();
        if let Some((caller_upgrade, backend_upgrade)) = caller_upgrade
            .zip(backend_upgrade)
            .filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS)
        {
            tokio::spawn(relay::splice(caller_upgrade, backend_upgrade));
        }
        relay::filter_response(&mut response);
        Ok(response.map(Body::new))
    }

    async fn check_forwarding_allowed(
        &self,
        cluster: &str,
        path_and_query: &str,
        user: &UserInfo,
        request: &Parts,
    ) -> Result<(), ApiError> {
        if !self.config.gates.allow_proxy_request_to_clusters {
            let text =
                "requests are not forwarded to clusters without the feature gate AllowProxyRequestToClusters";
            return Err(ApiError::new(Reason::Forbidden, text));
        }
        let (visible_clusters, _) = self
            .authorizer
            .visible_clusters(user, Vec::from_iter(self.clusters.get(None, cluster)))
            .await?;
        visible_clusters.first().ok_or_else(|| unknown_cluster(cluster))?;
        let path = path_and_query.split('?').next().unwrap_or_default();
        // Reject paths that the cluster could interpret differently from this check.
        if decode(path, false).split('/').any(|segment| segment == "..")
            || path.to_ascii_lowercase().contains("%2f")
        {
            return Err(ApiError::bad_request(format!(
                "the path {path:?} has an escaped slash or a \"..\""
            )));
        }
        let (info, forwarding) = (
            RequestInfo::parse(&request.method, path, &Query::default()),
            &self.config.forwarding,
        );
        let gvr = Gvr {
            group: info.group.to_string(),
            version: info.version.to_string(),
            resource: info.resource.to_string(),
        };
        let is_synced = visible_clusters.find_resource(&gvr).is_some()
            && (info.subresource.is_empty() || forwarding.forwards_subresource(&info));
        let is_discovery =
            !info.is_resource_request && matches!(path.split('/').nth(1), Some("api" | "apis" | "version"));
        (forwarding.allow_unsynced_resources || is_synced || is_discovery)
            .then_some(())
            .ok_or_else(no_such_path)
    }

    /// Builds a client for a cluster with the kubeconfig `user`, or else with the PediaCluster's credential.
    pub(super) async fn client_of(
        &self,
        name: &str,
        user: Option<Value>,
        ca: Option<&str>,
    ) -> Result<k8s_client::Client, String> {
        let cluster = self
            .host
            .get(&PEDIA_CLUSTERS, None, name)
            .await
            .map_err(error_message)?;
        let spec = PediaClusterSpec::deserialize(&cluster["spec"]).map_err(|_| "its spec is invalid")?;
        let mut secrets = std::collections::BTreeMap::new();
        for name in referenced_secret_names(&cluster) {
            let secret = self
                .host
                .get_opt(&SECRETS, Some(&self.config.namespace), &name)
                .await
                .map_err(error_message)?;
            secrets.insert(name, secret.map(Arc::new));
        }
        let mut kubeconfig =
            match Endpoint::from_spec(&spec, &|name| secrets.get(name)?.clone(), &self.config)? {
                Endpoint::Kubeconfig(kubeconfig) => kubeconfig,
                Endpoint::Member(reference) => {
                    let token = user
                        .as_ref()
                        .map(|user| user["token"].as_str().unwrap_or_default());
                    return Ok(member::connect(&self.host, &reference, token).await?.client);
                }
            };
        if let Some(user) = user {
            let users = kubeconfig["users"].as_array_mut().into_iter().flatten();
            users
                .filter_map(Value::as_object_mut)
                .for_each(|entry| drop(entry.insert("user".to_owned(), user.clone())));
        }
        if let Some(ca) = ca {
            let clusters = kubeconfig["clusters"].as_array_mut().into_iter().flatten();
            for cluster in clusters.filter_map(|entry| entry.get_mut("cluster")?.as_object_mut()) {
                cluster.remove("insecure-skip-tls-verify");
                cluster.insert("certificate-authority-data".to_owned(), ca.into());
            }
        }
        endpoint::client(&kubeconfig).await.map_err(error_message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwards_by_path_header_label_or_subresource() {
        let forwarding = Forwarding {
            enable_proxy_path: true,
            ..Forwarding::default()
        }
        .with_subresources(&["log".to_owned()])
        .unwrap();
        let labelled = format!("/api/v1/pods?limit=5&labelSelector=b%3D1,{FORWARD_LABEL},a");
        for (uri, header, expected) in [
            ("/api/v1/pods?limit=5", "false", None),
            ("/api/v1/pods?limit=5", "true", Some("/api/v1/pods?limit=5")),
            ("/proxy/version", "", Some("/version")),
            ("/proxyx/version", "", None),
            (
                &labelled,
                "",
                Some("/api/v1/pods?limit=5&labelSelector=a%2Cb%3D1"),
            ),
            (
                "/api/v1/namespaces/n/pods/p/log?follow=1",
                "",
                Some("/api/v1/namespaces/n/pods/p/log?follow=1"),
            ),
            ("/api/v1/namespaces/n/pods/p/exec", "", None),
        ] {
            let (request, ()) = Request::get(uri)
                .header("x-clusterpedia-forward", header)
                .body(())
                .unwrap()
                .into_parts();
            assert_eq!(
                forwarded_path(&request, request.uri.path(), &forwarding).as_deref(),
                expected,
                "{uri}"
            );
        }
    }
}
