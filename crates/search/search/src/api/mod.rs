//! `clusterpedia.io/v1beta1`: Kubernetes' read API across all clusters below `/resources`, and `collectionresources`.

mod access;
mod applications;
mod check;
mod clusters;
mod collections;
mod convert;
mod count;
mod coverage;
mod crds;
mod discovery;
mod forward;
mod history;
mod item;
mod list;
mod metrics;
mod restore;
mod review;
mod watch;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use catalog::{Catalog, ResourceStream};
use clock::Env;
use extension::delegated::AccessReviewer;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{HeaderMap, Method, Request, Response};
use k8s_client::{Cache, CacheOptions, CancellationToken, Client};
use kube_http::error::{no_such_path, no_such_verb};
use kube_http::kinds::Kind;
use kube_http::negotiate::{Accepted, Encoding, Form, Offer, negotiate_lossless};
use kube_http::present::Presenter;
use kube_http::table::RowKind;
use kube_http::{Body, GroupHandler, RequestInfo, UserInfo, respond};
use machinery::{ApiError, ApiResource, Reason, meta};
use query::{Format, Grant, Gvr, Period, Query, ResourceFilter};
use search_api::PEDIA_CLUSTERS;
use serde_json::{Value, json};

use self::access::{Authorizer, Caller, ClusterAccess};
use self::clusters::{Cluster, VisibleClusters};
pub(crate) use self::convert::converted_versions;
use self::coverage::Coverage;
use crate::sync::select::qualified_name;
use crate::{CLUSTER_ANNOTATION, Config};

const GROUP: &str = "clusterpedia.io";
const VERSION: &str = "v1beta1";
const API_VERSION: &str = "clusterpedia.io/v1beta1";
const COLLECTIONS: ApiResource =
    ApiResource::cluster(GROUP, VERSION, "collectionresources", "CollectionResource");
/// The message for a database failure. It omits the cause, which is only logged, because any user of search may see
/// this message.
const STORAGE_FAILED: &str = "the search database is not responding";
const RESTORE_WARNING: &str = "the search database may have been restored or replaced, so recent changes may be missing; try again shortly";
/// How long a request waits for the first list of PediaClusters.
const START_TIMEOUT: Duration = Duration::from_secs(5);

/// The search API, as a group of an API server.
#[derive(Clone)]
pub struct Api(Arc<Server>);

struct Server {
    config: Config,
    catalog: Arc<dyn Catalog>,
    clusters: Cache<Cluster>,
    host: Client,
    authorizer: Authorizer,
    crds: crds::CrdCache,
    index: tokio::sync::Mutex<applications::Index>,
    restores: Arc<restore::RestoreDetector>,
    env: Env,
    shutdown: CancellationToken,
}

impl fmt::Debug for Api {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Api").finish_non_exhaustive()
    }
}

/// One authorized query.
struct SearchRequest {
    api: Arc<Server>,
    caller: Caller,
    visible_clusters: VisibleClusters,
    query: Query,
    /// What the query is bound to, if it asks about applications.
    view: Option<Arc<applications::View>>,
    /// The resource of the request's path, to whose version objects are converted.
    served_gvr: Option<Gvr>,
    /// The user's read permissions; the query's grants may be narrower.
    user_grants: Option<Vec<Grant>>,
    accepted: Accepted,
    headers: HeaderMap,
}

impl Api {
    /// Serves a catalog. `host` watches PediaClusters. Watches end with `shutdown`. Needs a Tokio runtime.
    pub fn new(
        config: Config,
        catalog: Arc<dyn Catalog>,
        host: Client,
        reviewer: Arc<dyn AccessReviewer>,
        env: Env,
        shutdown: CancellationToken,
    ) -> Self {
        let clusters =
            Cache::start_with_transform(host.clone(), PEDIA_CLUSTERS, CacheOptions::default(), |object| {
                Cluster::from_pedia_cluster(&object)
            });
        let server = Arc::new(Server {
            index: applications::Index::new(catalog.clone(), config.applications.clone()).into(),
            restores: restore::RestoreDetector::follow(catalog.sequence(), shutdown.clone()),
            config,
            catalog,
            clusters,
            host,
            authorizer: Authorizer::new(reviewer),
            crds: crds::CrdCache::default(),
            env,
            shutdown: shutdown.clone(),
        });
        tokio::spawn(shutdown.run_until_cancelled_owned(applications::follow(Arc::downgrade(&server))));
        Self(server)
    }
}

