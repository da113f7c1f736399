//! API discovery, and the mapping from kinds to resources.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use futures::future::BoxFuture;
use http::{Request, header};
use machinery::resource::{join_api_version, split_api_version};
use machinery::{ApiError, ApiResource, Gvk};
use serde_json::Value;
use tokio::time::Instant;

use crate::client::Client;
use crate::error::Error;

/// The `Accept` header for aggregated discovery. Kubernetes 1.27 to 1.29 serve it as `v2beta1` only.
pub const AGGREGATED_DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,\
    application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json";

/// The average interval between a mapper's discovery requests.
const REQUEST_PERIOD: Duration = Duration::from_millis(200);
/// The burst allowance, enough for a CRD and its first object to be applied back to back.
const BURST: Duration = Duration::from_secs(2);

/// A server that reports more resources is rejected.
const MAX_RESOURCES: usize = 20_000;

/// A resource as discovery describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiscoveredResource {
    pub resource: ApiResource,
    pub verbs: Vec<String>,
    pub short_names: Vec<String>,
    pub categories: Vec<String>,
    /// Subresource names, such as `status` and `scale`.
    pub subresources: Vec<String>,
}

/// Everything that a server serves.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Discovery {
    /// The resources, preferred groups and versions first.
    pub resources: Vec<DiscoveredResource>,
    /// The group versions whose server is unavailable.
    pub failed: Vec<String>,
}

impl Client {
    /// Discovers the server's resources, using aggregated discovery if it is supported. Unavailable groups are listed
    /// in [`Discovery::failed`].
    ///
    /// # Errors
    /// Fails only if `/api` or `/apis` cannot be read.
    pub fn discover(&self) -> BoxFuture<'_, Result<Discovery, Error>> {
        Box::pin(async move { self.discover_and_count_requests(&mut 0).await })
    }

    async fn discover_and_count_requests(&self, requests: &mut u32) -> Result<Discovery, Error> {
        let mut discovery = Discovery::default();
        for root in ["/api", "/apis"] {
            *requests += 1;
            let document = self.read_discovery(root).await?;
            if document["kind"] == "APIGroupDiscoveryList" {
                let part = from_aggregated(&document);
                discovery.resources.extend(part.resources);
                discovery.failed.extend(part.failed);
                continue;
            }
            for version in from_group_list(&document) {
                if discovery.resources.len() > MAX_RESOURCES {
                    return Err(Error::InvalidResponse {
                        request: format!("GET {root}"),
                        problem: format!("more than {MAX_RESOURCES} resources"),
                    });
                }
                let path = if root == "/api" {
                    format!("/api/{version}")
                } else {
                    format!("/apis/{version}")
                };
                *requests += 1;
                match self.read_discovery(&path).await {
                    Ok(list) => discovery.resources.extend(from_resource_list(&list)),
                    Err(error) => {
                        tracing::debug!(group_version = %version, %error, "discovery is partial");
                        discovery.failed.push(version);
                    }
                }
            }
        }
        Ok(discovery)
    }

    async fn read_discovery(&self, path: &str) -> Result<Value, Error> {
        let request = Request::get(path)
            .header(header::ACCEPT, AGGREGATED_DISCOVERY)
            .body(Vec::new())
            .map_err(|error| Error::InvalidResponse {
                request: path.to_owned(),
                problem: error.to_string(),
            })?;
        let response = self.request(request).await?;
        if !response.status().is_success() {
            return Err(Error::Api(ApiError::from_body(
                response.status().as_u16(),
                response.body(),
            )));
        }
        serde_json::from_slice(response.body()).map_err(|error| Error::InvalidResponse {
            request: format!("GET {path}"),
            problem: error.to_string(),
        })
    }
}

fn array<'a>(value: &'a Value, field: &str) -> &'a [Value] {
    value[field].as_array().map(Vec::as_slice).unwrap_or_default()
}

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_default()
}

fn texts(value: &Value, field: &str) -> Vec<String> {
    array(value, field)
        .iter()
        .filter_map(Value::as_str)
        .map(str::to_owned)
        .collect()
}

