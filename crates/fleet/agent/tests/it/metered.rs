//! An idle agent's traffic, and the longer intervals of a metered link.

use std::time::Duration;

use fleet_api::annotations::HEARTBEAT_REQUEST;
use fleet_api::clusters::{MANAGED_CLUSTERS, ManagedCluster};
use fleet_api::proxies::{METERED_ANNOTATION, METERED_FEATURE};
use serde_json::{Value, json};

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

#[tokio::test(start_paused = true)]
async fn a_request_gets_one_early_heartbeat() {
    let (fixture, agent) = Fixture::joined().await;
    let annotate = async |key: &str, value: &Value| {
        let patch = json!({"metadata": {"annotations": {key: value}}});
        fixture
            .patch(&fixture.hub, &MANAGED_CLUSTERS, Some(NAMESPACE), "edge-7", &patch)
            .await;
    };
    let heartbeat_in_a_minute = async || {
        tokio::time::sleep(Duration::from_mins(1)).await;
        fixture.await_cluster(|_| true).await["status"]["lastObservedTime"].take()
    };
    annotate(METERED_ANNOTATION, &json!("true")).await;
    let first = heartbeat_in_a_minute().await;
    annotate(HEARTBEAT_REQUEST, &first).await;
    let second = heartbeat_in_a_minute().await;
    assert_ne!(second, first);
    assert_eq!(heartbeat_in_a_minute().await, second);
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_idle_agent_downloads_none_of_its_reports_and_misses_no_edit() {
    let (fixture, agent) = Fixture::joined().await;
    let responses = &fixture.connector.cluster_responses;
    tokio::time::sleep(Duration::from_mins(10)).await;
    responses.lock().unwrap().clear();
    tokio::time::sleep(Duration::from_mins(30)).await;
    let received = responses.lock().unwrap().clone();
    assert_eq!(received.matches("MODIFIED").count(), 10, "{received}");
    assert!(!received.contains("managedFields"), "{received}");
    // Only the first row of each watch has the columns, and no response to a report.
    assert!(
        received.matches(r#""columnDefinitions":["#).count() < 10,
        "{received}"
    );

    let patch = json!({"metadata": {"annotations": {METERED_ANNOTATION: "true"}}});
    fixture
        .patch(&fixture.hub, &MANAGED_CLUSTERS, Some(NAMESPACE), "edge-7", &patch)
        .await;
    fixture
        .await_cluster(|it| ManagedCluster::view(it).has_feature(METERED_FEATURE))
        .await;
    agent.stop().await;
}
