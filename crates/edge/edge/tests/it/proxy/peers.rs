//! The exchange of pod addresses and readiness among the proxies of a pool. `edge-N` runs the pod `pN`.

use tokio::time::Instant;

use super::*;

const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
const REPORT_REQUEST: &str = "POST /v1/pool/pods";
/// The initial endpoints in the cloud.
const INITIAL_ENDPOINTS: &str = "10.1.1.1 10.1.2.1 10.1.3.1";

fn kube_proxy_request(query: &str) -> TestRequest {
    req(format!("{SLICES}?{query}")).header("user-agent", "kube-proxy/v1.34.0")
}

/// The kubelet's patch for a pod's state: its address, with `!` in front if it is not ready.
fn pod_status_patch(number: u8, state: &str) -> TestRequest {
    let (ip, ready) = state
        .strip_prefix('!')
        .map_or((state, "True"), |ip| (ip, "False"));
    let conditions = json!([{"type": "ContainersReady", "status": ready}]);
    req(format!("PATCH {PODS}/p{number}/status"))
        .json(&json!({"status": {"podIP": ip, "podIPs": [{"ip": ip}], "conditions": conditions}}))
}

/// Formats a slice's endpoints in the notation of [`pod_status_patch`].
fn endpoints(slice: &Value) -> String {
    let state = |endpoint: &Value| {
        let mark = if endpoint["conditions"]["ready"] == true {
            ""
        } else {
            "!"
        };
        format!("{mark}{}", endpoint["addresses"][0].as_str().unwrap())
    };
    Vec::from_iter(slice["endpoints"].as_array().unwrap().iter().map(state)).join(" ")
}

async fn served_endpoints(node: &Node) -> String {
    endpoints(&node.send(kube_proxy_request("")).await.ok()["items"][0])
}

/// Asserts that all the nodes have these endpoints within `seconds`.
async fn expect_endpoints(nodes: &[&Node], seconds: u64, expected: &str) {
    let began = Instant::now();
    for node in nodes {
        while served_endpoints(node).await != expected {
            let name = &node.config.node_name;
            assert!(
                began.elapsed().as_secs() < seconds,
                "{name}: {}, not {expected}",
                served_endpoints(node).await
            );
            sleep(Duration::from_millis(200)).await;
        }
    }
}

/// Writes the slice as the EndpointSlice controller would.
async fn write_slice(cluster: &TestCluster, ips: &str) {
    let pods = cluster.send(PODS).await.ok();
    let endpoints = pods["items"]
        .as_array()
        .unwrap()
        .iter()
        .zip(ips.split(' '))
        .map(|(pod, ip)| {
            let target = json!({"kind": "Pod", "name": name(pod), "uid": pod["metadata"]["uid"]});
            json!({"addresses": [ip], "nodeName": pod["spec"]["nodeName"], "targetRef": target,
            "conditions": {"ready": true, "serving": true}})
        });
    cluster
        .patch(
            &format!("{SLICES}/web"),
            json!({"endpoints": endpoints.collect::<Value>()}),
        )
        .await;
}

/// Starts the first two nodes of a pool without a leader, and waits until they have contacted each other.
async fn start_pool_with(members: &str) -> (Arc<TestCluster>, Node, Node) {
    let cluster = TestCluster::start().await;
    let metadata =
        json!({"name": "leader-hub-site", "labels": {"openyurt.io/configmap-name": "leader-hub-site"}});
    let data = json!({"members": members, "pool-scoped-metadata": "discovery.k8s.io/v1/endpointslices"});
    cluster.create_system_config_map(metadata, data).await;
    for (number, ip) in (1..).zip(INITIAL_ENDPOINTS.split(' ')) {
        cluster
            .create_pod(&format!("p{number}"), &format!("edge-{number}"))
            .await;
        cluster.send(pod_status_patch(number, ip)).await.ok();
    }
    cluster
        .create(
            SLICES,
            json!({"metadata": {"name": "web"}, "addressType": "IPv4", "endpoints": []}),
        )
        .await;
    write_slice(&cluster, INITIAL_ENDPOINTS).await;
    let (edge1, edge2) = (cluster.start_node(1).await, cluster.start_node(2).await);
    expect_endpoints(&[&edge1, &edge2], 1, INITIAL_ENDPOINTS).await;
    sleep(Duration::from_secs(10)).await;
    (cluster, edge1, edge2)
}

