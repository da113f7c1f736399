//! Serves a Team's part of the hub's objects, read-only, at `teams/{name}/proxy/{API path}`.
//!
//! RBAC cannot grant a part of a list, so the hub reads with its own permissions and [filters](filter) the result.
//! Each query parameter `team` adds another Team. The name [`WHOLE_FLEET`] stands for all objects, without Secrets.

mod filter;

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::time::Duration;

use deployer::contents::{ReadError, expand_all};
use extension::delegated::AccessReviewer as _;
use extension::to_api_error;
use fleet_api::clusters::{MANAGED_CLUSTERS, ManagedCluster};
use fleet_api::proxies::{self, SOCKETS};
use fleet_api::teams::{self, Bounds, TEAMS};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::header::ACCEPT;
use http::{Request, Response, StatusCode};
use k8s_client::{Cache, CacheOptions, Client, ResponseFormat, WatchEvent, WatchStream, query_string};
use kube_http::authz::{Attributes, Verdict};
use kube_http::negotiate::Encoding;
use kube_http::query::Query;
use kube_http::{Body, BoxError, RequestInfo, UserInfo};
use machinery::json::text;
use machinery::names::{is_dns1123_label, is_dns1123_subdomain};
use machinery::{ApiError, ApiResource, Reason, meta};
use serde_json::{Value, json};
use tokio::time::{Instant, interval_at};

use self::filter::{TeamScope, View};
pub use self::filter::{can_hold_secrets, redact};
use super::Proxy;

/// The name of the view of the whole fleet. No Team can have it.
pub const WHOLE_FLEET: &str = "_all";

/// How often an open watch checks the caller's permissions and the Teams' bounds.
const RECHECK: Duration = Duration::from_secs(5);
const WATCH_TIMEOUT: Duration = Duration::from_secs(60);
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
const PAGE_SIZE: &str = "500";
const CONCURRENT_REVIEWS: usize = 16;

/// Returns the path below which a view serves the standard URLs.
pub fn path(name: &str) -> String {
    format!("/apis/{}/{}/{name}/proxy", SOCKETS.api_version(), TEAMS.plural)
}

/// The labels of the ManagedClusters. The first request starts the watch, so a hub without Teams has none.
#[derive(Default)]
pub(super) struct ClusterLabels(OnceLock<Cache>);

impl ClusterLabels {
    async fn synced(&self, client: &Client) -> Result<Cache, ApiError> {
        let options = CacheOptions {
            project: |mut it| {
                meta::ensure_metadata(&mut it).remove("managedFields");
                let id = fleet_api::clusters::ManagedCluster::view(&it).spec().cluster_id();
                json!({"metadata": it["metadata"], "spec": {"clusterId": id}})
            },
            ..CacheOptions::default()
        };
        let cache = self
            .0
            .get_or_init(|| Cache::start(client.clone(), MANAGED_CLUSTERS, options));
        let ready = tokio::time::timeout(SYNC_TIMEOUT, cache.ready()).await;
        ready.map_err(|_| {
            ApiError::new(
                Reason::ServiceUnavailable,
                "the hub's cache of clusters has not synced yet",
            )
        })?;
        Ok(cache.clone())
    }
}

/// Reads one resource for one caller.
struct Reader {
    client: Client,
    clusters: Cache,
    user: UserInfo,
    teams: BTreeSet<String>,
    resource: &'static ApiResource,
    format: ResponseFormat,
}