impl GroupHandler for Api {
    fn group(&self) -> &str {
        GROUP
    }

    fn version(&self) -> &str {
        VERSION
    }

    fn discovery(&self) -> Value {
        discovery_document()
    }

    fn is_long_running(&self, info: &RequestInfo, query: &kube_http::query::Query) -> bool {
        let inner =
            split_cluster_path(&info.path).map(|(_, path)| path.strip_prefix("/proxy").unwrap_or(path));
        query.is_on("watch")
            || inner.is_some_and(|path| RequestInfo::parse(&Method::GET, path, query).is_long_running())
    }

    fn handle(
        &self,
        info: RequestInfo,
        user: UserInfo,
        request: Request<Body>,
    ) -> BoxFuture<'_, Response<Body>> {
        let (parts, body) = request.into_parts();
        Box::pin(async move {
            let result = self.0.dispatch(&info, user, parts, body).await;
            result.unwrap_or_else(|mut error| {
                if error.message == STORAGE_FAILED {
                    error.message = format!("{STORAGE_FAILED}; {}", self.0.config.storage_advice);
                }
                respond::error(&error, Encoding::Json)
            })
        })
    }
}

/// Stands in for [`Api`] while its database cannot be opened: responds to every request with 503 and this message.
#[derive(Debug)]
pub struct Unavailable(pub String);

impl GroupHandler for Unavailable {
    fn group(&self) -> &str {
        GROUP
    }

    fn version(&self) -> &str {
        VERSION
    }

    fn discovery(&self) -> Value {
        discovery_document()
    }

    fn handle(&self, _: RequestInfo, _: UserInfo, _: Request<Body>) -> BoxFuture<'_, Response<Body>> {
        let error = ApiError::new(Reason::ServiceUnavailable, self.0.clone());
        Box::pin(async move { respond::error(&error, Encoding::Json) })
    }
}

fn discovery_document() -> Value {
    json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": API_VERSION, "resources": [
        {"name": "collectionresources", "singularName": "collectionresource", "namespaced": false, "kind": "CollectionResource", "verbs": ["get", "list"]},
        {"name": "resources", "singularName": "", "namespaced": false, "kind": "Resources", "verbs": []},
    ]})
}

/// Splits the path after `/resources` into an optional cluster name and a Kubernetes API path.
fn split_cluster_path(path: &str) -> Option<(Option<&str>, &str)> {
    let (_, inner) = path.split_once("/resources")?;
    let Some(cluster_path) = inner.strip_prefix("/clusters") else {
        return Some((None, inner));
    };
    let cluster_path = cluster_path.strip_prefix('/')?;
    let (cluster, inner) = cluster_path.split_at(cluster_path.find('/')?);
    (!cluster.is_empty() && inner != "/").then_some((Some(cluster), inner))
}

fn unknown_cluster(name: &str) -> ApiError {
    ApiError::bad_request(format!(
        "the server could not find the requested cluster {name:?}"
    ))
}

fn storage_error(error: catalog::Error) -> ApiError {
    if let catalog::Error::Query(error) = error {
        return error;
    }
    if matches!(error, catalog::Error::Expired { .. }) {
        return ApiError::new(Reason::Expired, error.to_string());
    }
    tracing::warn!(error = %runtime::Chain(&error), "a search query failed");
    if matches!(error, catalog::Error::Timeout(_)) {
        return ApiError::new(Reason::ServiceUnavailable, error.to_string());
    }
    ApiError::new(Reason::ServiceUnavailable, STORAGE_FAILED)
}