async fn start_pool() -> (Arc<TestCluster>, Node, Node) {
    start_pool_with("edge-1/10.0.0.1,edge-2/10.0.0.2,edge-3/10.0.0.3").await
}

fn peer_states(node: &Node) -> String {
    Vec::from_iter(node.proxy.status().peers.into_values()).join(" ")
}

#[tokio::test(start_paused = true)]
async fn endpoints_track_pods_across_the_pool_after_offline_reboots() {
    let (cluster, edge1, edge2) = start_pool().await;
    let mut watch = edge1.watch(kube_proxy_request("watch=true")).await;
    watch.expect("ADDED web").await;
    edge1.set_online(false).await;
    let edge2 = edge2.restart_offline().await;
    for state in ["!10.1.2.2", "10.1.2.2", "10.1.2.1"] {
        edge2.send(pod_status_patch(2, state)).await.ok();
        let expected = format!("10.1.1.1 {state} 10.1.3.1");
        assert_eq!(endpoints(&watch.expect("MODIFIED web").await), expected);
        expect_endpoints(&[&edge2], 1, &expected).await;
    }
    watch.expect_silence().await;
    assert_eq!(peer_states(&edge1), "reporting unreached");

    let (edge1, edge2) = (edge1.restart_offline().await, edge2.restart_offline().await);
    edge1.send(pod_status_patch(1, "10.1.1.3")).await.ok();
    edge2.send(pod_status_patch(2, "10.1.2.3")).await.ok();
    expect_endpoints(&[&edge1, &edge2], 3, "10.1.1.3 10.1.2.3 10.1.3.1").await;
    let edge1 = edge1.restart_offline().await;
    expect_endpoints(&[&edge1], 3, "10.1.1.3 10.1.2.3 10.1.3.1").await;
    assert_eq!(
        endpoints(&edge1.send(SLICES).await.ok()["items"][0]),
        INITIAL_ENDPOINTS,
        "only filtered clients see reports"
    );

    // The cloud needs a moment to rewrite the slice, and the old addresses must not show meanwhile.
    let mut watch = edge1.watch(kube_proxy_request("watch=true")).await;
    watch.expect("ADDED web").await;
    edge1.set_online(true).await;
    edge2.set_online(true).await;
    watch.expect_silence().await;
    for ips in ["10.1.1.3 10.1.2.3 10.1.3.1", "10.1.1.4 10.1.2.4 10.1.3.1"] {
        write_slice(&cluster, ips).await;
        assert_eq!(endpoints(&watch.expect("MODIFIED web").await), ips);
        watch.expect_silence().await;
        watch.expect_silence().await;
    }
    let sent = edge2.pool_link.count_requests(&[REPORT_REQUEST]);
    sleep(Duration::from_hours(1)).await;
    assert_eq!(
        edge2.pool_link.count_requests(&[REPORT_REQUEST]),
        sent,
        "an online pool sends no reports"
    );
}

#[tokio::test(start_paused = true)]
async fn online_and_offline_nodes_exchange_reports() {
    let (_world, edge1, edge2) = start_pool().await;
    edge2.set_online(false).await;
    edge1.send(pod_status_patch(1, "10.1.1.2")).await.ok();
    edge2.send(pod_status_patch(2, "10.1.2.2")).await.ok();
    expect_endpoints(&[&edge2], 3, "10.1.1.2 10.1.2.2 10.1.3.1").await;
    expect_endpoints(&[&edge1], 3, "10.1.1.1 10.1.2.2 10.1.3.1").await;
    edge2.stop.cancel();
    expect_endpoints(&[&edge1], 12, INITIAL_ENDPOINTS).await;
}

