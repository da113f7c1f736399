//! Tests cluster IP allocation with Services, ServiceCIDRs and IPAddresses.

use futures::future::join_all;
use serde_json::{Value, json};

use super::harness::Harness;

const SERVICES: &str = "/api/v1/namespaces/default/services";
const CIDRS: &str = "/apis/networking.k8s.io/v1/servicecidrs";
const ADDRESSES: &str = "/apis/networking.k8s.io/v1/ipaddresses";

fn service(name: &str, address: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"clusterIP": address, "ports": [{"port": 80}]}})
}

fn range(name: &str, cidr: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"cidrs": [cidr]}})
}

#[tokio::test]
async fn one_concurrent_request_gets_the_address() {
    let it = Harness::new().await;
    let requests = (0..16).map(|index| it.post(SERVICES, service(&format!("s{index}"), "10.96.0.10")));
    let responses = join_all(requests).await;
    assert_eq!(
        responses
            .iter()
            .filter(|response| response.json()["kind"] == "Service")
            .count(),
        1
    );
}

#[tokio::test]
async fn unstored_service_holds_no_address() {
    let it = Harness::new().await;
    it.post(&format!("{SERVICES}?dryRun=All"), service("dry", "10.96.0.10"))
        .await
        .expect(201);
    it.post(SERVICES, service("Invalid", "10.96.0.10"))
        .await
        .expect(422);
    it.post(SERVICES, service("a", "10.96.0.10")).await.expect(201);
}

#[tokio::test]
async fn a_full_range_is_extended_by_another_that_is_ready() {
    let it = Harness::new().await;
    it.post(CIDRS, range("kubernetes", "10.0.0.0/30"))
        .await
        .expect(201);
    for (name, code) in [("a", 201), ("b", 201), ("c", 500)] {
        it.post(SERVICES, service(name, "")).await.expect(code);
    }
    let mut more = it.post(CIDRS, range("more", "10.1.0.0/30")).await.expect(201);
    assert_eq!(
        it.post(SERVICES, service("c", "")).await.expect(201)["spec"]["clusterIP"],
        "10.1.0.1"
    );
    more["status"] = json!({"conditions": [{"type": "Ready", "status": "False"}]});
    it.put(&format!("{CIDRS}/more/status"), more).await.expect(200);
    it.post(SERVICES, service("d", "")).await.expect(500);
    it.delete(&format!("{SERVICES}/a")).await.expect(200);
    it.post(SERVICES, service("d", "")).await.expect(201);
}

#[tokio::test]
async fn foreign_ip_address_reserves_its_address() {
    let it = Harness::new().await;
    it.post(SERVICES, service("first", "")).await.expect(201);
    let parent = json!({"resource": "gateways", "name": "g"});
    it.post(
        ADDRESSES,
        json!({"metadata": {"name": "10.96.0.10"}, "spec": {"parentRef": parent}}),
    )
    .await
    .expect(201);
    it.post(SERVICES, service("a", "10.96.0.10")).await.expect(422);
    it.delete(&format!("{ADDRESSES}/10.96.0.10")).await.expect(200);
    it.post(SERVICES, service("a", "10.96.0.10")).await.expect(201);
}

#[tokio::test]
async fn create_through_status_is_admitted_and_allocated() {
    let it = Harness::new().await;
    let nowhere = "/api/v1/namespaces/none/services/a/status";
    it.put(nowhere, service("a", "")).await.expect(404);
    for (name, code) in [("a", 201), ("b", 422)] {
        it.put(&format!("{SERVICES}/{name}/status"), service(name, "10.96.0.10"))
            .await
            .expect(code);
    }
}