/// Parses an `APIGroupDiscoveryList`.
pub(crate) fn from_aggregated(list: &Value) -> Discovery {
    let mut discovery = Discovery::default();
    for item in array(list, "items") {
        let group = text(&item["metadata"], "name");
        for version in array(item, "versions") {
            let name = text(version, "version");
            if text(version, "freshness") == "Stale" {
                discovery.failed.push(join_api_version(group, name));
            }
            for resource in array(version, "resources") {
                let kind = &resource["responseKind"];
                discovery.resources.push(DiscoveredResource {
                    resource: ApiResource {
                        group: group.to_owned().into(),
                        version: name.to_owned().into(),
                        plural: text(resource, "resource").to_owned().into(),
                        kind: text(kind, "kind").to_owned().into(),
                        namespaced: text(resource, "scope") == "Namespaced",
                    },
                    verbs: texts(resource, "verbs"),
                    short_names: texts(resource, "shortNames"),
                    categories: texts(resource, "categories"),
                    subresources: array(resource, "subresources")
                        .iter()
                        .map(|subresource| text(subresource, "subresource").to_owned())
                        .collect(),
                });
            }
        }
    }
    discovery
}

/// Returns the group versions of an `APIVersions` or `APIGroupList`, each group's preferred version first.
pub(crate) fn from_group_list(list: &Value) -> Vec<String> {
    let mut versions = texts(list, "versions");
    for group in array(list, "groups") {
        let preferred = text(&group["preferredVersion"], "groupVersion");
        let rest = array(group, "versions")
            .iter()
            .map(|version| text(version, "groupVersion"));
        let mut group_versions: Vec<&str> = std::iter::once(preferred)
            .chain(rest.filter(|version| *version != preferred))
            .collect();
        group_versions.retain(|version| !version.is_empty());
        versions.extend(group_versions.into_iter().map(str::to_owned));
    }
    versions
}

/// Parses an `APIResourceList`.
pub(crate) fn from_resource_list(list: &Value) -> Vec<DiscoveredResource> {
    let (group, version) = split_api_version(text(list, "groupVersion"));
    let mut subresources: BTreeMap<&str, (Vec<String>, bool)> = BTreeMap::new();
    let mut resources = Vec::new();
    for resource in array(list, "resources") {
        if let Some((parent, subresource)) = text(resource, "name").split_once('/') {
            let (names, _) = subresources
                .entry(parent)
                .or_insert_with(|| (Vec::new(), resource["namespaced"].as_bool().unwrap_or(false)));
            names.push(subresource.to_owned());
            continue;
        }
        resources.push(DiscoveredResource {
            resource: ApiResource {
                group: group.to_owned().into(),
                version: version.to_owned().into(),
                plural: text(resource, "name").to_owned().into(),
                kind: text(resource, "kind").to_owned().into(),
                namespaced: resource["namespaced"].as_bool().unwrap_or(false),
            },
            verbs: texts(resource, "verbs"),
            short_names: texts(resource, "shortNames"),
            categories: texts(resource, "categories"),
            subresources: Vec::new(),
        });
    }
    for resource in &mut resources {
        if let Some((names, _)) = subresources.remove(&*resource.resource.plural) {
            resource.subresources = names;
        }
    }
    // A parent that has only subresources becomes a resource without verbs, as in aggregated discovery.
    resources.extend(
        subresources
            .into_iter()
            .map(|(parent, (names, namespaced))| DiscoveredResource {
                resource: ApiResource {
                    group: group.to_owned().into(),
                    version: version.to_owned().into(),
                    plural: parent.to_owned().into(),
                    kind: "".into(),
                    namespaced,
                },
                verbs: Vec::new(),
                short_names: Vec::new(),
                categories: Vec::new(),
                subresources: names,
            }),
    );
    resources
}

/// Maps kinds to resources, rerunning discovery for unknown kinds. Clones share the cache.
///
/// Rediscovery is limited to five requests per second on average. Beyond that, the last result is used.
#[derive(Debug, Clone)]
pub struct Mapper {
    client: Client,
    cached: Arc<Mutex<CachedDiscovery>>,
    /// The rate limiter's state: the time at which the full burst is available again. The lock is held during
    /// discovery, so that only one discovery runs at a time.
    refilled_at: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

#[derive(Debug, Default)]
struct CachedDiscovery {
    resources: BTreeMap<Gvk, ApiResource>,
    /// The kinds to rediscover.
    stale: BTreeSet<Gvk>,
    /// The group versions whose server is unavailable.
    failed: Vec<String>,
}

impl CachedDiscovery {
    fn get_fresh(&self, kind: &Gvk) -> Option<ApiResource> {
        self.resources
            .get(kind)
            .filter(|_| !self.stale.contains(kind))
            .cloned()
    }

