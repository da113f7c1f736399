//! The longer intervals of a metered link.

use std::time::Duration;

use fleet_api::clusters::{MANAGED_CLUSTERS, ManagedCluster};
use fleet_api::proxies::{METERED_ANNOTATION, METERED_FEATURE};
use serde_json::json;

use crate::harness::{Fixture, NAMESPACE};

#[tokio::test(start_paused = true)]
async fn the_annotation_sets_the_interval_that_the_hub_expects() {
    let (fixture, agent) = Fixture::joined().await;
    for (value, is_metered) in [("true", true), ("yes", false), (" True", true), ("false", false)] {
        let patch = json!({"metadata": {"annotations": {METERED_ANNOTATION: value}}});
        fixture
            .patch(&fixture.hub, &MANAGED_CLUSTERS, Some(NAMESPACE), "edge-7", &patch)
            .await;
        let before = fixture
            .await_cluster(|it| ManagedCluster::view(it).has_feature(METERED_FEATURE) == is_metered)
            .await;
        assert_eq!(
            before["status"]["heartbeatFrequencySeconds"] == 900,
            is_metered,
            "{value}"
        );
        tokio::time::sleep(Duration::from_mins(4)).await;
        let after = fixture.await_cluster(|_| true).await;
        assert_eq!(after["status"] == before["status"], is_metered, "{value}");
    }
    agent.stop().await;
}
