//! Service topology, and load balancers in several pools.

use edge_api::POOL_SERVICES;
use edge_api::builtin::{ENDPOINT_SLICES, ENDPOINTS, SERVICES};
use edge_api::keys::{NODE_POOL_SELECTOR_ANNOTATION, TOPOLOGY_KEYS_ANNOTATION, UPDATE_TRIGGER_ANNOTATION};
use machinery::meta;
use serde_json::{Value, json};

use crate::test_cluster::TestCluster;

const DEFAULT_NAMESPACE: Option<&str> = Some("default");

#[tokio::test(start_paused = true)]
async fn a_new_topology_is_written_to_the_endpoints_and_all_slices_of_its_service() {
    let cluster = TestCluster::start(&["servicetopologyendpoints", "servicetopologyendpointslices"]).await;
    for name in ["web", "other"] {
        cluster
            .create(
                &SERVICES,
                DEFAULT_NAMESPACE,
                &json!({"metadata": {"name": name}, "spec": {"ports": [{"port": 80}]}}),
            )
            .await;
    }
    cluster
        .create(
            &ENDPOINTS,
            DEFAULT_NAMESPACE,
            &json!({"metadata": {"name": "web"}}),
        )
        .await;
    for (name, service) in [("web-1", "web"), ("web-2", "web"), ("other-1", "other")] {
        let metadata = json!({"name": name, "labels": {"kubernetes.io/service-name": service}});
        cluster
            .create(
                &ENDPOINT_SLICES,
                DEFAULT_NAMESPACE,
                &json!({"metadata": metadata, "addressType": "IPv4", "endpoints": []}),
            )
            .await;
    }
    cluster.assert_no_writes().await;
    let topology = json!({"metadata": {"annotations": {TOPOLOGY_KEYS_ANNOTATION: "openyurt.io/nodepool"}}});
    cluster
        .patch(&SERVICES, DEFAULT_NAMESPACE, "web", &topology)
        .await;
    let is_triggered = |object: &Value| meta::annotation(object, UPDATE_TRIGGER_ANNOTATION).is_some();
    for (resource, name) in [
        (ENDPOINTS, "web"),
        (ENDPOINT_SLICES, "web-1"),
        (ENDPOINT_SLICES, "web-2"),
    ] {
        cluster
            .await_object(&resource, DEFAULT_NAMESPACE, name, is_triggered)
            .await;
    }
    cluster.assert_no_writes().await;
    assert!(!is_triggered(
        &cluster.get(&ENDPOINT_SLICES, DEFAULT_NAMESPACE, "other-1").await
    ));
}

#[tokio::test(start_paused = true)]
async fn a_load_balancer_follows_the_pools_and_is_deleted_with_its_service() {
    let cluster = TestCluster::start(&["loadbalancerset"]).await;
    cluster.add_pool("a", json!({})).await;
    let service = json!({
        "metadata": {"name": "web", "annotations": {NODE_POOL_SELECTOR_ANNOTATION: "tier=shop"}},
        "spec": {"type": "LoadBalancer", "loadBalancerClass": "elb", "ports": [{"port": 80}]},
    });
    cluster.create(&SERVICES, DEFAULT_NAMESPACE, &service).await;
    cluster.assert_no_writes().await;
    cluster
        .patch_pool("a", &json!({"metadata": {"labels": {"tier": "shop"}}}))
        .await;
    cluster
        .await_object(&POOL_SERVICES, DEFAULT_NAMESPACE, "web-a", |pool_service| {
            pool_service["spec"]["loadBalancerClass"] == "elb"
        })
        .await;
    let status =
        json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}, "aggregateToAnnotations": {"id": "1"}});
    cluster
        .patch_status(&POOL_SERVICES, DEFAULT_NAMESPACE, "web-a", &status)
        .await;
    let has_address = |it: &Value| it["status"]["loadBalancer"]["ingress"][0]["ip"] == "192.0.2.1";
    let service = cluster
        .await_object(&SERVICES, DEFAULT_NAMESPACE, "web", has_address)
        .await;
    assert_eq!(meta::annotation(&service, "aggregated.id"), Some("1"));
    cluster.assert_no_writes().await;
    cluster.delete(&SERVICES, DEFAULT_NAMESPACE, "web").await;
    cluster.await_deleted(&SERVICES, DEFAULT_NAMESPACE, "web").await;
    assert_eq!(
        cluster.list(&POOL_SERVICES, DEFAULT_NAMESPACE).await,
        [Value::Null; 0]
    );
}
