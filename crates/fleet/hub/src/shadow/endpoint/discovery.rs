//! Discovery, OpenAPI and `/version` of the templates endpoint. OpenAPI is the API server's own, plus the CRD templates.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use http::header::HOST;
use http::request::Parts;
use http::{Method, Response, StatusCode};
use kube_http::discovery::{AGGREGATED, Discovery, Priority, wants_aggregated};
use kube_http::document::{etag, with_etag};
use kube_http::error::{no_such_path, no_such_verb};
use kube_http::kinds::Kind;
use kube_http::resource::{Descriptor, Subresource, builtin};
use kube_http::{Body, RequestInfo};
use machinery::openapi::{path_of, v3};
use machinery::resource::ALL_VERBS;
use machinery::{ApiError, ApiResource};
use serde_json::Value;

use super::relay_request;
use crate::shadow::catalog::{Catalog, Mirror, Source};
use crate::shadow::{Shadow, argocd};

impl Shadow {
    /// Handles a non-resource request.
    pub(super) async fn discover(
        &self,
        catalog: &Catalog,
        info: &RequestInfo,
        request: &Parts,
    ) -> Result<Response<Body>, ApiError> {
        if !matches!(request.method, Method::GET | Method::HEAD) {
            return Err(no_such_verb());
        }
        let (headers, path) = (&request.headers, info.path.trim_matches('/'));
        let document = match path.split('/').collect::<Vec<_>>()[..] {
            ["api" | "apis"] if wants_aggregated(headers) => {
                let document = discovery(catalog).aggregated(path == "api");
                return Ok(with_etag(headers, AGGREGATED, &document));
            }
            ["api"] => {
                let host = headers.get(HOST).and_then(|host| host.to_str().ok());
                Some(discovery(catalog).core_versions(host.unwrap_or_default()))
            }
            ["apis"] => Some(discovery(catalog).group_list()),
            ["api", version] => discovery(catalog).resources("", version),
            ["apis", group] => discovery(catalog).group(group),
            ["apis", group, version] => discovery(catalog).resources(group, version),
            ["version" | "healthz" | "livez" | "readyz"] | ["openapi", "v2"] => {
                return self.relay_public(request, path).await;
            }
            ["openapi", "v3"] => Some(self.openapi_index(catalog).await?),
            ["openapi", "v3", "api", version] => {
                return self.openapi_document(catalog, "", version, request).await;
            }
            ["openapi", "v3", "apis", group, version] => {
                return self.openapi_document(catalog, group, version, request).await;
            }
            _ => None,
        };
        Ok(kube_http::respond::json(
            StatusCode::OK,
            &document.ok_or_else(no_such_path)?,
        ))
    }

    /// Relays a document that every authenticated user may read. The query is dropped: an outdated `hash` would be
    /// answered with a redirect out of the endpoint.
    async fn relay_public(&self, request: &Parts, path: &str) -> Result<Response<Body>, ApiError> {
        let request = relay_request(request, &format!("/{path}"), Bytes::new())?;
        self.client.relay(request, None).await
    }

    async fn openapi_index(&self, catalog: &Catalog) -> Result<Value, ApiError> {
        let index = self.client.get_path("/openapi/v3").await?;
        let local_hash = etag(&self.mirrors.fingerprint());
        let mut hashes = BTreeMap::new();
        for (mirror, version) in versions(catalog) {
            let path = path_of(&mirror.resource.group, version);
            let url = index["paths"][&path]["serverRelativeURL"].as_str();
            if matches!(mirror.source, Source::Template(_)) {
                hashes.insert(path, local_hash.trim_matches('"').to_owned());
            } else if let Some((_, hash)) = url.and_then(|url| url.split_once("?hash=")) {
                hashes.entry(path).or_insert_with(|| hash.to_owned());
            }
        }
        Ok(kube_http::openapi::document_index(&Vec::from_iter(hashes)))
    }

    async fn openapi_document(
        &self,
        catalog: &Catalog,
        group: &str,
        version: &str,
        request: &Parts,
    ) -> Result<Response<Body>, ApiError> {
        let served =
            versions(catalog).filter(|(it, served)| it.resource.group == group && *served == version);
        let mirrors: Vec<&Mirror> = served.map(|(mirror, _)| mirror).collect();
        if mirrors.is_empty() {
            return Err(no_such_path());
        }
        if !mirrors.iter().any(|it| matches!(it.source, Source::Template(_))) {
            let path = format!("openapi/v3/{}", path_of(group, version));
            return self.relay_public(request, &path).await;
        }
        let mut kinds = Vec::new();
        for mirror in mirrors {
            kinds.extend(self.mirrors.kind(mirror, version).await?);
        }
        let custom = kinds.iter().map(Kind::descriptor);
        let custom: Vec<_> = custom
            .filter_map(|it| kube_http::openapi::custom_kind(it))
            .collect();
        Ok(with_etag(
            &request.headers,
            "application/json",
            &v3(group, version, &custom),
        ))
    }
}

fn versions(catalog: &Catalog) -> impl Iterator<Item = (&Mirror, &str)> {
    let mirrors = catalog.all().chain(&catalog.pass_through);
    mirrors.flat_map(|mirror| {
        mirror
            .versions
            .iter()
            .map(move |version| (mirror, version.as_str()))
    })
}

fn discovery(catalog: &Catalog) -> Discovery {
    let descriptors = versions(catalog).map(|(mirror, version)| Arc::new(descriptor(mirror, version)));
    // Clients take the first match of a name: Kubernetes' groups come first, then the fleet's.
    Discovery::new(descriptors.collect(), Vec::new()).with_priority(|group, _| {
        let is_built_in = builtin::all().iter().any(|it| it.group == group);
        Priority {
            group: 2 * i64::from(is_built_in) + i64::from(fleet_api::is_own_group(group)),
            version: 0,
        }
    })
}

/// Returns a kind's discovery entry. It needs no schema, so no CRD is read.
fn descriptor(mirror: &Mirror, version: &str) -> Descriptor {
    let resource = ApiResource {
        version: version.to_owned().into(),
        ..mirror.resource.clone()
    };
    let kind = Kind::built_in(&resource).unwrap_or_else(|| Kind::plain(&resource));
    let mut descriptor = Descriptor::clone(kind.descriptor());
    if descriptor.custom.is_some() {
        descriptor.short_names = mirror.short_names.iter().map(Into::into).collect();
        descriptor.categories = mirror.categories.iter().map(Into::into).collect();
    }
    if mirror.source != Source::PassThrough {
        descriptor.verbs = &ALL_VERBS;
    } else if let Some(verbs) = argocd::verbs_of_generated(&resource) {
        descriptor.verbs = verbs;
    }
    descriptor.subresources = Vec::from_iter(mirror.has_scale.then(|| Subresource {
        name: "scale".into(),
        kind: "Scale".into(),
        group_version: Some(("autoscaling".into(), "v1".into())),
        verbs: &["get", "patch", "update"],
    }));
    descriptor
}
