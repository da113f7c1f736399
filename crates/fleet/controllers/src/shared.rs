//! What all controllers of a process share: the runtime's context, and the informers that start with it.

use std::collections::{BTreeMap, BTreeSet};

use clock::Env;
use fleet_api::install::Controller;
use fleet_api::{kubernetes, labels, mcs, payloads, teams};
use k8s_client::controller::{Context, Plan, is_stale};
use k8s_client::{Cache, CacheOptions, Client, Error, Outcome};
use machinery::{ApiResource, meta};
use runtime::Chain;
use serde_json::Value;

use crate::config::Config;

/// The kinds that only multi-cluster Services need. Only their controller waits for them, because Kubernetes before 1.21
/// does not serve them all.
const SERVICE_RESOURCES: [ApiResource; 3] = [
    mcs::SERVICE_IMPORTS,
    kubernetes::SERVICES,
    kubernetes::ENDPOINT_SLICES,
];

/// A decoded Manifest with the status of a large fleet takes about 90 KB.
const MANY_MANIFESTS: usize = 1_000;

/// The client and the caches.
pub(crate) struct Shared {
    pub(crate) client: Client,
    pub(crate) env: Env,
    pub(crate) context: Context,
    /// The `ClusterInit` gate, read by the registration and lifecycle controllers.
    pub(crate) cluster_init: bool,
    pub(crate) reserved_namespace: String,
    pub(crate) helm: helm::Helm,
    /// The Namespaces with a Team's label.
    pub(crate) team_namespaces: Cache,
    /// By plural; each kind once.
    caches: BTreeMap<String, Cache>,
}

impl Shared {
    /// Starts the informers of all controllers, enabled or not, except those for Services while none are imported.
    pub(crate) fn start(context: &Context, config: &Config) -> Self {
        let watches = Controller::ALL
            .into_iter()
            .flat_map(|it| it.registration().watches);
        let mut kinds: BTreeSet<ApiResource> = watches.collect();
        kinds.retain(|it| config.imports_services() || !SERVICE_RESOURCES.contains(it));
        let start = |resource: ApiResource| {
            let options = informer_options(&resource, config);
            (resource.plural.to_string(), context.informer(resource, options))
        };
        let caches = kinds.into_iter().map(start).collect();
        Self {
            client: context.client().clone(),
            env: context.env().clone(),
            context: context.clone(),
            cluster_init: config.cluster_init,
            reserved_namespace: config.reserved_namespace.clone(),
            helm: config.helm.clone(),
            team_namespaces: context.informer(kubernetes::NAMESPACES, CacheOptions::labels(teams::LABEL)),
            caches,
        }
    }

    /// Waits until the required caches have synced.
    pub(crate) async fn ready(&self) {
        for cache in self.caches.values() {
            if !SERVICE_RESOURCES.contains(cache.resource()) {
                cache.ready().await;
            }
        }
        self.team_namespaces.ready().await;
    }

    /// Returns the cache of a kind whose informer was started.
    pub(crate) fn cache(&self, resource: &ApiResource) -> &Cache {
        self.caches
            .get(&*resource.plural)
            .filter(|cache| cache.resource() == resource)
            .expect("every kind that controllers read is started")
    }

    /// Executes a plan and ignores its `next`, which the caller handles.
    pub(crate) async fn execute(&self, plan: Plan) -> Result<(), Error> {
        self.context.execute(plan).await.map(drop)
    }

    /// Logs and records a failed plan, unless it was merely stale; it is retried.
    pub(crate) fn report_failure(&self, object: &Value, reason: &str, error: &Error) -> Outcome {
        let metadata = &object["metadata"];
        if is_stale(error) {
            tracing::debug!(
                kind = %object["kind"], namespace = %metadata["namespace"], name = %metadata["name"],
                error = %Chain(error), "the cache was stale, retrying"
            );
        } else {
            tracing::warn!(
                kind = %object["kind"], namespace = %metadata["namespace"], name = %metadata["name"],
                error = %Chain(error), "write failed, retrying"
            );
        }
        self.context.record_error(object, reason, error);
        Outcome::Retry
    }
}

/// Returns which objects of a kind are cached, and how they are trimmed.
fn informer_options(resource: &ApiResource, config: &Config) -> CacheOptions {
    let selected = match &*resource.plural {
        "namespaces" => CacheOptions::labels(format!("{}={}", labels::CREATED_BY, labels::CREATED_BY_AGENT)),
        "secrets" => CacheOptions {
            namespace: Some(config.reserved_namespace.clone()),
            ..CacheOptions::labels(labels::REVISION)
        },
        "services" | "endpointslices" => CacheOptions::labels(labels::MULTI_CLUSTER_SERVICE_NAME),
        "payloads" => CacheOptions::namespace(payloads::NAMESPACE),
        _ => CacheOptions::default(),
    };
    let project = match &*resource.plural {
        "payloads" => crate::delivery::payloads::project,
        "subscriptions" => project_subscription,
        _ => project,
    };
    let pack_from = match &*resource.plural {
        // There is one of each for every application in every cluster, or for every revision.
        "bases" | "descriptions" | "helmreleases" | "subscriptionrevisions" | "secrets" => Some(0),
        // These are read for each cluster, so decoding them pays only on a large hub.
        "manifests" => Some(MANY_MANIFESTS),
        _ => None,
    };
    CacheOptions {
        project,
        pack_from,
        ..selected
    }
}

fn project_subscription(mut object: Value) -> Value {
    distribution::status::compact(&mut object);
    project(object)
}

/// Drops `managedFields`, which no controller reads.
fn project(mut object: Value) -> Value {
    meta::ensure_metadata(&mut object).remove("managedFields");
    object
}
