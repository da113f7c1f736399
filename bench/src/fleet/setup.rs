//! Fills an embedded hub that has no agents.

use std::time::{Duration, Instant};

use anyhow::ensure;
use bytes::Bytes;
use fleet_api::teams::FEATURE;
use fleet_api::{apps, clusters, kubernetes};
use http::Method;
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use super::data;
use crate::client::Client;
use crate::phases::each;

pub(crate) const JSON: &str = "application/json";

/// Creates clusters that stay ready.
pub(crate) async fn add_clusters(clients: &[Client], count: usize) -> anyhow::Result<()> {
    create(clients, kubernetes::NAMESPACES, count, |index| {
        let cluster = data::cluster(index);
        let labels = json!({fleet_api::labels::CREATED_BY: fleet_api::labels::CREATED_BY_AGENT, fleet_api::labels::CLUSTER_ID: clusters::ManagedCluster::view(&cluster).spec().cluster_id(), fleet_api::labels::CLUSTER_NAME: meta::name(&cluster)});
        json!({"metadata": {"name": meta::namespace(&cluster), "labels": labels}})
    })
    .await?;
    create(clients, clusters::MANAGED_CLUSTERS, count, data::cluster).await?;
    patch_cluster_status(clients, count, |cluster| {
        json!({
            "conditions": cluster["status"]["conditions"], "features": [FEATURE], "heartbeatFrequencySeconds": 3_600,
            "lastObservedTime": machinery::conditions::time(clock::Env::system().now()),
        })
    })
    .await
}

/// Merges fields into the status of the clusters of [`add_clusters`].
pub(crate) async fn patch_cluster_status(
    clients: &[Client],
    count: usize,
    status: impl Fn(&Value) -> Value + Copy + Send + Sync + 'static,
) -> anyhow::Result<()> {
    each(clients, 0..count, move |index| {
        let cluster = data::cluster(index);
        let path =
            clusters::MANAGED_CLUSTERS.path(Some(meta::namespace(&cluster)), Some(meta::name(&cluster)));
        let patch = json!({"status": status(&cluster)});
        (
            Method::PATCH,
            format!("{path}/status"),
            "application/merge-patch+json",
            patch.to_string().into(),
        )
    })
    .await
}

pub(crate) async fn create(
    clients: &[Client],
    resource: ApiResource,
    count: usize,
    fields: impl Fn(usize) -> Value + Copy + Send + Sync + 'static,
) -> anyhow::Result<()> {
    each(clients, 0..count, move |index| {
        let mut object = json!({"apiVersion": resource.api_version(), "kind": resource.kind});
        machinery::patch::merge_patch(&mut object, &fields(index));
        let path = resource.path(object["metadata"]["namespace"].as_str(), None);
        (Method::POST, path, JSON, object.to_string().into())
    })
    .await
}

/// Returns the number of Descriptions, or 0 if there is only one.
pub(crate) async fn count_descriptions(client: &mut Client) -> anyhow::Result<u64> {
    let path = format!("{}?limit=1", apps::DESCRIPTIONS.path(None, None));
    let page: Value = serde_json::from_slice(&client.call(Method::GET, &path, JSON, Bytes::new()).await?)?;
    Ok(page["metadata"]["remainingItemCount"]
        .as_u64()
        .map_or(0, |it| it + 1))
}

/// Waits until there are so many Descriptions.
pub(crate) async fn wait_for_descriptions(client: &mut Client, expected: usize) -> anyhow::Result<()> {
    let start = Instant::now();
    loop {
        let found = count_descriptions(client).await?;
        if found == expected as u64 {
            return Ok(());
        }
        ensure!(
            start.elapsed() < Duration::from_mins(30),
            "{found} of {expected} Descriptions exist"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
