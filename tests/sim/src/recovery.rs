//! A step of the [pause scenario](super::pause): the hub loses what it has sent to a cluster, and a recovery holds what it
//! sends instead.

use application::recovery::Recovery;
use fleet_api::annotations::DETACHED;
use fleet_api::apps::{DESCRIPTIONS, HELM_RELEASES};
use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::kubernetes::SECRETS;
use fleet_api::names::SYSTEM_NAMESPACE;
use fleet_api::recovery::{LOST, OPEN_SECRET, RECOVERED, UNLISTED};
use fleet_client::Hub;
use k8s_client::ListOptions;
use machinery::meta;
use serde_json::json;

use super::run::{Run, error_text};
use super::world::{HUB, key_of};

/// Opens a recovery for a cluster, and deletes its Descriptions and HelmReleases without a word to its deployer.
pub(crate) async fn lose(run: &Run<'_>, namespace: &str, cluster: &str) -> Result<(), String> {
    run.trace.line(cluster, "is in a recovery");
    run.create(
        &SECRETS,
        Some(SYSTEM_NAMESPACE),
        &json!({"metadata": {"name": OPEN_SECRET}}),
    )
    .await?;
    let marks = json!({"metadata": {"annotations": {RECOVERED: "sim", LOST: UNLISTED}}});
    run.patch(&MANAGED_CLUSTERS, Some(namespace), cluster, &marks)
        .await?;
    // A real recovery creates the ManagedCluster with these, so no cache lacks them.
    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    let detached = json!({"metadata": {"finalizers": [], "annotations": {DETACHED: "true"}}});
    let mut lost = Vec::new();
    for resource in [HELM_RELEASES, DESCRIPTIONS] {
        let listed = run
            .admin
            .list_all(&resource, Some(namespace), &ListOptions::default())
            .await;
        for object in listed.map_err(|it| error_text(&it))?.items {
            run.patch(&resource, Some(namespace), meta::name(&object), &detached)
                .await?;
            run.trace
                .with_world(|it| it.allow_manual_change(HUB, key_of(&object)));
            lost.push((resource.clone(), meta::name(&object).to_owned()));
        }
    }
    for (resource, name) in &lost {
        run.delete(resource, Some(namespace), name).await?;
    }
    Ok(())
}

/// Releases what waits, which must be something, and closes the recovery.
pub(crate) async fn finish(run: &Run<'_>, namespace: &str, cluster: &str) -> Result<(), String> {
    let hub = Hub::from_client(run.admin.clone());
    let recovery = Recovery::read(&hub)
        .await
        .map_err(|it| it.to_string())?
        .unwrap_or_default();
    if recovery.held.is_empty() {
        return Err(format!("the recovery holds nothing in {cluster}"));
    }
    for held in &recovery.held {
        held.release(&hub).await.map_err(|it| it.to_string())?;
    }
    recovery.close(&hub).await.map_err(|it| it.to_string())?;
    // Here the new Descriptions have the names of the lost ones.
    let unmarked = json!({"metadata": {"annotations": {LOST: null}}});
    run.patch(&MANAGED_CLUSTERS, Some(namespace), cluster, &unmarked)
        .await
}
