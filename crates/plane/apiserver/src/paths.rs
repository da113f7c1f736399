//! Non-resource paths: discovery, version and OpenAPI. Health and metrics are served elsewhere.

use std::sync::Arc;

use http::header::{ACCEPT, CACHE_CONTROL, HOST};
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode};
use kube_http::body::Body;
use kube_http::discovery::{self, Discovery, RemoteVersion, wants_aggregated};
use kube_http::document::{version, with_etag};
use kube_http::negotiate::{Encoding, Offer, negotiate};
use kube_http::query::Query;
use kube_http::request_info::RequestInfo;
use kube_http::respond;
use machinery::ApiError;
use machinery::json::text;
use serde_json::{Value, json};

use crate::aggregation::local;
use crate::error;
use crate::openapi;
use crate::server::ApiServer;
use crate::tokens::TokenKeys;

/// Handles a non-resource request.
pub(crate) async fn handle(
    server: &Arc<ApiServer>,
    info: &RequestInfo,
    query: &Query,
    request: &Parts,
) -> Result<Response<Body>, ApiError> {
    if !matches!(request.method, Method::GET | Method::HEAD) {
        return Err(error::no_such_verb());
    }
    if let Some(response) = server.health().handle(&info.path, query).await {
        return Ok(response);
    }
    if info.path == "/metrics" {
        return Ok(server.metrics().respond(&request.headers));
    }
    if info.path == "/metrics/slis" {
        return Ok(server.health().slis().await);
    }
    if let Some(handler) = server.path_handler(&info.path) {
        return Ok(handler());
    }
    let headers = &request.headers;
    let path = info.path.trim_matches('/');
    let segments: Vec<&str> = path.split('/').collect();
    let discovery = || build_discovery(server);
    let document = match segments[..] {
        ["api" | "apis"] if wants_aggregated(headers) => {
            let document = discovery().aggregated(path == "api");
            return Ok(with_etag(headers, discovery::AGGREGATED, &document));
        }
        ["api"] => discovery().core_versions(
            headers
                .get(HOST)
                .and_then(|host| host.to_str().ok())
                .unwrap_or_default(),
        ),
        ["apis"] => discovery().group_list(),
        ["api", version] => discovery()
            .resources("", version)
            .ok_or_else(error::no_such_path)?,
        ["apis", group] => discovery().group(group).ok_or_else(error::no_such_path)?,
        ["apis", group, version] => discovery()
            .resources(group, version)
            .ok_or_else(error::no_such_path)?,
        ["version"] => version(),
        ["openid", "v1", "jwks"] => {
            return Ok(cacheable_response(
                "application/jwk-set+json",
                &token_keys(server)?.jwks(),
            ));
        }
        [".well-known", "openid-configuration"] => {
            let keys = token_keys(server)?;
            let jwks_uri = format!("{}/openid/v1/jwks", keys.issuer().trim_end_matches('/'));
            return Ok(cacheable_response(
                "application/json",
                &keys.openid_configuration(&jwks_uri),
            ));
        }
        ["openapi", "v3", ..] | ["openapi", "v2"] => {
            return openapi::handle(server, &segments[1..], request).await;
        }
        [""] => json!({"paths": root_paths(&discovery())}),
        _ => return Err(error::no_such_path()),
    };
    let accept = headers
        .get(ACCEPT)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let offer = Offer {
        protobuf: true,
        tables_and_metadata: false,
    };
    let encoding = negotiate(accept, offer).map_or(Encoding::Json, |accepted| accepted.encoding);
    let body =
        respond::encode(encoding, &document).or_else(|_| respond::encode(Encoding::Json, &document))?;
    let content_type = if body.starts_with(b"k8s\0") {
        encoding
    } else {
        Encoding::Json
    }
    .content_type();
    Ok(respond::large_bytes(content_type, body, headers))
}

/// Builds discovery for the stored, virtual and aggregated groups.
fn build_discovery(server: &ApiServer) -> Discovery {
    let registrations = server.aggregator.registrations();
    let stored = server
        .registry
        .snapshot()
        .resources()
        .iter()
        .map(|served| served.descriptor.clone())
        .collect();
    let proxied = registrations
        .iter()
        .filter(|entry| entry.backend.is_some())
        .cloned()
        .map(|entry| RemoteVersion {
            group: entry.group.clone(),
            version: entry.version.clone(),
            resources: Box::new(move || Some(json!({"resources": entry.discovered_api()?.resources}))),
        });
    Discovery::new(stored, server.virtual_groups())
        .with_remote(proxied.collect())
        .with_priority(move |group, version| {
            let registration = registrations.iter().find(|entry| entry.serves(group, version));
            registration.map_or_else(|| local::priority(group, version), |entry| entry.priority)
        })
}

/// A response that external token verifiers may cache for an hour.
fn cacheable_response(content_type: &'static str, document: &Value) -> Response<Body> {
    let mut response = respond::bytes(StatusCode::OK, content_type, document.to_string().into());
    response
        .headers_mut()
        .insert(CACHE_CONTROL, HeaderValue::from_static("public, max-age=3600"));
    response
}

fn token_keys(server: &ApiServer) -> Result<&TokenKeys, ApiError> {
    let authenticator = server.auth.authenticator().ok_or_else(error::no_such_path)?;
    Ok(authenticator.tokens())
}

fn root_paths(discovery: &Discovery) -> Vec<String> {
    let mut paths: Vec<String> = [
        "/api",
        "/api/v1",
        "/apis",
        "/healthz",
        "/livez",
        "/metrics",
        "/openapi/v2",
    ]
    .map(str::to_owned)
    .to_vec();
    paths.extend(["/openapi/v3", "/readyz", "/version"].map(str::to_owned));
    for group in discovery.group_list()["groups"].as_array().into_iter().flatten() {
        paths.push(format!("/apis/{}", text(&group["name"])));
        for version in group["versions"].as_array().into_iter().flatten() {
            paths.push(format!("/apis/{}", text(&version["groupVersion"])));
        }
    }
    paths.sort();
    paths
}
