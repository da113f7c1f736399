//! The health report, with only the permissions of its controller.

use edge_api::builtin::{ENDPOINT_SLICES, LEASES, NODES, SERVICES};
use edge_api::health::{LEASE, PROBLEMS_ANNOTATION};
use edge_api::keys::TOPOLOGY_KEYS_ANNOTATION;
use edge_api::raven::{GATEWAYS, REPORT_NAMESPACE};
use edge_api::{NAMESPACE, NODE_POOLS};
use machinery::meta;
use serde_json::{Value, json};

use crate::test_cluster::TestCluster;

#[tokio::test(start_paused = true)]
async fn the_report_follows_a_service_and_a_region_and_goes_with_the_last_pool() {
    let cluster = TestCluster::start(&["sitehealth"]).await;
    let reported = async |text: &str| {
        let has_text = |it: &Value| meta::annotation(it, PROBLEMS_ANNOTATION).unwrap().contains(text);
        cluster
            .await_object(&LEASES, Some(NAMESPACE), LEASE, has_text)
            .await
    };
    cluster.add_pool("shop", json!({})).await;
    cluster.add_node("box", "shop", "10.0.0.1").await;
    let metadata = json!({"name": "dns", "annotations": {TOPOLOGY_KEYS_ANNOTATION: "openyurt.io/nodepool"}});
    let service = json!({"metadata": metadata, "spec": {"ports": [{"port": 53}]}});
    cluster.create(&SERVICES, Some("default"), &service).await;
    reported("NoEndpointInPool").await;
    let slice = json!({
        "metadata": {"name": "dns-1", "labels": {"kubernetes.io/service-name": "dns"}},
        "addressType": "IPv4", "endpoints": [{"addresses": ["10.9.0.1"], "nodeName": "box"}],
    });
    cluster.create(&ENDPOINT_SLICES, Some("default"), &slice).await;
    reported("[]").await;
    assert!(format!("{:?}", cluster.events().await).contains("NoEndpointInPool"));
    let endpoints = json!([{"nodeName": "box", "type": "tunnel"}]);
    let gateway = json!({"metadata": {"name": "shop"}, "spec": {"endpoints": endpoints}});
    cluster.create(&GATEWAYS, None, &gateway).await;
    let status = json!({"activeEndpoints": endpoints});
    cluster.patch_status(&GATEWAYS, None, "shop", &status).await;
    reported("no agent has started on box").await;
    cluster.create_namespaces(&[REPORT_NAMESPACE]).await;
    let lease = json!({"metadata": {"name": "box"}});
    cluster.create(&LEASES, Some(REPORT_NAMESPACE), &lease).await;
    reported("[]").await;
    cluster.delete(&NODES, None, "box").await;
    cluster.delete(&NODE_POOLS, None, "shop").await;
    cluster.await_deleted(&LEASES, Some(NAMESPACE), LEASE).await;
    cluster.assert_no_writes().await;
}
