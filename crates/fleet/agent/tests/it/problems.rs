//! Tests that the problems within a member reach its ManagedCluster, and leave it again.

use std::time::Duration;

use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::kubernetes::{CUSTOM_RESOURCE_DEFINITIONS, LEASES, NAMESPACES, NODES};
use fleet_api::mcs::SERVICE_EXPORTS;
use fleet_api::problems::{self, LEASE, LEASE_NAMESPACE};
use k8s_client::Patch;
use serde_json::{Value, json};

use crate::harness::{Fixture, NAMESPACE, namespace};

async fn await_reasons(fixture: &Fixture, reasons: &[&str]) -> Value {
    let matches =
        |it: &Value| Vec::from_iter(problems::reported(it).into_iter().map(|it| it.reason)) == reasons;
    fixture
        .wait(
            &fixture.hub,
            &MANAGED_CLUSTERS,
            Some(NAMESPACE),
            "edge-7",
            &matches,
        )
        .await
}

#[tokio::test(start_paused = true)]
async fn sites_are_reported_between_heartbeats_and_unknown_without_their_controller() {
    let mut fixture = Fixture::start().await;
    (fixture.config.collect_interval, fixture.config.report_interval) =
        (Duration::from_secs(2), Duration::from_hours(1));
    let crd = json!({"metadata": {"name": "nodepools.apps.openyurt.io"}, "spec": {
        "group": "apps.openyurt.io", "scope": "Cluster", "names": {"kind": "NodePool", "plural": "nodepools"},
        "versions": [{"name": "v1beta2", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}],
    }});
    let node = json!({"metadata": {"name": "box", "labels": {"apps.openyurt.io/nodepool": "shop"}}});
    for (resource, object) in [(CUSTOM_RESOURCE_DEFINITIONS, crd), (NODES, node)] {
        fixture.member.create(&resource, None, &object).await.unwrap();
    }
    let agent = fixture.agent();
    fixture.approve("token-1").await;
    let cluster = await_reasons(&fixture, &["SitesNotChecked"]).await;
    let now: jiff::Timestamp = cluster["status"]["lastObservedTime"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap();
    let problems = json!([{"reason": "PoolOffline", "message": "no node reports", "pools": ["shop"]}]);
    let lease = json!({
        "metadata": {"name": LEASE, "annotations": {"edge.tombolo.io/problems": problems.to_string()}},
        "spec": {"renewTime": format!("{now:.6}"), "leaseDurationSeconds": 20},
    });
    fixture
        .member
        .create(&LEASES, Some(LEASE_NAMESPACE), &lease)
        .await
        .unwrap();
    await_reasons(&fixture, &["PoolOffline"]).await;
    await_reasons(&fixture, &["PoolOffline", "SitesNotChecked"]).await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_export_is_reported_until_something_serves_it() {
    let fixture = Fixture::start().await;
    fixture
        .member
        .create(&NAMESPACES, None, &namespace("test"))
        .await
        .unwrap();
    fixture.install_crd().await;
    fixture.export("web").await;
    let agent = fixture.agent();
    fixture.approve("token-1").await;
    let cluster = await_reasons(&fixture, &["ExportNotServed"]).await;
    assert!(problems::reported(&cluster)[0].message.ends_with("test/web"));
    let valid = json!({"type": "Valid", "status": "True", "reason": "Valid", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"});
    let patch = json!({"status": {"conditions": [valid]}});
    fixture
        .member
        .patch(
            &SERVICE_EXPORTS,
            Some("test"),
            "web",
            Some("status"),
            Patch::Merge,
            &patch,
        )
        .await
        .unwrap();
    await_reasons(&fixture, &[]).await;
    agent.stop().await;
}
