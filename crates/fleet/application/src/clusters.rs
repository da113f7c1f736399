//! Labels, cordons and uncordons a member cluster, which decides where applications are placed.

use fleet_api::apps::Subscription;
use fleet_api::clusters::{MANAGED_CLUSTERS, ManagedCluster, is_cordoned};
use fleet_api::reasons::TAINT_CORDONED;
use fleet_client::Hub;
use fleet_client::resolve::ObjectRef;
use k8s_client::Patch;
use machinery::meta;
use placement::explain::examples;
use placement::preview::Preview;
use serde_json::{Value, json};

use crate::data_loss::DataLoss;
use crate::metadata::{Edited, ExistingValues, MetadataChanges, MetadataField};
use crate::{Error, Observer, applied};

/// The number of attempts to write taints, which may conflict with heartbeats.
const MAX_ATTEMPTS: u32 = 5;

/// Whether a cluster gets new Subscriptions and replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scheduling {
    Cordoned,
    Uncordoned,
}

/// Cordons or uncordons a ManagedCluster. Returns whether that changed anything.
///
/// # Errors
/// Returns an [`Error`] if the hub rejects the update.
pub async fn set_scheduling(hub: &Hub, cluster: &Value, desired: Scheduling) -> Result<bool, Error> {
    let changed = set_taint(hub, cluster.clone(), desired).await;
    changed.map_err(Error::hub(format!(
        "cannot change the taints of cluster {:?}",
        meta::name(cluster)
    )))
}

fn taints(cluster: &Value, desired: Scheduling) -> Vec<Value> {
    let mut taints = ManagedCluster::view(cluster).spec().taints().as_slice().to_vec();
    taints.retain(|taint| taint["key"] != TAINT_CORDONED);
    taints.extend(
        (desired == Scheduling::Cordoned).then(|| json!({"key": TAINT_CORDONED, "effect": "NoSchedule"})),
    );
    taints
}

/// Returns a ManagedCluster as it is once it is cordoned or uncordoned.
pub fn with_scheduling(cluster: &Value, desired: Scheduling) -> Value {
    let mut after = cluster.clone();
    after["spec"]["taints"] = taints(cluster, desired).into();
    after
}

/// Returns whether it changed anything.
async fn set_taint(hub: &Hub, mut cluster: Value, desired: Scheduling) -> Result<bool, k8s_client::Error> {
    let (mut attempts, should_cordon) = (1, desired == Scheduling::Cordoned);
    while is_cordoned(&cluster) != should_cordon {
        let version = meta::resource_version(&cluster);
        let body =
            json!({"metadata": {"resourceVersion": version}, "spec": {"taints": taints(&cluster, desired)}});
        match patch(hub, &cluster, &body).await {
            Err(error) if error.is_conflict() && attempts < MAX_ATTEMPTS => attempts += 1,
            outcome => return outcome.map(|_| true),
        }
        cluster = hub
            .client
            .get(
                &MANAGED_CLUSTERS,
                Some(meta::namespace(&cluster)),
                meta::name(&cluster),
            )
            .await?;
    }
    Ok(false)
}

async fn patch(hub: &Hub, cluster: &Value, body: &Value) -> Result<Value, k8s_client::Error> {
    let (namespace, name) = (Some(meta::namespace(cluster)), meta::name(cluster));
    hub.client
        .patch(&MANAGED_CLUSTERS, namespace, name, None, Patch::Merge, body)
        .await
}

/// Asks the observer if an edit of these ManagedClusters would make the scheduler delete data in any cluster.
///
/// # Errors
/// Returns an [`Error`] if the hub cannot be read or the observer declines.
pub async fn confirm_edit(
    hub: &Hub,
    clusters: &[&Value],
    edited: impl Fn(&Value) -> Value,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    if !observer.asks() {
        return Ok(());
    }
    let subscriptions = applied::subscriptions(hub, None).await?;
    let mut data_loss = DataLoss::new(&subscriptions);
    for live in clusters {
        data_loss.write(Some(live), &edited(live));
    }
    data_loss.confirm(hub, observer).await
}

/// Describes the Subscriptions that the scheduler binds to another cluster, or to none, once a ManagedCluster is deleted.
///
/// # Errors
/// Returns an [`Error`] if the hub cannot be read.
pub async fn replacements(hub: &Hub, removed: &Value) -> Result<Vec<String>, Error> {
    let (subscriptions, key) = (
        applied::subscriptions(hub, None).await?,
        meta::namespaced_name(removed),
    );
    let tenancy = fleet_client::teams::tenancy(&hub.client).await?;
    let clusters = fleet_client::clusters::list(hub, "").await?;
    let scheduler = Preview::new(
        &subscriptions,
        clusters.iter().filter(|it| meta::namespaced_name(it) != key),
        &tenancy,
    );
    let describe = |subscription: &Value| {
        let before = Subscription::view(subscription).status().binding_clusters();
        let after = before.contains(&key).then(|| scheduler.bound(subscription))?;
        let new = after
            .iter()
            .filter(|it| !before.contains(it))
            .filter_map(|it| it.rsplit('/').next());
        let outcome = match Vec::from_iter(new.map(str::to_owned)) {
            _ if after.is_empty() => "has no other cluster".to_owned(),
            new if new.is_empty() => return None,
            new => format!("starts in {} instead, without its data", examples(&new)),
        };
        Some(format!(
            "Subscription {} {outcome}",
            meta::namespaced_name(subscription)
        ))
    };
    Ok(subscriptions.iter().filter_map(describe).collect())
}

/// Sets and removes labels of a ManagedCluster.
///
/// # Errors
/// Returns an [`Error`] if it has a value that may not be replaced, or the hub rejects the update.
pub async fn label(
    hub: &Hub,
    cluster: &Value,
    changes: &MetadataChanges,
    existing: ExistingValues,
) -> Result<Edited, Error> {
    let object = ObjectRef {
        resource: MANAGED_CLUSTERS,
        namespace: Some(meta::namespace(cluster).to_owned()),
        name: meta::name(cluster).to_owned(),
    };
    changes.write(hub, &object, MetadataField::Labels, existing).await
}