#[tokio::test(start_paused = true)]
async fn an_unresponsive_peer_gets_no_traffic_until_the_peer_or_the_cloud_recovers() {
    let (_world, edge1, edge2) = start_pool().await;
    let without_edge2 = "10.1.1.1 !10.1.2.1 10.1.3.1";
    edge1.set_online(false).await;
    sleep(Duration::from_secs(60)).await;
    edge2.pool_link.state().drops_traffic = true;
    edge2.stop.cancel();
    sleep(Duration::from_secs(7)).await;
    assert_eq!(served_endpoints(&edge1).await, INITIAL_ENDPOINTS);
    expect_endpoints(&[&edge1], 5, without_edge2).await;
    assert_eq!(peer_states(&edge1), "silent unreached");

    let edge1 = edge1.restart_offline().await;
    expect_endpoints(&[&edge1], 12, without_edge2).await;
    let edge2 = edge2.restart_offline().await;
    expect_endpoints(&[&edge1], 3, INITIAL_ENDPOINTS).await;
    edge2.pool_link.state().is_down = true;
    edge2.stop.cancel();
    expect_endpoints(&[&edge1], 12, without_edge2).await;
    edge1.set_online(true).await;
    expect_endpoints(&[&edge1], 32, INITIAL_ENDPOINTS).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_its_peers_cannot_reach_gets_their_reports_in_the_responses() {
    let (_cluster, edge1, edge2) = start_pool().await;
    let (edge1, edge2) = (edge1.restart_offline().await, edge2.restart_offline().await);
    // As if it had booted with another address.
    edge1.pool_link.state().drops_traffic = true;
    edge1.send(pod_status_patch(1, "10.1.1.3")).await.ok();
    edge2.send(pod_status_patch(2, "10.1.2.3")).await.ok();
    expect_endpoints(&[&edge1, &edge2], 12, "10.1.1.3 10.1.2.3 10.1.3.1").await;
    sleep(Duration::from_secs(60)).await;
    assert_eq!([&edge1, &edge2].map(peer_states), ["reporting unreached"; 2]);
}

#[tokio::test(start_paused = true)]
async fn a_reachable_peer_that_rejects_reports_keeps_its_endpoints() {
    let (cluster, edge1, _edge2) = start_pool().await;
    let mut config = Config::for_node("edge-3", "site");
    config.mode = edge::config::Mode::Cloud;
    let edge3 = cluster.start_node_with(config).await;
    edge1.set_online(false).await;
    sleep(Duration::from_secs(60)).await;
    assert_eq!(
        (
            served_endpoints(&edge1).await.as_str(),
            peer_states(&edge1).as_str()
        ),
        (INITIAL_ENDPOINTS, "reporting reached")
    );
    edge3.pool_link.state().is_down = true;
    expect_endpoints(&[&edge1], 12, "10.1.1.1 10.1.2.1 !10.1.3.1").await;
}

#[tokio::test(start_paused = true)]
async fn a_node_can_report_only_its_own_pods() {
    let (cluster, edge1, _edge2) = start_pool().await;
    let pods = cluster.send(PODS).await.ok();
    let report = |ip: &str| {
        let pod = |item: &Value| {
            (
                item["metadata"]["uid"].as_str().unwrap().to_owned(),
                json!({"ips": [ip], "ready": true}),
            )
        };
        let pods: Value = pods["items"].as_array().unwrap().iter().map(pod).collect();
        req(REPORT_REQUEST)
            .json(&json!({"detached": true, "pods": pods, "newer": 1}))
            .on(Listener::Pool)
    };
    let from = |user: &str, group: &str, request: TestRequest| TestRequest {
        peer: cluster.certificate(user, group),
        ..request
    };
    let from_edge_3 = |request| from("system:node:edge-3", "system:nodes", request);
    cluster.create_user("token", "system:node:edge-3", &[]).await;
    let valid_report = report("10.9.9.9");
    for (request, code, text) in [
        (valid_report.clone(), 403, "client certificate"),
        (
            valid_report.clone().token("token").on(Listener::Pool),
            403,
            "client certificate",
        ),
        (
            from("system:node:edge-3", "staff", valid_report.clone()),
            403,
            "client certificate",
        ),
        (
            from("edge-3", "system:nodes", valid_report.clone()),
            403,
            "client certificate",
        ),
        (
            from("system:node:edge-1", "system:nodes", valid_report.clone()),
            403,
            "another node",
        ),
        (
            from("system:node:edge-4", "system:nodes", valid_report.clone()),
            403,
            "edge-4",
        ),
        (
            from_edge_3(valid_report.clone().on(Listener::Secure)),
            403,
            "pool-scope",
        ),
        (from_edge_3(report("169.254.2.1")), 400, "169.254.2.1"),
        (from_edge_3(report("::ffff:127.0.0.1")), 400, "loopback"),
        (from_edge_3(report("nonsense")), 400, "edge-3"),
        (
            from_edge_3(
                valid_report
                    .clone()
                    .json(&json!({"padding": "x".repeat(300_000)})),
            ),
            400,
            "edge-3",
        ),
    ] {
        let reply = edge1.send(request).await;
        assert!(
            reply.code == code && reply.value.to_string().contains(text),
            "{text}: {reply:?}"
        );
        sleep(Duration::from_millis(10)).await;
        assert_eq!(served_endpoints(&edge1).await, INITIAL_ENDPOINTS);
    }
    edge1.send(from_edge_3(valid_report)).await.ok();
    expect_endpoints(&[&edge1], 1, "10.1.1.1 10.1.2.1 10.9.9.9").await;

    let remove_edge_3 = json!({"data": {"members": "edge-1/10.0.0.1,edge-2/10.0.0.2"}});
    cluster
        .patch(
            "/api/v1/namespaces/kube-system/configmaps/leader-hub-site",
            remove_edge_3,
        )
        .await;
    expect_endpoints(&[&edge1], 1, INITIAL_ENDPOINTS).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_without_peers_updates_local_endpoints_even_for_resumed_watches() {
    let (cluster, edge1, _edge2) = start_pool_with("").await;
    let resume = kube_proxy_request(&format!(
        "watch=true&resourceVersion={}",
        version(&edge1.send(SLICES).await.ok())
    ));
    edge1.set_online(false).await;
    for state in ["10.1.1.2", "10.1.1.1"] {
        edge1.send(pod_status_patch(1, state)).await.ok();
        sleep(Duration::from_hours(1)).await;
        let slice = edge1.watch(resume.clone()).await.expect("MODIFIED web").await;
        assert_eq!(endpoints(&slice), format!("{state} 10.1.2.1 10.1.3.1"));
    }

    // On reconnect, the pod stream delivers an older state of the pod before the replayed status.
    edge1.send(pod_status_patch(1, "10.1.1.3")).await.ok();
    expect_endpoints(&[&edge1], 1, "10.1.1.3 10.1.2.1 10.1.3.1").await;
    let mut watch = edge1.watch(kube_proxy_request("watch=true")).await;
    watch.expect("ADDED web").await;
    let label = json!({"metadata": {"labels": {"changed": "offline"}}});
    cluster.patch(&format!("{PODS}/p1"), label).await;
    edge1.set_online(true).await;
    watch.expect_silence().await;
    drop(watch);
    expect_endpoints(&[&edge1], 30, INITIAL_ENDPOINTS).await;
    let slice = edge1.watch(resume).await.expect("MODIFIED web").await;
    assert_eq!(endpoints(&slice), INITIAL_ENDPOINTS);
}