fn accepted_format(headers: &HeaderMap, protobuf: bool) -> Result<Accepted, ApiError> {
    let accept = headers
        .get(http::header::ACCEPT)
        .and_then(|value| value.to_str().ok());
    negotiate_lossless(
        accept.unwrap_or_default(),
        Offer {
            protobuf,
            tables_and_metadata: true,
        },
    )
}

fn cluster_of(object: &Value) -> Value {
    meta::annotation(object, CLUSTER_ANNOTATION)
        .unwrap_or_default()
        .into()
}

/// Encodes a response. Falls back to JSON, which every client reads, if the accepted encoding cannot represent the
/// object.
fn encode(accepted: Accepted, value: &Value, headers: &HeaderMap) -> Response<Body> {
    let value = &*accepted.in_version(value);
    match respond::encode(accepted.encoding, value) {
        Ok(body) => respond::large_bytes(accepted.encoding.content_type(), body, headers),
        Err(_) => respond::large_bytes(Encoding::Json.content_type(), value.to_string().into(), headers),
    }
}

impl Server {
    async fn dispatch(
        self: &Arc<Self>,
        info: &RequestInfo,
        user: UserInfo,
        request: Parts,
        body: Body,
    ) -> Result<Response<Body>, ApiError> {
        if !info.namespace.is_empty() {
            return Err(no_such_path());
        }
        let starting = |_| {
            ApiError::new(
                Reason::ServiceUnavailable,
                "search has not read the PediaClusters yet",
            )
        };
        tokio::time::timeout(START_TIMEOUT, self.clusters.ready())
            .await
            .map_err(starting)?;
        let caller = self.authorizer.caller(user, info).await?;
        if let Some((Some(cluster), path)) =
            split_cluster_path(&info.path).filter(|_| info.resource == "resources")
            && let Some(path_and_query) = forward::forwarded_path(&request, path, &self.config.forwarding)
        {
            if caller.is_team_scoped {
                let text = "search does not forward requests for Teams: use `tombolo kubeconfig CLUSTER`";
                return Err(ApiError::new(Reason::Forbidden, text));
            }
            return self
                .forward(cluster, &path_and_query, &caller.user, request, body)
                .await;
        }
        if let Some((cluster, path)) = split_cluster_path(&info.path).filter(|_| info.resource == "resources")
            && let Some(review) = review::Review::from_request(&request.method, path)
        {
            return self.review(review, cluster, &caller, &request, body).await;
        }
        if request.method != Method::GET {
            return Err(no_such_verb());
        }
        let parameters = kube_http::query::Query::parse(request.uri.query().unwrap_or_default());
        match (info.resource.as_str(), info.name.as_str()) {
            ("resources", _) => {
                self.resources(&info.path, &parameters, caller, request.headers)
                    .await
            }
            ("collectionresources", "") if info.verb == "watch" => Err(no_such_verb()),
            ("collectionresources", "") => {
                let accepted = accepted_format(&request.headers, false)?;
                Ok(encode(accepted, &collections::index(accepted), &request.headers))
            }
            ("collectionresources", name) if info.subresource.is_empty() => {
                self.collection(name, &parameters, caller, request.headers).await
            }
            _ => Err(no_such_path()),
        }
    }