impl Proxy {
    pub(super) async fn team_view(
        &self,
        outer: &RequestInfo,
        user: UserInfo,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let (request, _) = request.into_parts();
        let inner = outer
            .path
            .strip_prefix(&path(&outer.name))
            .filter(|it| it.starts_with('/'));
        let query = Query::parse(request.uri.query().unwrap_or_default());
        let info = RequestInfo::parse(
            &request.method,
            inner.ok_or_else(kube_http::error::no_such_path)?,
            &query,
        );
        let refused = || {
            ApiError::new(
                Reason::Forbidden,
                format!("a Team's view does not serve {} {:?}", info.verb, info.path),
            )
        };
        let [namespace, name] = [&*info.namespace, &info.name].map(|it| Some(it).filter(|it| !it.is_empty()));
        let is_valid = matches!(&*info.verb, "get" | "list" | "watch")
            && info.subresource.is_empty()
            && namespace.is_none_or(|it| is_dns1123_label(it).is_ok())
            && name.is_none_or(|it| is_dns1123_subdomain(it).is_ok());
        let resource = filter::served(&info).filter(|_| is_valid).ok_or_else(refused)?;
        let namespace = namespace.filter(|_| resource.namespaced);
        let accept = request.headers.get(ACCEPT).and_then(|it| it.to_str().ok());
        let reader = Reader {
            client: self.client.clone(),
            clusters: self.cluster_labels.synced(&self.client).await?,
            user,
            teams: query
                .all("team")
                .chain([&*outer.name])
                .map(str::to_owned)
                .collect(),
            resource,
            format: if accept.is_some_and(|it| it.contains("as=Table")) {
                ResponseFormat::Tables
            } else {
                ResponseFormat::Objects
            },
        };
        let view = reader.view().await?;
        if namespace.is_some_and(|it| view.excludes_namespace(resource, it)) {
            return Err(refused());
        }
        let parameter = |key: &'static str| (key, query.get(key).unwrap_or_default());
        let labels = view.narrow_selector(resource, parameter("labelSelector").1);
        let url = |more: &[(&str, &str)]| {
            let common = [
                ("labelSelector", &*labels),
                parameter("fieldSelector"),
                ("includeObject", "Object"),
            ];
            resource.path(namespace, name) + &*query_string(&[&common, more].concat())
        };
        let response = match &*info.verb {
            "list" if *resource == SOCKETS => view.filter(resource, self.list().await),
            _ if *resource == SOCKETS => return Err(refused()),
            "watch" => {
                let timeout = WATCH_TIMEOUT.as_secs().to_string();
                let url = url(&[
                    ("watch", "true"),
                    ("timeoutSeconds", &timeout),
                    parameter("resourceVersion"),
                    parameter("allowWatchBookmarks"),
                ]);
                let events = self.client.watch_path(&url, reader.format, WATCH_TIMEOUT).await;
                let frames = reader.watch(view, events.map_err(to_api_error)?);
                let frames = frames.take_until(self.shutdown.clone().cancelled_owned());
                return Ok(kube_http::respond::watch(
                    Encoding::Json,
                    Body::from_stream(frames),
                ));
            }
            "list" if view.is_whole_fleet => {
                reader
                    .read(&view, url(&[parameter("limit"), parameter("continue")]))
                    .await?
            }
            "list" => Some(
                reader
                    .read_all(&view, |token| url(&[("limit", PAGE_SIZE), ("continue", token)]))
                    .await?,
            ),
            _ => reader
                .read(&view, url(&[]))
                .await?
                .filter(|it| it["rows"] != json!([])),
        };
        let response =
            response.ok_or_else(|| ApiError::not_found(&resource.group, &resource.plural, &info.name))?;
        Ok(kube_http::respond::json(StatusCode::OK, &response))
    }
}

impl Reader {
    /// Authorizes the caller for each Team, and returns what it may see now.
    async fn view(&self) -> Result<View, ApiError> {
        let (reviews, mut scopes) = (crate::reviews(self.client.clone()), Vec::new());
        for name in &self.teams {
            let attributes = Attributes::resource("get", proxies::GROUP, teams::VIEW, "", name);
            reviews
                .review(&self.user, &attributes)
                .await?
                .enforce(&self.user, &attributes)?;
            if name == WHOLE_FLEET {
                continue;
            }
            let team = self
                .client
                .get_opt(&TEAMS, None, name)
                .await
                .map_err(to_api_error)?;
            let mut scope = TeamScope {
                name: name.clone(),
                ..TeamScope::default()
            };
            if let Some(bounds) = team.and_then(|it| Bounds::from_status(&it).ok()) {
                if filter::depends_on_clusters(self.resource) {
                    let selected = self.clusters.list().into_iter().filter(|it| bounds.selects(it));
                    let entry = |it: &Value| {
                        (
                            meta::namespace(it).to_owned(),
                            ManagedCluster::view(it).spec().cluster_id().to_owned(),
                        )
                    };
                    scope.clusters = selected.map(|it| entry(&it)).collect();
                }
                scope.reads_secrets =
                    filter::can_hold_secrets(self.resource) && self.reads_secrets(&bounds).await?;
                scope.namespaces = bounds.namespaces;
            }
            scopes.push(scope);
        }
        Ok(View {
            teams: scopes,
            is_whole_fleet: self.teams.contains(WHOLE_FLEET),
        })
    }

    /// Returns whether the caller may read the Secret templates in all of a Team's namespaces.
    async fn reads_secrets(&self, bounds: &Bounds) -> Result<bool, ApiError> {
        let reviews = &crate::reviews(self.client.clone());
        let review = |namespace: String| async move {
            let attributes = Attributes::resource("list", crate::shadow::GROUP, "secrets", &namespace, "");
            Ok(reviews.review(&self.user, &attributes).await?.verdict == Verdict::Allowed)
        };
        let verdicts = stream::iter(bounds.namespaces.clone())
            .map(review)
            .buffered(CONCURRENT_REVIEWS);
        verdicts.try_all(std::future::ready).await
    }

