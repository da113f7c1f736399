//! The life of a ManagedCluster: heartbeats become a condition and a taint; a deleted one leaves the fleet.

mod cleanup;
mod heard;
pub mod init;
pub mod leave;
pub mod plan;

use api::{apps, clusters, kubernetes, labels, names, reasons};
use kubeio::controller::{Controller, Next, Plan};
use kubeio::{Change, Error, ListOptions, ObjectKey};
use machinery::{ApiResource, meta};
use serde_json::Value;
use tokio::time::Instant;

use crate::lifecycle::heard::Heard;
use crate::lifecycle::init::Init;
use crate::shared::Shared;

/// Runs the controller until the context is stopped.
pub(crate) async fn run(shared: &Shared, workers: usize) {
    let (members, heard) = (shared.cache(&clusters::MANAGED_CLUSTERS), Heard::default());
    // Whoever leaves waits for the last of these, whoever begins for the first.
    let waiting = |change: &Change| {
        let comes_or_goes = change.old.is_none() || change.new.is_none();
        let mut found = members.list_namespace(&change.key.namespace);
        found.retain(|member| shared.cluster_init || (comes_or_goes && meta::is_deleting(member)));
        found.iter().map(|member| ObjectKey::of(member)).collect()
    };
    let controller = Controller::new("clusterlifecycle", &shared.context)
        .workers(workers)
        .watches_changes(members, |change| {
            if change.new.is_none() {
                heard.forget(&change.key);
            }
            vec![change.key.clone()]
        })
        .watches_changes(shared.cache(&apps::BASES), waiting)
        .watches_changes(shared.cache(&apps::DESCRIPTIONS), waiting)
        .on_error(|key, error| {
            if let Some(cluster) = members.get_key(key) {
                shared
                    .context
                    .record_error(&cluster, reasons::FAILED_UPDATING_CLUSTER_STATUS, error);
            }
        })
        .run(|key| reconcile(shared, &heard, key));
    tokio::join!(controller, cleanup::run(shared, workers));
}

/// Writes a cluster's health, then plans its departure from the result.
async fn reconcile(shared: &Shared, heard: &Heard, key: ObjectKey) -> Result<Plan, Error> {
    let members = shared.cache(&clusters::MANAGED_CLUSTERS);
    let Some(cluster) = members.get_key(&key) else {
        return Ok(Plan::default());
    };
    let of_namespace = |resource| shared.cache(resource).list_namespace(&key.namespace);
    let (bases, descriptions);
    let init = if shared.cluster_init {
        (bases, descriptions) = (of_namespace(&apps::BASES), of_namespace(&apps::DESCRIPTIONS));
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
        report_age: heard.age(&key, plan::report(&cluster), Instant::now()),
        init,
    });
    let next = shared.context.execute(health).await?;
    let Some(cluster) = members.get_key(&key) else {
        return Ok(Plan::default());
    };
    if !meta::is_deleting(&cluster) || !meta::has_finalizer(&cluster, leave::FINALIZER) {
        return Ok(Plan {
            next,
            ..Plan::default()
        });
    }
    let mut departure = leave::plan(&snapshot(shared, &key, &cluster).await?);
    // While a departure waits, the heartbeat still counts: it is what ends waiting for a dead agent.
    if matches!(departure.next, Next::Blocked(_)) {
        departure.next = next;
    }
    Ok(departure)
}

/// What a departure has to know. These are rare, so the objects are asked for one by one and not watched.
async fn snapshot(shared: &Shared, key: &ObjectKey, cluster: &Value) -> Result<leave::View, Error> {
    let client = &shared.client;
    let namespace = client
        .get_opt(&kubernetes::NAMESPACES, None, &key.namespace)
        .await?;
    // Whose rights go is the namespace's to say: the child could name another on its ManagedCluster.
    let id = namespace
        .as_ref()
        .and_then(|it| meta::label(it, labels::CLUSTER_ID));
    let name = id.map(names::for_cluster);
    let of_cluster = async |resource: &ApiResource| match &name {
        Some(name) => client.get_opt(resource, None, name).await,
        None => Ok(None),
    };
    let cache = |resource: &ApiResource| shared.cache(resource).list_namespace(&key.namespace);
    let others = cache(&clusters::MANAGED_CLUSTERS);
    let alone = others.len() <= 1;
    let (mut granted, mut left, mut subscriptions) = (Vec::new(), Vec::new(), Vec::new());
    if (leave::is_expelled(cluster) || leave::keeps_objects(cluster)) && alone {
        let home = Some(key.namespace.as_str());
        let list = async |resource: ApiResource| -> Result<Vec<(ApiResource, Value)>, Error> {
            let found = client
                .list_all(&resource, home, &ListOptions::default())
                .await?
                .items;
            Ok(found
                .into_iter()
                .map(|object| (resource.clone(), object))
                .collect())
        };
        for resource in [kubernetes::SERVICE_ACCOUNTS, kubernetes::ROLE_BINDINGS] {
            granted.extend(list(resource).await?);
        }
        // Nor does it come back by itself.
        let named = namespace
            .as_ref()
            .and_then(|it| meta::label(it, labels::CLUSTER_NAME));
        if let Some(named) = named.filter(|_| leave::is_expelled(cluster)) {
            let own = ListOptions::labels(format!("{}={named}", labels::CLUSTER_NAME));
            let tokens = client
                .list_all(&kubernetes::SECRETS, Some("kube-system"), &own)
                .await?
                .items;
            let tokens = tokens
                .into_iter()
                .filter(|it| it["type"] == "bootstrap.kubernetes.io/token");
            granted.extend(tokens.map(|token| (kubernetes::SECRETS, token)));
        }
        // Each namespace gets this one again as long as it is there; nobody gave it anything.
        granted.retain(|(_, object)| meta::name(object) != "default");
        for resource in [
            apps::HELM_RELEASES,
            kubernetes::SECRETS,
            kubernetes::ENDPOINT_SLICES,
            kubernetes::EVENTS,
        ] {
            left.extend(list(resource).await?);
        }
        // What nobody holds goes with the namespace.
        left.retain(|(_, object)| meta::finalizers(object).next().is_some());
        for resource in [apps::BASES, apps::DESCRIPTIONS] {
            left.extend(list(resource).await?);
        }
        subscriptions = shared.cache(&apps::SUBSCRIPTIONS).list();
    }
    Ok(leave::View {
        granted,
        left,
        subscriptions,
        cluster: cluster.clone(),
        alone,
        namespace,
        bases: cache(&apps::BASES),
        descriptions: cache(&apps::DESCRIPTIONS),
        request: of_cluster(&clusters::REGISTRATION_REQUESTS).await?,
        role: of_cluster(&kubernetes::CLUSTER_ROLES).await?,
        binding: of_cluster(&kubernetes::CLUSTER_ROLE_BINDINGS).await?,
        credential: client
            .get_opt(
                &kubernetes::SECRETS,
                Some(&key.namespace),
                names::CHILD_DEPLOYER_SECRET,
            )
            .await?,
    })
}