    async fn resources(
        self: &Arc<Self>,
        path: &str,
        parameters: &kube_http::query::Query,
        caller: Caller,
        headers: HeaderMap,
    ) -> Result<Response<Body>, ApiError> {
        let (cluster, path) = split_cluster_path(path).ok_or_else(no_such_path)?;
        history::reject_if_requested(parameters, self.env.now())?;
        let (mut visible_clusters, cluster_access) = self.clusters_visible_to(&caller).await?;
        if let Some(name) = cluster {
            visible_clusters.retain(|cluster| cluster.name == name);
            visible_clusters.first().ok_or_else(|| unknown_cluster(name))?;
        }
        let info = RequestInfo::parse(&Method::GET, path, parameters);
        if !info.is_resource_request {
            return discovery::handle(self, &visible_clusters, path, &headers).await;
        }
        let gvr = Gvr {
            group: info.group.to_string(),
            version: info.version.to_string(),
            resource: info.resource.to_string(),
        };
        let namespace = Some(info.namespace.as_str())
            .filter(|name| !name.is_empty() && (info.resource != "namespaces" || info.name.is_empty()));
        let synced = visible_clusters
            .find_resource(&gvr)
            .filter(|it| info.subresource.is_empty() && (it.namespaced || namespace.is_none()));
        let not_found = || {
            let mut error = no_such_path();
            if visible_clusters
                .resolve_kind(&qualified_name(&gvr.resource, &gvr.group))
                .is_empty()
            {
                error.message += &format!(
                    "; to search it, {}",
                    coverage::sync_advice(&gvr.group, &gvr.resource)
                );
            }
            error
        };
        let synced = synced.ok_or_else(not_found)?;
        let mut kind = synced.default_kind();
        let mut query = self
            .parse(parameters.pairs(), &visible_clusters, cluster, namespace)
            .await?;
        count::reject_if_requested(&query)?;
        query.resources = vec![ResourceFilter::from(&gvr)];
        let accepted = accepted_format(&headers, kind.has_protobuf())?;
        if accepted.form == Form::Table {
            kind = self.kind_from_crd(&visible_clusters, synced).await;
        }
        let presenter = Presenter::new(
            kind.descriptor().clone(),
            RowKind::Objects,
            accepted,
            parameters,
            self.env.clone(),
        )?;
        let presenter = presenter.with_first_column("Cluster", cluster_of);
        let (mut request, mut coverage) = SearchRequest {
            api: self.clone(),
            caller,
            visible_clusters,
            query,
            view: None,
            served_gvr: Some(gvr.clone()),
            user_grants: None,
            accepted,
            headers,
        }
        .authorize(cluster_access)
        .await?;
        request.bind_deliveries(None, &mut coverage).await?;
        coverage
            .warnings
            .extend(request.skipped_tags_warning(None).await?);
        let mut response = match (info.name.as_str(), cluster) {
            ("", _) if info.verb == "watch" => watch::watch(request, presenter, parameters).await?,
            ("", _) => list::list(&request, &presenter).await?,
            (_, None) => {
                return Err(ApiError::bad_request(
                    "please specify the cluster name when using the resource name to get a specific resource",
                ));
            }
            (name, Some(cluster)) => {
                let source = request
                    .visible_clusters
                    .first()
                    .and_then(|it| request.visible_clusters.source_version(it, &gvr));
                let stream = ResourceStream {
                    cluster: cluster.to_owned(),
                    gvr: source.map_or(gvr, |source| source.gvr.clone()),
                };
                list::get(&request, &presenter, &stream, namespace.unwrap_or_default(), name).await?
            }
        };
        respond::add_warnings(&mut response, &coverage.warnings);
        Ok(response)
    }

