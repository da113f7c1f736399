//! What all controllers of a process share: the runtime's context, and the informers that start with it.

use std::collections::BTreeMap;
use std::time::Duration;

use api::{apps, clusters, kubernetes, labels, mcs, payloads, rollouts};
use clock::Env;
use kubeio::controller::{Context, Plan, is_stale};
use kubeio::{Cache, CacheOptions, Client, Error, ListOptions, Outcome};
use machinery::{ApiResource, meta};
use runtime::Chain;
use serde_json::Value;

use crate::config::Config;

/// What only services across clusters need, and may not be there on a parent that was prepared for less.
const OF_SERVICES: [ApiResource; 3] = [
    mcs::SERVICE_IMPORTS,
    kubernetes::SERVICES,
    kubernetes::ENDPOINT_SLICES,
];

/// How long payloads, which a parent may not know that was prepared for less, are waited for.
const PAYLOADS_DEADLINE: Duration = Duration::from_secs(5);

/// The client and the caches.
pub(crate) struct Shared {
    pub(crate) client: Client,
    pub(crate) env: Env,
    pub(crate) context: Context,
    /// The gate `ClusterInit`: approval and life cycle read it.
    pub(crate) cluster_init: bool,
    pub(crate) helm: helm::Helm,
    /// By plural; each kind once.
    caches: BTreeMap<String, Cache>,
}

impl Shared {
    /// Starts to fill every cache.
    pub(crate) fn start(context: &Context, config: &Config) -> Self {
        let dedicated = format!("{}={}", labels::CREATED_BY, labels::CREATED_BY_AGENT);
        let kinds = [
            (apps::SUBSCRIPTIONS, CacheOptions::default()),
            (apps::BASES, CacheOptions::default()),
            (apps::DESCRIPTIONS, CacheOptions::default()),
            (apps::MANIFESTS, CacheOptions::default()),
            (apps::HELM_CHARTS, CacheOptions::default()),
            (apps::HELM_RELEASES, CacheOptions::default()),
            (apps::GLOBALIZATIONS, CacheOptions::default()),
            (apps::LOCALIZATIONS, CacheOptions::default()),
            (apps::FEED_INVENTORIES, CacheOptions::default()),
            (clusters::MANAGED_CLUSTERS, CacheOptions::default()),
            (clusters::REGISTRATION_REQUESTS, CacheOptions::default()),
            (kubernetes::NAMESPACES, CacheOptions::labels(dedicated)),
            (rollouts::ROLLOUTS, CacheOptions::default()),
            (
                kubernetes::SECRETS,
                CacheOptions {
                    namespace: Some(config.reserved_namespace.clone()),
                    ..CacheOptions::labels(labels::REVISION)
                },
            ),
        ];
        let marked = CacheOptions::labels(labels::MULTI_CLUSTER_SERVICE_NAME);
        let of_services = OF_SERVICES.map(|resource| {
            let all = resource == mcs::SERVICE_IMPORTS;
            (
                resource,
                if all {
                    CacheOptions::default()
                } else {
                    marked.clone()
                },
            )
        });
        let payloads = CacheOptions::namespace(payloads::NAMESPACE);
        let kinds = kinds.into_iter().chain([(payloads::PAYLOADS, payloads)]);
        let start = |(resource, options): (ApiResource, CacheOptions)| {
            let project = projection(&resource);
            let options = CacheOptions { project, ..options };
            (resource.plural.to_string(), context.informer(resource, options))
        };
        let of_services = of_services.into_iter().filter(|_| config.imports_services());
        let caches = kinds.chain(of_services).map(start).collect();
        Self {
            client: context.client().clone(),
            env: context.env().clone(),
            context: context.clone(),
            cluster_init: config.cluster_init,
            helm: config.helm.clone(),
            caches,
        }
    }

    /// Waits until every first list is in that the controllers need in any case.
    pub(crate) async fn ready(&self) {
        for cache in self.caches.values() {
            let wanted = if *cache.resource() == rollouts::ROLLOUTS {
                self.knows_rollouts().await
            } else {
                !OF_SERVICES.contains(cache.resource()) && *cache.resource() != payloads::PAYLOADS
            };
            if wanted {
                cache.ready().await;
            }
        }
        let payloads = self.cache(&payloads::PAYLOADS).ready();
        if tokio::time::timeout(PAYLOADS_DEADLINE, payloads).await.is_err() {
            tracing::warn!(
                "cannot read Payloads, so large objects are delivered inline; apply the output of `tombolo \
                 install` again"
            );
        }
    }

    /// Whether there may be Rollouts: a parent that was prepared for less has none. Once it has, the cache tells.
    async fn knows_rollouts(&self) -> bool {
        let one = ListOptions {
            limit: 1,
            ..ListOptions::default()
        };
        match self.client.list(&rollouts::ROLLOUTS, None, &one).await {
            Err(error) if error.is_not_found() || error.is_forbidden() => {
                tracing::warn!(
                    error = %Chain(&error),
                    "cannot read Rollouts, assuming that there are none; apply the output of `tombolo \
                     install` to the hub cluster"
                );
                false
            }
            Ok(_) | Err(_) => true,
        }
    }

    /// The cache of a kind that was started.
    pub(crate) fn cache(&self, resource: &ApiResource) -> &Cache {
        self.caches
            .get(&*resource.plural)
            .filter(|cache| cache.resource() == resource)
            .expect("every kind that controllers read is started")
    }

    /// Executes a plan whose `next` is the caller's business.
    pub(crate) async fn carry_out(&self, plan: Plan) -> Result<(), Error> {
        self.context.execute(plan).await.map(drop)
    }

    /// Logs and records a failed plan, unless it was merely stale; it is retried.
    pub(crate) fn failed(&self, about: &Value, reason: &str, error: &Error) -> Outcome {
        let metadata = &about["metadata"];
        if is_stale(error) {
            tracing::debug!(
                kind = %about["kind"], namespace = %metadata["namespace"], name = %metadata["name"],
                error = %Chain(error), "planned from an old state, trying again"
            );
        } else {
            tracing::warn!(
                kind = %about["kind"], namespace = %metadata["namespace"], name = %metadata["name"],
                error = %Chain(error), "write failed, retrying"
            );
        }
        self.context.record_error(about, reason, error);
        Outcome::Retry
    }
}

/// Which fields of a kind are kept.
fn projection(resource: &ApiResource) -> fn(Value) -> Value {
    if *resource == payloads::PAYLOADS {
        project_payload
    } else {
        project
    }
}

/// That a piece is there is all that is asked.
fn project_payload(mut object: Value) -> Value {
    if let Some(object) = object.as_object_mut() {
        object.remove("spec");
    }
    project(object)
}

/// Leaves out what nothing here reads.
fn project(mut object: Value) -> Value {
    meta::ensure_metadata(&mut object).remove("managedFields");
    object
}
