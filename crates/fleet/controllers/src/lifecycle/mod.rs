//! The ManagedCluster lifecycle controller. It turns heartbeats into a condition and a taint, and deregisters deleted
//! clusters.

mod cleanup;
pub mod deregister;
mod heartbeats;
pub mod init;
pub mod plan;

use distribution::agent_upgrade;
use fleet_api::{apps, clusters, kubernetes, labels, names, reasons};
use k8s_client::controller::{Controller, Next, Plan};
use k8s_client::{Change, Error, ListOptions, ObjectKey};
use machinery::{ApiResource, meta};
use serde_json::Value;
use tokio::time::Instant;

use crate::lifecycle::heartbeats::Heartbeats;
use crate::lifecycle::init::Init;
use crate::shared::Shared;

/// Runs the controller until the context is stopped.
pub(crate) async fn run(shared: &Shared, workers: usize) {
    let (members, heartbeats) = (shared.cache(&clusters::MANAGED_CLUSTERS), Heartbeats::default());
    // A terminating cluster waits for its last Base and Description to go, and an initializing one for its first to
    // arrive.
    let waiting = |change: &Change<()>| {
        let is_add_or_delete = change.old.is_none() || change.new.is_none();
        let mut found = members.list_namespace(&change.key.namespace);
        found.retain(|member| shared.cluster_init || (is_add_or_delete && meta::is_deleting(member)));
        found
            .iter()
            .map(|member| ObjectKey::from_object(member))
            .collect()
    };
    let controller = Controller::new("clusterlifecycle", &shared.context)
        .workers(workers)
        .watches_changes(members, |change| {
            if change.new.is_none() {
                heartbeats.forget(&change.key);
            }
            vec![change.key.clone()]
        })
        .watches_keys(shared.cache(&apps::BASES), waiting)
        .watches_keys(shared.cache(&apps::DESCRIPTIONS), waiting)
        .on_error(|key, error| {
            if let Some(cluster) = members.get_key(key) {
                shared
                    .context
                    .record_error(&cluster, reasons::FAILED_UPDATING_CLUSTER_STATUS, error);
            }
        })
        .run(|key| reconcile(shared, &heartbeats, key));
    tokio::join!(controller, cleanup::run(shared, workers));
}

/// Updates a cluster's health, then plans its deregistration if it is being deleted.
async fn reconcile(shared: &Shared, heartbeats: &Heartbeats, key: ObjectKey) -> Result<Plan, Error> {
    let members = shared.cache(&clusters::MANAGED_CLUSTERS);
    let Some(cluster) = members.get_key(&key) else {
        return Ok(Plan::default());
    };
    let list_cached = |resource| shared.cache(resource).list_namespace(&key.namespace);
    let (bases, descriptions);
    let init = if shared.cluster_init {
        (bases, descriptions) = (list_cached(&apps::BASES), list_cached(&apps::DESCRIPTIONS));
        Init::On {
            bases: &bases,
            descriptions: &descriptions,
        }
    } else {
        Init::Off
    };
    let health = plan::plan(&plan::View {
        cluster: &cluster,
        now: shared.env.now(),
        heartbeat_age: heartbeats.age(&key, plan::last_heartbeat(&cluster), Instant::now()),
        init,
    });
    let next = shared.context.execute(health).await?;
    let Some(cluster) = members.get_key(&key) else {
        return Ok(Plan::default());
    };
    if !meta::is_deleting(&cluster) || !meta::has_finalizer(&cluster, deregister::FINALIZER) {
        return Ok(Plan {
            next,
            ..Plan::default()
        });
    }
    let mut deregistration = deregister::plan(&snapshot(shared, &key, &cluster).await?);
    // Keep checking the heartbeat while deregistration is blocked, because its timeout ends the wait for a dead agent.
    if matches!(deregistration.next, Next::Blocked(_)) {
        deregistration.next = next;
    }
    Ok(deregistration)
}

