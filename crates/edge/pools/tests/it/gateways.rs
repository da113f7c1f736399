//! Integration tests for the four Gateway controllers.

use std::time::Duration;

use edge_api::builtin::{CONFIG_MAPS, ENDPOINTS, LEASES, NODES, SERVICES};
use edge_api::raven::{GATEWAY_LABEL, GATEWAYS, HOSTS_CONFIG_MAP, INTERNAL_SERVICE, REPORT_NAMESPACE};
use machinery::meta;
use serde_json::{Value, json};

use crate::test_cluster::TestCluster;

const KUBE_SYSTEM: Option<&str> = Some("kube-system");

async fn add_gateway_node(cluster: &TestCluster, name: &str, gateway: &str, number: u8) {
    cluster.add_node(name, "", &format!("192.168.0.{number}")).await;
    let member = json!({"metadata": {"labels": {GATEWAY_LABEL: gateway}}, "spec": {"podCIDR": format!("10.244.{number}.0/24")}});
    cluster.patch(&NODES, None, name, &member).await;
}

#[tokio::test(start_paused = true)]
async fn services_and_dns_track_the_active_endpoint_and_both_gateways_report_subnet_overlaps() {
    let cluster = TestCluster::start(&[
        "gatewaypickup",
        "gatewaydns",
        "gatewayinternalservice",
        "gatewaypublicservice",
    ])
    .await;
    for (name, gateway, number) in [("c1", "cloud", 1), ("c2", "cloud", 2), ("e1", "edge", 3)] {
        add_gateway_node(&cluster, name, gateway, number).await;
    }
    let proxy = |node: &str| json!({"nodeName": node, "type": "proxy", "port": 443});
    let cloud = json!({"exposeType": "LoadBalancer", "proxyConfig": {"Replicas": 1}, "endpoints": [proxy("c1"), proxy("c2")]});
    let edge = json!({"tunnelConfig": {"Replicas": 1}, "endpoints": [{"nodeName": "e1", "type": "tunnel"}]});
    for (name, spec) in [("cloud", cloud), ("edge", edge)] {
        cluster
            .create(
                &GATEWAYS,
                None,
                &json!({"metadata": {"name": name}, "spec": spec}),
            )
            .await;
    }
    cluster.assert_no_writes().await;
    let raven_config = json!({"metadata": {"name": "raven-cfg"}, "data": {"enable-l7-proxy": "true", "enable-l3-tunnel": "true"}});
    cluster.create(&CONFIG_MAPS, KUBE_SYSTEM, &raven_config).await;
    let routes_to =
        |node: &'static str| move |it: &Value| it["subsets"][0]["addresses"][0]["nodeName"] == node;
    cluster
        .await_object(&ENDPOINTS, KUBE_SYSTEM, INTERNAL_SERVICE, routes_to("c1"))
        .await;
    cluster.assert_no_writes().await;
    let address = cluster.get(&SERVICES, KUBE_SYSTEM, INTERNAL_SERVICE).await["spec"]["clusterIP"].take();
    let hosts = cluster.get(&CONFIG_MAPS, KUBE_SYSTEM, HOSTS_CONFIG_MAP).await;
    let expected = format!(
        "{}\te1\n192.168.0.1\tc1\n192.168.0.2\tc2",
        address.as_str().unwrap()
    );
    assert_eq!(hosts["data"]["tunnel-nodes"], expected);

    let ready = |status: &str| json!({"conditions": [{"type": "Ready", "status": status}]});
    cluster.patch_status(&NODES, None, "c1", &ready("Unknown")).await;
    cluster
        .await_object(&ENDPOINTS, KUBE_SYSTEM, INTERNAL_SERVICE, routes_to("c2"))
        .await;
    cluster.patch_status(&NODES, None, "c1", &ready("True")).await;
    cluster.assert_no_writes().await;
    let services = cluster.list(&SERVICES, KUBE_SYSTEM).await;
    let [_, public] = &services[..] else {
        panic!("{services:?}")
    };
    assert!(routes_to("c2")(
        &cluster.get(&ENDPOINTS, KUBE_SYSTEM, meta::name(public)).await
    ));
    let ingress = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
    cluster
        .patch_status(&SERVICES, KUBE_SYSTEM, meta::name(public), &ingress)
        .await;
    cluster
        .await_object(&GATEWAYS, None, "cloud", |gateway| {
            gateway["status"]["activeEndpoints"][0]["publicIP"] == "192.0.2.1"
        })
        .await;

    for (extra, reason) in [
        ("10.244.0.0/22", "OverlappingSubnets"),
        ("172.16.0.0/16", "Valid"),
    ] {
        let annotated =
            json!({"metadata": {"annotations": {edge_api::raven::EXTRA_CIDRS_ANNOTATION: extra}}});
        cluster.patch(&GATEWAYS, None, "edge", &annotated).await;
        for name in ["cloud", "edge"] {
            cluster
                .await_object(&GATEWAYS, None, name, |gateway| {
                    gateway["status"]["conditions"][2]["reason"] == reason
                })
                .await;
        }
    }

    cluster.delete(&GATEWAYS, None, "cloud").await;
    cluster.assert_no_writes().await;
    for resource in [SERVICES, ENDPOINTS] {
        assert_eq!(cluster.list(&resource, KUBE_SYSTEM).await, [Value::Null; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_agent_fails_over_within_30_seconds_except_for_older_releases() {
    let cluster = TestCluster::start(&["gatewaypickup"]).await;
    let lease_namespace = Some(REPORT_NAMESPACE);
    cluster.create_namespaces(&[REPORT_NAMESPACE]).await;
    let raven_config = json!({"metadata": {"name": "raven-cfg"}, "data": {"enable-l3-tunnel": "true"}});
    cluster.create(&CONFIG_MAPS, KUBE_SYSTEM, &raven_config).await;
    for (name, number) in [("a", 1), ("b", 2)] {
        add_gateway_node(&cluster, name, "site", number).await;
        let lease = json!({"metadata": {"name": name}, "spec": {"holderIdentity": name}});
        cluster.create(&LEASES, lease_namespace, &lease).await;
    }
    let endpoints = ["a", "b"].map(|node| json!({"nodeName": node, "type": "tunnel"}));
    let gateway = json!({"metadata": {"name": "site"}, "spec": {"tunnelConfig": {"Replicas": 1}, "endpoints": endpoints}});
    cluster.create(&GATEWAYS, None, &gateway).await;
    cluster.assert_no_writes().await;
    // Each step lists the agents that renew their Lease, and the number of 8 s periods that the step lasts.
    for (running, periods, elected, reason) in [
        (&["b"][..], 100, "a", "Elected"),
        (&["a", "b"], 10, "a", "Elected"),
        (&["b"], 2, "b", "Elected"),
        (&["a", "b"], 10, "b", "Elected"),
        (&[], 10, "b", "AgentDown"),
        (&["b"], 1, "b", "Elected"),
    ] {
        for _ in 0..periods {
            for name in running {
                let spec =
                    json!({"renewTime": format!("{:.6}", cluster.env.now()), "leaseDurationSeconds": 20});
                cluster
                    .patch(&LEASES, lease_namespace, name, &json!({"spec": spec}))
                    .await;
            }
            tokio::time::sleep(Duration::from_secs(8)).await;
        }
        let status = cluster.get(&GATEWAYS, None, "site").await["status"].take();
        assert_eq!(status["activeEndpoints"][0]["nodeName"], elected, "{running:?}");
        assert_eq!(status["conditions"][1]["reason"], reason, "{running:?}");
    }
}