    async fn collection(
        self: &Arc<Self>,
        name: &str,
        parameters: &kube_http::query::Query,
        caller: Caller,
        headers: HeaderMap,
    ) -> Result<Response<Body>, ApiError> {
        let resources = collections::resources(name, parameters.pairs())?;
        let (visible_clusters, cluster_access) = self.clusters_visible_to(&caller).await?;
        let mut query = self
            .parse(parameters.pairs(), &visible_clusters, None, None)
            .await?;
        let accepted = match query.format {
            Format::Object => accepted_format(&headers, false)?,
            Format::Prometheus => Accepted::default(),
        };
        query.resources = resources;
        query.only_metadata |= accepted.form != Form::Object;
        let served_gvr = collections::compared_resource(&query);
        let period = Period::parse(parameters.pairs(), self.env.now())?;
        let (mut request, mut coverage) = SearchRequest {
            api: self.clone(),
            caller,
            visible_clusters,
            query,
            view: None,
            served_gvr,
            user_grants: None,
            accepted,
            headers,
        }
        .authorize(cluster_access)
        .await?;
        request
            .bind_deliveries(period.map(|it| it.since), &mut coverage)
            .await?;
        let is_list = period.is_none() && request.served_gvr.is_none() && !parameters.is_on("watch");
        // Plain collections return every stored version, as in Clusterpedia.
        if is_list
            && (!request.query.count_by.is_empty() || parameters.pairs().iter().any(|(name, _)| name == "q"))
        {
            coverage.warnings.extend(
                request
                    .visible_clusters
                    .exclude_duplicate_versions(&mut request.query),
            );
        }
        coverage
            .warnings
            .extend(request.skipped_tags_warning(period.as_ref()).await?);
        let mut response = if let Some(period) = period {
            history::get(&request, &period, parameters, &mut coverage).await?
        } else if !request.query.count_by.is_empty() {
            count::get(&request, name, parameters, &coverage).await?
        } else if parameters.is_on("watch") {
            request.accepted = Accepted::default();
            let resource = Kind::plain(&COLLECTIONS).descriptor().clone();
            let presenter = Presenter::new(
                resource,
                RowKind::Objects,
                request.accepted,
                parameters,
                self.env.clone(),
            )?;
            watch::watch(request, presenter, parameters).await?
        } else {
            collections::get(&request, name, &mut coverage).await?
        };
        respond::add_warnings(&mut response, &coverage.warnings);
        Ok(response)
    }

    async fn parse(
        &self,
        parameters: &[(String, String)],
        visible_clusters: &VisibleClusters,
        cluster: Option<&str>,
        namespace: Option<&str>,
    ) -> Result<Query, ApiError> {
        let cluster_labels = self.cluster_labels(parameters, visible_clusters).await?;
        let gates = self.config.gates;
        let unknown_kind_advice = std::cell::OnceCell::new();
        let format = Format::parse(parameters)?;
        let kinds = |word: &str| {
            let mut resources = visible_clusters.resolve_kind(word);
            if resources.is_empty() && format == Format::Prometheus {
                resources.push(metrics::unknown_kind(word));
            } else if resources.is_empty() {
                unknown_kind_advice.get_or_init(|| coverage::sync_advice_for_kind(word));
            }
            resources
        };
        let context = query::Context {
            now: self.env.now(),
            cluster,
            namespace,
            raw_sql: gates.allow_raw_sql_query,
            parameterized_sql: gates.allow_parameterized_sql_query,
            remaining_count_by_default: gates.remaining_item_count,
            resolve_kind: &kinds,
            cluster_labels: &cluster_labels,
        };
        Query::parse(parameters, &context).map_err(|mut error| {
            error.message.extend(
                unknown_kind_advice
                    .get()
                    .map(|advice| format!("; to search it, {advice}")),
            );
            error
        })
    }
}

