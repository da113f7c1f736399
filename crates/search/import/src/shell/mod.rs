//! The three controllers: their informers, and the execution of their plans.

mod lifecycles;
mod policies;
mod provision;

use std::sync::Arc;
use std::time::Duration;

use k8s_client::controller::{Action, Context, Controller, Index, Plan};
use k8s_client::{Cache, CacheOptions, Discovery, Error};
use machinery::{ApiResource, meta};
use search_api::{IMPORT_POLICIES, LIFECYCLES, MANAGED_CLUSTERS, PEDIA_CLUSTERS};
use serde_json::Value;
use tokio::time::Instant;

use crate::{Config, account, members, policy};

/// Concurrent reconciles per controller.
const WORKERS: usize = 5;
/// The retry delay after a missing resource or permission.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// How long discovery and a successful permission check are cached.
const CACHE_TTL: Duration = Duration::from_mins(1);

/// State shared by the controllers.
struct SharedState {
    config: Config,
    context: Context,
    policies: Cache,
    lifecycles: Cache,
    clusters: Cache,
    discovery: tokio::sync::Mutex<Option<(Instant, Discovery)>>,
}

pub(crate) async fn run(config: Config, context: Context) {
    let informer = |resource, project: fn(Value) -> Value| {
        context.informer(
            resource,
            CacheOptions {
                project,
                ..CacheOptions::default()
            },
        )
    };
    let state = SharedState {
        config,
        context: context.clone(),
        policies: informer(IMPORT_POLICIES, without_managed_fields),
        lifecycles: informer(LIFECYCLES, without_managed_fields),
        clusters: informer(PEDIA_CLUSTERS, strip_volatile_fields),
        discovery: tokio::sync::Mutex::default(),
    };
    let members = async {
        if config.import_members && fleet_is_installed(&context).await {
            import_members(&state, informer(MANAGED_CLUSTERS, members::strip_unused_fields)).await;
        }
    };
    futures::future::join3(policies::run(&state), lifecycles::run(&state), members).await;
}

/// Waits until the ManagedCluster CRD is installed, and returns `false` on shutdown. Search can run without a fleet,
/// so this polls quietly. An informer would log warnings about the missing resource.
async fn fleet_is_installed(context: &Context) -> bool {
    let first_page = k8s_client::ListOptions {
        limit: 1,
        ..k8s_client::ListOptions::default()
    };
    let installed = async {
        loop {
            match context.client().list(&MANAGED_CLUSTERS, None, &first_page).await {
                Err(error) if error.api().is_none_or(|it| it.code == 404) => {
                    tokio::time::sleep(RETRY_DELAY).await
                }
                Ok(_) | Err(_) => return,
            }
        }
    };
    context.stop().run_until_cancelled(installed).await.is_some()
}

async fn import_members(state: &SharedState, managed: Cache) {
    let by_member = Index::new(&state.clusters, members::member_of);
    Controller::new("member-import", &state.context)
        .workers(WORKERS)
        .reconciles(&managed)
        .watches_changes(&state.clusters, |change| {
            by_member.catch_up();
            change.states().flat_map(members::member_of).collect()
        })
        .run(|key| {
            let (member, clusters) = (managed.get_key(&key), by_member.find(&key));
            let plan = members::plan(&key, member.as_deref(), &clusters, |name| {
                state.clusters.get(None, name)
            });
            async { Ok(plan) }
        })
        .await;
}

fn without_managed_fields(mut object: Value) -> Value {
    meta::ensure_metadata(&mut object).remove("managedFields");
    object
}

/// Strips the PediaCluster fields that change with every status update.
fn strip_volatile_fields(mut object: Value) -> Value {
    meta::ensure_metadata(&mut object).remove("resourceVersion");
    account::keep_only_auth_errors(&mut object);
    without_managed_fields(object)
}

impl SharedState {
    /// Resolves a policy's resource through discovery.
    async fn resolve_resource(
        &self,
        group: &str,
        name: &str,
        versions: &[String],
    ) -> Result<Result<ApiResource, String>, Error> {
        let find = |discovery: &Discovery| {
            policy::find_resource(discovery, group, name, versions).ok_or_else(|| {
                let versions = if versions.is_empty() {
                    String::new()
                } else {
                    format!(" in {}", versions.join(" or "))
                };
                format!(
                    "the API server does not serve {}{versions}",
                    policy::qualified_name(group, name)
                )
            })
        };
        let mut cached = self.discovery.lock().await;
        if let Some((read_at, discovery)) = &*cached {
            let resolved = find(discovery);
            let ttl = if resolved.is_ok() { CACHE_TTL } else { RETRY_DELAY };
            if read_at.elapsed() < ttl {
                return Ok(resolved);
            }
        }
        let discovery = self.context.client().discover().await?;
        let resolved = find(&discovery);
        *cached = Some((Instant::now(), discovery));
        Ok(resolved)
    }
}

/// Plans the cleanup of an object that is gone or being deleted. Clusterpedia's finalizer is not needed here, so it is
/// removed if present, and never added.
fn plan_finalizer_removal(resource: &ApiResource, object: Option<Arc<Value>>, finalizer: &str) -> Plan {
    Plan::from_iter(object.and_then(|it| Action::remove_finalizer(resource, &it, finalizer)))
}