    async fn read(&self, view: &View, url: String) -> Result<Option<Value>, ApiError> {
        let accept = match self.format {
            ResponseFormat::Objects => "application/json",
            ResponseFormat::Tables => "application/json;as=Table;v=v1;g=meta.k8s.io",
        };
        let request = Request::get(url).header(ACCEPT, accept).body(Vec::new());
        let request = request.map_err(|error| ApiError::bad_request(error.to_string()))?;
        let response = self.client.request(request).await.map_err(to_api_error)?;
        if !response.status().is_success() {
            return Err(ApiError::from_body(response.status().as_u16(), response.body()));
        }
        let value = k8s_client::deep_nesting::parse_response(response.body())
            .map_err(|error| ApiError::internal(error.to_string()))?;
        let mut shown = view.filter(self.resource, value);
        // A Team may not read Payloads, so it could not expand an index.
        if let Some(shown) = shown
            .as_mut()
            .filter(|_| *self.resource == fleet_api::apps::DESCRIPTIONS)
        {
            let descriptions = match shown.get_mut("items") {
                Some(Value::Array(items)) => &mut items[..],
                Some(_) | None => std::slice::from_mut(shown),
            };
            if let Err(ReadError::Request(error)) = expand_all(&self.client, descriptions).await {
                return Err(to_api_error(error));
            }
        }
        Ok(shown)
    }

    /// Joins all pages of a list, because a continue token names an object that may be another Team's.
    async fn read_all(&self, view: &View, url: impl Fn(&str) -> String) -> Result<Value, ApiError> {
        let field = if self.format == ResponseFormat::Tables {
            "rows"
        } else {
            "items"
        };
        let (mut all, mut token) = (Vec::new(), String::new());
        loop {
            let mut page = self.read(view, url(&token)).await?.unwrap_or_default();
            all.extend(page[field].as_array_mut().map(std::mem::take).unwrap_or_default());
            text(&page["metadata"]["continue"]).clone_into(&mut token);
            if token.is_empty() {
                page[field] = all.into();
                return Ok(page);
            }
        }
    }

    /// Filters a watch. It ends with 410 when the view changes, so that the client lists again.
    fn watch(
        self,
        view: View,
        events: WatchStream,
    ) -> impl futures::Stream<Item = Result<bytes::Bytes, BoxError>> {
        let frame = |kind: &str, object: &Value| {
            Ok(kube_http::present::json_watch_event(
                kind,
                object.to_string().as_bytes(),
            ))
        };
        let rechecks = interval_at(Instant::now() + RECHECK, RECHECK);
        stream::unfold(Some((self, view, events, rechecks)), move |state| async move {
            let (reader, view, mut events, mut rechecks) = state?;
            let error = loop {
                let event = tokio::select! {
                    biased;
                    _ = rechecks.tick() => match reader.check(&view).await {
                        Ok(()) => {
                            rechecks.reset();
                            continue;
                        }
                        Err(error) => break error,
                    },
                    event = events.next() => event,
                };
                let (kind, object) = match event {
                    // The next watch would not notice a change since the last check.
                    None => break reader.check(&view).await.err()?,
                    Some(Err(error)) => break to_api_error(error),
                    Some(Ok(WatchEvent::Added(it))) => ("ADDED", view.filter(reader.resource, it)),
                    Some(Ok(WatchEvent::Modified(it))) => ("MODIFIED", view.filter(reader.resource, it)),
                    Some(Ok(WatchEvent::Deleted(it))) => ("DELETED", view.filter(reader.resource, it)),
                    Some(Ok(WatchEvent::Bookmark(version))) => {
                        let (api_version, kind) = (reader.resource.api_version(), &reader.resource.kind);
                        let metadata = json!({"resourceVersion": version});
                        (
                            "BOOKMARK",
                            Some(json!({"apiVersion": api_version, "kind": kind, "metadata": metadata})),
                        )
                    }
                };
                if let Some(object) = object {
                    return Some((frame(kind, &object), Some((reader, view, events, rechecks))));
                }
            };
            Some((frame("ERROR", &error.to_value()), None))
        })
    }

    async fn check(&self, view: &View) -> Result<(), ApiError> {
        if self.view().await? == *view {
            return Ok(());
        }
        Err(ApiError::new(
            Reason::Expired,
            "the Team's bounds or the caller's permissions have changed",
        ))
    }
}