impl SearchRequest {
    /// Restricts the query to the user's permissions, and returns its coverage.
    async fn authorize(mut self, cluster_access: ClusterAccess) -> Result<(Self, Coverage), ApiError> {
        let named_clusters = self.query.named_clusters();
        let unknown_clusters: Vec<&str> = named_clusters
            .iter()
            .copied()
            .filter(|name| !self.visible_clusters.has_cluster(name))
            .collect();
        if let Some(name) = unknown_clusters
            .first()
            .filter(|_| unknown_clusters.len() == named_clusters.len() && self.query.format == Format::Object)
        {
            return Err(unknown_cluster(name));
        }
        let mut warnings: Vec<String> = unknown_clusters
            .iter()
            .map(|name| unknown_cluster(name).message)
            .collect();
        let unknown_clusters: Vec<String> = unknown_clusters.into_iter().map(str::to_owned).collect();
        self.query.grants = self.grants(&self.visible_clusters, cluster_access).await?;
        // A scrape reports the result of this check as a gauge.
        if self.query.format == Format::Object {
            self.check_fields().await?;
        }
        self.user_grants.clone_from(&self.query.grants);
        let mut coverage = coverage::compute(&self.visible_clusters, &self.query, self.served_gvr.as_ref());
        coverage.in_scope_count += unknown_clusters.len();
        coverage.incomplete.extend(unknown_clusters);
        // Report all clusters as incomplete for three health periods after a database restore. The sync controller
        // checks its cursors once per health period, and from then on reports the relists in the PediaCluster
        // statuses.
        let period = 3 * self.api.config.health_period;
        if self
            .api
            .restores
            .restored_within(&*self.api.catalog, period)
            .await?
        {
            coverage.searched_count = 0;
            coverage.incomplete.append(&mut coverage.complete);
            warnings.push(RESTORE_WARNING.to_owned());
        }
        warnings.append(&mut self.query.warnings);
        coverage.warnings.splice(..0, warnings);
        if let Some(gvr) = &self.served_gvr {
            self.visible_clusters.select_source_versions(&mut self.query, gvr);
        }
        Ok((self, coverage))
    }

    async fn grants(
        &self,
        visible_clusters: &VisibleClusters,
        cluster_access: ClusterAccess,
    ) -> Result<Option<Vec<Grant>>, ApiError> {
        let mut query = self.query.clone();
        query.grants = None;
        if let ClusterAccess::Teams(mut grants) = cluster_access {
            for grant in &mut grants {
                grant.clusters.retain(|name| query.includes_cluster(name));
            }
            return access::check_within_teams(&grants, visible_clusters, &query).map(|()| Some(grants));
        }
        if self.api.config.authorize_objects
            && let Some(grants) = self
                .api
                .authorizer
                .grants(&self.caller.user, visible_clusters, &query)
                .await?
        {
            return Ok(Some(grants));
        }
        let clusters = visible_clusters
            .iter()
            .map(|cluster| cluster.name.clone())
            .filter(|name| query.includes_cluster(name));
        Ok(matches!(cluster_access, ClusterAccess::SomeClusters).then(|| {
            vec![Grant {
                clusters: clusters.collect(),
                ..Grant::default()
            }]
        }))
    }

    /// Whether the user's grants or the versions to read have changed.
    async fn is_outdated(&self) -> Result<bool, ApiError> {
        let (visible_clusters, cluster_access) = self.api.clusters_visible_to(&self.caller).await?;
        let mut query = self.query.clone();
        query.grants = self.grants(&visible_clusters, cluster_access).await?;
        if let Some(gvr) = &self.served_gvr {
            visible_clusters.select_source_versions(&mut query, gvr);
        }
        Ok(query.grants != self.query.grants || query.resources != self.query.resources)
    }

    /// The version that objects are converted to.
    fn version(&self) -> Option<&str> {
        self.served_gvr.as_ref().map(|gvr| gvr.version.as_str())
    }

    fn respond(&self, value: &Value) -> Response<Body> {
        encode(self.accepted, value, &self.headers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cluster_in_a_path_is_optional() {
        for (rest, expected) in [
            ("", Some((None, ""))),
            ("/", Some((None, "/"))),
            ("/apis/", Some((None, "/apis/"))),
            ("/clusters/cluster-1/api", Some((Some("cluster-1"), "/api"))),
            ("/clusters/resources/apis/", Some((Some("resources"), "/apis/"))),
            ("/clusters", None),
            ("/clusters/", None),
            ("/clusters/cluster-1", None),
            ("/clusters/cluster-1/", None),
        ] {
            assert_eq!(
                split_cluster_path(&format!("/apis/{API_VERSION}/resources{rest}")),
                expected,
                "{rest}"
            );
        }
    }
}