    fn update(&mut self, discovery: Discovery) {
        let stale = std::mem::take(&mut self.stale);
        // A group whose server is unavailable keeps its last known resources.
        self.resources
            .retain(|kind, _| discovery.failed.contains(&kind.api_version()) && !stale.contains(kind));
        for DiscoveredResource { resource, .. } in discovery.resources {
            let kind = Gvk {
                group: resource.group.to_string(),
                version: resource.version.to_string(),
                kind: resource.kind.to_string(),
            };
            self.resources.entry(kind).or_insert(resource);
        }
        self.failed = discovery.failed;
    }
}

impl Mapper {
    pub fn new(client: Client) -> Self {
        Self {
            client,
            cached: Arc::default(),
            refilled_at: Arc::default(),
        }
    }

    /// Returns the resource for a kind, or `None` if the server does not serve it.
    ///
    /// # Errors
    /// Fails if discovery does, or if the kind's group is unavailable.
    pub async fn resource(&self, kind: &Gvk) -> Result<Option<ApiResource>, Error> {
        if let Some(resource) = self.cached.locked().get_fresh(kind) {
            return Ok(Some(resource));
        }
        let mut refilled_at = self.refilled_at.lock().await;
        let now = Instant::now();
        let budget_used_until = refilled_at.map_or(now, |until| until.max(now));
        if self.cached.locked().get_fresh(kind).is_none() && budget_used_until <= now + BURST {
            let mut requests = 0;
            let discovery = self.client.discover_and_count_requests(&mut requests).await?;
            *refilled_at = Some(budget_used_until + REQUEST_PERIOD * requests);
            self.cached.locked().update(discovery);
        }
        let cached = self.cached.locked();
        let resource = cached.resources.get(kind).cloned();
        if resource.is_none() && cached.failed.contains(&kind.api_version()) {
            return Err(Error::InvalidResponse {
                request: "discovery".to_owned(),
                problem: format!("the API server for {} is unavailable", kind.api_version()),
            });
        }
        Ok(resource)
    }

