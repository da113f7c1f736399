//! The exchange of pod addresses and readiness among the proxies of a pool. `edge-N` runs the pod `pN`.

use tokio::time::Instant;

use super::*;

const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
const REPORT: &str = "POST /v1/pool/pods";
/// The initial endpoints in the cloud.
const INITIAL_ENDPOINTS: &str = "10.1.1.1 10.1.2.1 10.1.3.1";

fn kube_proxy(query: &str) -> TestRequest {
    req(format!("{SLICES}?{query}")).header("user-agent", "kube-proxy/v1.34.0")
}

/// The kubelet's patch for a pod's state: its address, with `!` in front if it is not ready.
fn status(number: u8, state: &str) -> TestRequest {
    let (ip, ready) = state
        .strip_prefix('!')
        .map_or((state, "True"), |ip| (ip, "False"));
    let conditions = json!([{"type": "ContainersReady", "status": ready}]);
    req(format!("PATCH {PODS}/p{number}/status"))
        .json(&json!({"status": {"podIP": ip, "podIPs": [{"ip": ip}], "conditions": conditions}}))
}

/// Formats a slice's endpoints in the notation of [`status`].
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
    endpoints(&node.send(kube_proxy("")).await.ok()["items"][0])
}

/// Asserts that all the nodes have these endpoints within `seconds`.
async fn expect(nodes: &[&Node], seconds: u64, expected: &str) {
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
async fn publish(world: &World, ips: &str) {
    let pods = world.send(PODS).await.ok();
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
    world
        .patch(
            &format!("{SLICES}/web"),
            json!({"endpoints": endpoints.collect::<Value>()}),
        )
        .await;
}

/// Starts the first two nodes of a pool without a leader, and waits until they have contacted each other.
async fn start_pool_with(members: &str) -> (Arc<World>, Node, Node) {
    let world = World::start().await;
    let metadata =
        json!({"name": "leader-hub-site", "labels": {"openyurt.io/configmap-name": "leader-hub-site"}});
    let data = json!({"members": members, "pool-scoped-metadata": "discovery.k8s.io/v1/endpointslices"});
    world.system_config_map(metadata, data).await;
    for (number, ip) in (1..).zip(INITIAL_ENDPOINTS.split(' ')) {
        world.pod(&format!("p{number}"), &format!("edge-{number}")).await;
        world.send(status(number, ip)).await.ok();
    }
    world
        .create(
            SLICES,
            json!({"metadata": {"name": "web"}, "addressType": "IPv4", "endpoints": []}),
        )
        .await;
    publish(&world, INITIAL_ENDPOINTS).await;
    let (one, two) = (world.node(1).await, world.node(2).await);
    expect(&[&one, &two], 1, INITIAL_ENDPOINTS).await;
    sleep(Duration::from_secs(10)).await;
    (world, one, two)
}

async fn pool() -> (Arc<World>, Node, Node) {
    start_pool_with("edge-1/10.0.0.1,edge-2/10.0.0.2,edge-3/10.0.0.3").await
}

fn peers(node: &Node) -> String {
    Vec::from_iter(node.proxy.status().peers.into_values()).join(" ")
}

#[tokio::test(start_paused = true)]
async fn endpoints_track_pods_across_the_pool_after_offline_reboots() {
    let (world, one, two) = pool().await;
    let mut watch = one.watch(kube_proxy("watch=true")).await;
    watch.expect("ADDED web").await;
    one.set_online(false).await;
    let two = two.restart_offline().await;
    for state in ["!10.1.2.2", "10.1.2.2", "10.1.2.1"] {
        two.send(status(2, state)).await.ok();
        let expected = format!("10.1.1.1 {state} 10.1.3.1");
        assert_eq!(endpoints(&watch.expect("MODIFIED web").await), expected);
        expect(&[&two], 1, &expected).await;
    }
    watch.expect_silence().await;
    assert_eq!(peers(&one), "reporting unreached");

    let (one, two) = (one.restart_offline().await, two.restart_offline().await);
    one.send(status(1, "10.1.1.3")).await.ok();
    two.send(status(2, "10.1.2.3")).await.ok();
    expect(&[&one, &two], 3, "10.1.1.3 10.1.2.3 10.1.3.1").await;
    let one = one.restart_offline().await;
    expect(&[&one], 3, "10.1.1.3 10.1.2.3 10.1.3.1").await;
    assert_eq!(
        endpoints(&one.send(SLICES).await.ok()["items"][0]),
        INITIAL_ENDPOINTS,
        "only filtered clients see reports"
    );

    // The cloud needs a moment to rewrite the slice, and the old addresses must not show meanwhile.
    let mut watch = one.watch(kube_proxy("watch=true")).await;
    watch.expect("ADDED web").await;
    one.set_online(true).await;
    two.set_online(true).await;
    watch.expect_silence().await;
    for ips in ["10.1.1.3 10.1.2.3 10.1.3.1", "10.1.1.4 10.1.2.4 10.1.3.1"] {
        publish(&world, ips).await;
        assert_eq!(endpoints(&watch.expect("MODIFIED web").await), ips);
        watch.expect_silence().await;
        watch.expect_silence().await;
    }
    let sent = two.pool_link.count(&[REPORT]);
    sleep(Duration::from_hours(1)).await;
    assert_eq!(
        two.pool_link.count(&[REPORT]),
        sent,
        "an online pool sends no reports"
    );
}

#[tokio::test(start_paused = true)]
async fn online_and_offline_nodes_exchange_reports() {
    let (_world, one, two) = pool().await;
    two.set_online(false).await;
    one.send(status(1, "10.1.1.2")).await.ok();
    two.send(status(2, "10.1.2.2")).await.ok();
    expect(&[&two], 3, "10.1.1.2 10.1.2.2 10.1.3.1").await;
    expect(&[&one], 3, "10.1.1.1 10.1.2.2 10.1.3.1").await;
    two.stop.cancel();
    expect(&[&one], 12, INITIAL_ENDPOINTS).await;
}

#[tokio::test(start_paused = true)]
async fn an_unresponsive_peer_gets_no_traffic_until_the_peer_or_the_cloud_recovers() {
    let (_world, one, two) = pool().await;
    let without_two = "10.1.1.1 !10.1.2.1 10.1.3.1";
    one.set_online(false).await;
    sleep(Duration::from_secs(60)).await;
    two.pool_link.state().is_silent = true;
    two.stop.cancel();
    sleep(Duration::from_secs(7)).await;
    assert_eq!(served_endpoints(&one).await, INITIAL_ENDPOINTS);
    expect(&[&one], 5, without_two).await;
    assert_eq!(peers(&one), "silent unreached");

    let one = one.restart_offline().await;
    expect(&[&one], 12, without_two).await;
    let two = two.restart_offline().await;
    expect(&[&one], 3, INITIAL_ENDPOINTS).await;
    two.pool_link.state().is_down = true;
    two.stop.cancel();
    expect(&[&one], 12, without_two).await;
    one.set_online(true).await;
    expect(&[&one], 32, INITIAL_ENDPOINTS).await;
}

#[tokio::test(start_paused = true)]
async fn a_reachable_peer_that_rejects_reports_keeps_its_endpoints() {
    let (world, one, _two) = pool().await;
    let mut config = Config::for_node("edge-3", "site");
    config.mode = edge::config::Mode::Cloud;
    let three = world.node_with(config).await;
    one.set_online(false).await;
    sleep(Duration::from_secs(60)).await;
    assert_eq!(
        (served_endpoints(&one).await.as_str(), peers(&one).as_str()),
        (INITIAL_ENDPOINTS, "reporting reached")
    );
    three.pool_link.state().is_down = true;
    expect(&[&one], 12, "10.1.1.1 10.1.2.1 !10.1.3.1").await;
}

#[tokio::test(start_paused = true)]
async fn a_node_can_report_only_its_own_pods() {
    let (world, one, _two) = pool().await;
    let pods = world.send(PODS).await.ok();
    let report = |ip: &str| {
        let pod = |item: &Value| {
            (
                item["metadata"]["uid"].as_str().unwrap().to_owned(),
                json!({"ips": [ip], "ready": true}),
            )
        };
        let pods: Value = pods["items"].as_array().unwrap().iter().map(pod).collect();
        req(REPORT)
            .json(&json!({"detached": true, "pods": pods, "newer": 1}))
            .on(Listener::Pool)
    };
    let from = |user: &str, group: &str, request: TestRequest| TestRequest {
        peer: world.certificate(user, group),
        ..request
    };
    let from_edge_3 = |request| from("system:node:edge-3", "system:nodes", request);
    world.user("token", "system:node:edge-3", &[]).await;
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
        let reply = one.send(request).await;
        assert!(
            reply.code == code && reply.value.to_string().contains(text),
            "{text}: {reply:?}"
        );
        sleep(Duration::from_millis(10)).await;
        assert_eq!(served_endpoints(&one).await, INITIAL_ENDPOINTS);
    }
    one.send(from_edge_3(valid_report)).await.ok();
    expect(&[&one], 1, "10.1.1.1 10.1.2.1 10.9.9.9").await;

    let remove_edge_3 = json!({"data": {"members": "edge-1/10.0.0.1,edge-2/10.0.0.2"}});
    world
        .patch(
            "/api/v1/namespaces/kube-system/configmaps/leader-hub-site",
            remove_edge_3,
        )
        .await;
    expect(&[&one], 1, INITIAL_ENDPOINTS).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_without_peers_updates_local_endpoints_even_for_resumed_watches() {
    let (world, one, _two) = start_pool_with("").await;
    let resume = kube_proxy(&format!(
        "watch=true&resourceVersion={}",
        version(&one.send(SLICES).await.ok())
    ));
    one.set_online(false).await;
    for state in ["10.1.1.2", "10.1.1.1"] {
        one.send(status(1, state)).await.ok();
        sleep(Duration::from_hours(1)).await;
        let slice = one.watch(resume.clone()).await.expect("MODIFIED web").await;
        assert_eq!(endpoints(&slice), format!("{state} 10.1.2.1 10.1.3.1"));
    }

    // The stream of pods delivers an older state before the replayed one.
    one.send(status(1, "10.1.1.3")).await.ok();
    expect(&[&one], 1, "10.1.1.3 10.1.2.1 10.1.3.1").await;
    let mut watch = one.watch(kube_proxy("watch=true")).await;
    watch.expect("ADDED web").await;
    let label = json!({"metadata": {"labels": {"changed": "offline"}}});
    world.patch(&format!("{PODS}/p1"), label).await;
    one.set_online(true).await;
    watch.expect_silence().await;
    drop(watch);
    expect(&[&one], 30, INITIAL_ENDPOINTS).await;
    let slice = one.watch(resume).await.expect("MODIFIED web").await;
    assert_eq!(endpoints(&slice), INITIAL_ENDPOINTS);
}