/// Reads the input for a deregistration. That is rare, so the objects are fetched individually rather than watched.
async fn snapshot(shared: &Shared, key: &ObjectKey, cluster: &Value) -> Result<deregister::View, Error> {
    let client = &shared.client;
    let namespace = client
        .get_opt(&kubernetes::NAMESPACES, None, &key.namespace)
        .await?;
    // Take the cluster ID from the namespace, because the member could put another cluster's ID on its ManagedCluster.
    let id = namespace
        .as_ref()
        .and_then(|it| meta::label(it, labels::CLUSTER_ID));
    let name = id.map(names::for_cluster);
    let get_for_cluster = async |resource: &ApiResource| match &name {
        Some(name) => client.get_opt(resource, None, name).await,
        None => Ok(None),
    };
    let cache = |resource: &ApiResource| shared.cache(resource).list_namespace(&key.namespace);
    let cached = cache(&clusters::MANAGED_CLUSTERS);
    let is_only_cluster = cached.len() <= 1;
    let (mut access, mut remaining, mut subscriptions) = (Vec::new(), Vec::new(), Vec::new());
    if (deregister::is_expelled(cluster) || deregister::keeps_objects(cluster)) && is_only_cluster {
        let cluster_namespace = Some(key.namespace.as_str());
        let list = async |resource: ApiResource| -> Result<Vec<(ApiResource, Value)>, Error> {
            let found = client
                .list_all(&resource, cluster_namespace, &ListOptions::default())
                .await?
                .items;
            Ok(found
                .into_iter()
                .map(|object| (resource.clone(), object))
                .collect())
        };
        for resource in [kubernetes::SERVICE_ACCOUNTS, kubernetes::ROLE_BINDINGS] {
            access.extend(list(resource).await?);
        }
        // Delete its bootstrap tokens too, so that it cannot rejoin on its own.
        let cluster_name = namespace
            .as_ref()
            .and_then(|it| meta::label(it, labels::CLUSTER_NAME));
        if let Some(cluster_name) = cluster_name.filter(|_| deregister::is_expelled(cluster)) {
            let selector = ListOptions::labels(format!("{}={cluster_name}", labels::CLUSTER_NAME));
            let tokens = client
                .list_all(&kubernetes::SECRETS, Some("kube-system"), &selector)
                .await?
                .items;
            let tokens = tokens
                .into_iter()
                .filter(|it| it["type"] == "bootstrap.kubernetes.io/token");
            access.extend(tokens.map(|token| (kubernetes::SECRETS, token)));
        }
        // The default ServiceAccount is recreated as long as the namespace exists, and has no permissions.
        access.retain(|(_, object)| meta::name(object) != "default");
        for resource in [
            apps::HELM_RELEASES,
            kubernetes::SECRETS,
            kubernetes::ENDPOINT_SLICES,
            kubernetes::EVENTS,
        ] {
            remaining.extend(list(resource).await?);
        }
        // Objects without finalizers are deleted with the namespace.
        remaining.retain(|(_, object)| meta::finalizers(object).next().is_some());
        for resource in [apps::BASES, apps::DESCRIPTIONS] {
            remaining.extend(list(resource).await?);
        }
        subscriptions = shared.cache(&apps::SUBSCRIPTIONS).list();
    }
    let upgrades = shared
        .cache(&apps::SUBSCRIPTIONS)
        .list_namespace(names::SYSTEM_NAMESPACE);
    let withdraw = |it| agent_upgrade::withdraw(it, id.unwrap_or_default(), &shared.reserved_namespace);
    Ok(deregister::View {
        withdrawals: upgrades.iter().map(|it| &**it).flat_map(withdraw).collect(),
        access,
        remaining,
        subscriptions,
        cluster: cluster.clone(),
        is_only_cluster,
        namespace,
        bases: cache(&apps::BASES),
        descriptions: cache(&apps::DESCRIPTIONS),
        request: get_for_cluster(&clusters::REGISTRATION_REQUESTS).await?,
        role: get_for_cluster(&kubernetes::CLUSTER_ROLES).await?,
        binding: get_for_cluster(&kubernetes::CLUSTER_ROLE_BINDINGS).await?,
        credential: client
            .get_opt(
                &kubernetes::SECRETS,
                Some(&key.namespace),
                names::CHILD_DEPLOYER_SECRET,
            )
            .await?,
    })
}