    /// Marks a kind for rediscovery, because its CRD may have been changed or deleted.
    pub fn invalidate(&self, kind: &Gvk) {
        self.cached.locked().stale.insert(kind.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::{FakeServer, json_response, status_response};
    use serde_json::json;

    fn gvk(api_version: &str, kind: &str) -> Gvk {
        Gvk::new(api_version, kind)
    }

    #[tokio::test(start_paused = true)]
    async fn reads_aggregated_discovery_and_refreshes_only_for_unknown_kinds() {
        let fake = FakeServer::default();
        let widgets = json!({"kind": "APIGroupDiscoveryList", "items": [{"metadata": {"name": "x.io"}, "versions": [
            {"version": "v1", "freshness": "Current", "resources": [{"resource": "widgets", "scope": "Cluster",
              "responseKind": {"group": "x.io", "version": "v1", "kind": "Widget"}, "verbs": ["get"],
              "subresources": [{"subresource": "status"}]}]},
            {"version": "v2", "freshness": "Stale"}]}]});
        let core = json!({"kind": "APIGroupDiscoveryList", "items": []});
        for document in [&core, &widgets, &core, &widgets, &core, &widgets] {
            fake.queue_response(json_response(document));
        }
        let mapper = Mapper::new(fake.client());
        for _ in 0..3 {
            let resource = mapper.resource(&gvk("x.io/v1", "Widget")).await.unwrap().unwrap();
            assert_eq!(
                (resource.plural.as_ref(), resource.namespaced),
                ("widgets", false)
            );
        }
        assert_eq!(mapper.resource(&gvk("x.io/v1", "Gadget")).await.unwrap(), None);
        assert!(
            mapper.resource(&gvk("x.io/v2", "Widget")).await.is_err(),
            "the group's server is unavailable"
        );
        assert_eq!(fake.requests().len(), 6);
    }

    #[tokio::test(start_paused = true)]
    async fn a_missing_kind_is_rediscovered_at_a_limited_rate() {
        let fake = FakeServer::default();
        let serve = |kind: &str| {
            fake.queue_response(json_response(
                &json!({"kind": "APIVersions", "versions": vec!["v1"; 58]}),
            ));
            for _ in 0..58 {
                fake.queue_response(json_response(
                    &json!({"groupVersion": "v1", "resources": [{"name": "things", "kind": kind}]}),
                ));
            }
            fake.queue_response(json_response(&json!({"kind": "APIGroupList"})));
        };
        let (mapper, start) = (Mapper::new(fake.client()), Instant::now());
        let (old, new) = (gvk("v1", "Old"), gvk("v1", "New"));
        serve("Old");
        serve("New");
        assert_eq!(mapper.resource(&new).await.unwrap(), None);
        mapper.invalidate(&old);
        assert!(
            mapper.resource(&old).await.unwrap().is_some(),
            "an invalidated kind still resolves while rate limited"
        );
        while mapper.resource(&new).await.unwrap().is_none() {
            tokio::time::advance(Duration::from_millis(100)).await;
        }
        assert_eq!(
            (start.elapsed(), fake.requests().len()),
            (Duration::from_secs(10), 120)
        );
        assert_eq!(mapper.resource(&old).await.unwrap(), None);
    }

    #[tokio::test]
    async fn a_server_with_only_v2beta1_is_discovered_in_its_aggregated_form() {
        let server = tower::service_fn(|request: Request<_>| async move {
            let mut offered = request.headers()[header::ACCEPT].to_str().unwrap().split(',');
            let beta = "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList";
            Ok::<_, Error>(if offered.any(|it| it == beta) {
                json_response(
                    &json!({"kind": "APIGroupDiscoveryList", "apiVersion": "apidiscovery.k8s.io/v2beta1",
                    "items": [{"versions": [{"version": "v1", "resources": [{"resource": "pods"}]}]}]}),
                )
            } else {
                status_response(406, "NotAcceptable")
            })
        });
        let discovery = Client::from_service(server).discover().await.unwrap();
        assert_eq!(discovery.resources[0].resource.plural, "pods");
    }

    #[test]
    fn subresource_only_parent_has_no_verbs() {
        let resource =
            |name: &str| json!({"name": name, "kind": "Machine", "namespaced": true, "verbs": ["update"]});
        let list = json!({"kind": "APIResourceList", "groupVersion": "subresources.example.io/v1", "resources":
            [resource("machines/start"), resource("machines/stop")]});
        let discovered = from_resource_list(&list);
        assert_eq!(discovered.len(), 1);
        let parent = ApiResource::namespaced("subresources.example.io", "v1", "machines", "");
        assert_eq!(
            (&discovered[0].resource, &discovered[0].verbs),
            (&parent, &Vec::new())
        );
        assert_eq!(discovered[0].subresources, ["start", "stop"]);
    }

    #[tokio::test(start_paused = true)]
    async fn reads_legacy_discovery_and_tolerates_a_failed_group() {
        let fake = FakeServer::default();
        fake.queue_response(json_response(&json!({"kind": "APIVersions", "versions": ["v1"]})));
        fake.queue_response(json_response(
            &json!({"kind": "APIResourceList", "groupVersion": "v1", "resources": [
            {"name": "pods", "kind": "Pod", "namespaced": true, "verbs": ["get"], "shortNames": ["po"]},
            {"name": "pods/log", "kind": "Pod", "namespaced": true, "verbs": ["get"]}]}),
        ));
        fake.queue_response(json_response(&json!({"kind": "APIGroupList", "groups": [
            {"name": "a", "versions": [{"groupVersion": "a/v1"}, {"groupVersion": "a/v2"}], "preferredVersion": {"groupVersion": "a/v2"}}]})));
        fake.queue_response(status_response(503, "ServiceUnavailable"));
        fake.queue_response(json_response(
            &json!({"kind": "APIResourceList", "groupVersion": "a/v1", "resources": [
            {"name": "things", "kind": "Thing", "namespaced": false, "verbs": []}]}),
        ));
        let discovery = fake.client().discover().await.unwrap();
        assert_eq!(discovery.failed, ["a/v2"]);
        assert_eq!(discovery.resources.len(), 2);
        assert_eq!(discovery.resources[0].subresources, ["log"]);
        assert_eq!(
            discovery.resources[1].resource,
            ApiResource::cluster("a", "v1", "things", "Thing")
        );
    }
}
