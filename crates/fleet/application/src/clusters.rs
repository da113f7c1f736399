//! Labels, cordons and uncordons a member cluster, which decides where applications are placed.

use fleet_api::clusters::{MANAGED_CLUSTERS, ManagedCluster, is_cordoned};
use fleet_api::reasons::TAINT_CORDONED;
use fleet_client::Hub;
use fleet_client::resolve::ObjectRef;
use k8s_client::Patch;
use machinery::meta;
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

/// Returns whether it changed anything.
async fn set_taint(hub: &Hub, mut cluster: Value, desired: Scheduling) -> Result<bool, k8s_client::Error> {
    let (mut attempts, should_cordon) = (1, desired == Scheduling::Cordoned);
    while is_cordoned(&cluster) != should_cordon {
        let mut taints: Vec<Value> = ManagedCluster::view(&cluster).spec().taints().as_slice().to_vec();
        taints.retain(|taint| taint["key"] != TAINT_CORDONED);
        taints.extend(should_cordon.then(|| json!({"key": TAINT_CORDONED, "effect": "NoSchedule"})));
        let version = meta::resource_version(&cluster);
        let body = json!({"metadata": {"resourceVersion": version}, "spec": {"taints": taints}});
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

/// Asks the observer if new labels of these ManagedClusters would delete data in them.
///
/// # Errors
/// Returns an [`Error`] if the hub cannot be read or the observer declines.
pub async fn confirm_labels(
    hub: &Hub,
    clusters: &[&Value],
    changes: &MetadataChanges,
    existing: ExistingValues,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    if !observer.asks() {
        return Ok(());
    }
    let subscriptions = applied::subscriptions(hub, None).await?;
    let mut data_loss = DataLoss::new(&subscriptions);
    for live in clusters {
        data_loss.write(Some(live), &changes.relabeled(live, existing));
    }
    data_loss.confirm(hub, observer).await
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
