//! Filters with their live inputs. The rules themselves are tested in `edge-policy`.

use edge::config::Mode;

use super::*;

const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
const POOLS: &str = "/apis/apps.openyurt.io/v1beta2/nodepools";

fn request_from(agent: &str, target: impl AsRef<str>) -> TestRequest {
    req(target).header("user-agent", &format!("{agent}/v1.34.0"))
}

fn addresses(slice: &Value) -> Vec<&str> {
    let endpoints = slice["endpoints"].as_array().into_iter().flatten();
    endpoints
        .map(|endpoint| endpoint["addresses"][0].as_str().unwrap())
        .collect()
}

#[tokio::test(start_paused = true)]
async fn the_topology_follows_services_and_pool_members_on_an_open_watch() {
    let cluster = TestCluster::start().await;
    cluster
        .create_crd("apps.openyurt.io", "v1beta2", "NodePool", "nodepools", "Cluster")
        .await;
    let pool = json!({"apiVersion": "apps.openyurt.io/v1beta2", "kind": "NodePool", "metadata": {"name": "site"}, "status": {"nodes": ["edge-1", "edge-2"]}});
    cluster.create(POOLS, pool).await;
    let topology = |key: &str| json!({"openyurt.io/topologyKeys": key});
    cluster
        .create_service("web", topology("kubernetes.io/hostname"))
        .await;
    let endpoints = json!([
        {"addresses": ["10.1.0.1"], "nodeName": "edge-1"},
        {"addresses": ["10.1.0.2"], "nodeName": "edge-2"},
        {"addresses": ["10.1.0.3"], "nodeName": "edge-3"},
        {"addresses": ["10.1.0.4"]},
    ]);
    let metadata = json!({"name": "web-1", "labels": {"kubernetes.io/service-name": "web"}});
    cluster
        .create(
            SLICES,
            json!({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints}),
        )
        .await;
    let node = cluster.start_node(1).await;
    let mut watch = node
        .watch(request_from("kube-proxy", format!("{SLICES}?watch=true")).header("accept", PROTOBUF))
        .await;
    assert_eq!(addresses(&watch.expect("ADDED web-1").await), ["10.1.0.1"]);
    assert_eq!(
        addresses(&node.send(request_from("coredns", SLICES)).await.ok()["items"][0]),
        ["10.1.0.1"]
    );

    let annotate = json!({"metadata": {"annotations": topology("openyurt.io/nodepool")}});
    cluster
        .patch("/api/v1/namespaces/default/services/web", annotate)
        .await;
    assert_eq!(
        addresses(&watch.expect("MODIFIED web-1").await),
        ["10.1.0.1", "10.1.0.2"]
    );
    cluster
        .patch(&format!("{POOLS}/site"), json!({"status": {"nodes": ["edge-1"]}}))
        .await;
    assert_eq!(addresses(&watch.expect("MODIFIED web-1").await), ["10.1.0.1"]);
    cluster
        .patch(&format!("{SLICES}/web-1"), json!({"endpoints": [endpoints[2]]}))
        .await;
    assert!(
        addresses(&watch.expect("MODIFIED web-1").await).is_empty(),
        "the client receives the empty endpoint list"
    );

    let node = node.restart_offline().await;
    assert!(addresses(&node.send(request_from("kube-proxy", SLICES)).await.ok()["items"][0]).is_empty());
    assert_eq!(
        addresses(&node.send(SLICES).await.ok()["items"][0]),
        ["10.1.0.3"],
        "stored objects are unfiltered"
    );
}

#[tokio::test(start_paused = true)]
async fn filters_update_when_the_node_changes_pool() {
    let cluster = TestCluster::start().await;
    cluster
        .create_crd("apps.openyurt.io", "v1beta2", "NodePool", "nodepools", "Cluster")
        .await;
    let mut endpoints = Vec::new();
    for (name, number) in [("site", 2), ("other", 3)] {
        let node = format!("edge-{number}");
        let pool = json!({"apiVersion": "apps.openyurt.io/v1beta2", "kind": "NodePool", "metadata": {"name": name}, "status": {"nodes": [node]}});
        cluster.create(POOLS, pool).await;
        endpoints.push(json!({"addresses": [format!("10.1.0.{number}")], "nodeName": node}));
    }
    let annotations =
        json!({"openyurt.io/topologyKeys": "openyurt.io/nodepool", "nodeport.openyurt.io/listen": "other"});
    cluster.create_service("web", annotations).await;
    cluster
        .patch(
            "/api/v1/namespaces/default/services/web",
            json!({"spec": {"type": "NodePort"}}),
        )
        .await;
    let metadata = json!({"name": "web-1", "labels": {"kubernetes.io/service-name": "web"}});
    cluster
        .create(
            SLICES,
            json!({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints}),
        )
        .await;
    let node = cluster.start_node(1).await;
    let mut slices = node
        .watch(request_from("kube-proxy", format!("{SLICES}?watch=true")))
        .await;
    let mut services = node
        .watch(request_from("kube-proxy", format!("{SERVICES}?watch=true")))
        .await;
    assert_eq!(addresses(&slices.expect("ADDED web-1").await), ["10.1.0.2"]);

    let metadata = json!({"name": "edge-1", "labels": {"apps.openyurt.io/nodepool": "other"}});
    cluster
        .create("/api/v1/nodes", json!({"metadata": metadata}))
        .await;
    assert_eq!(addresses(&slices.expect("MODIFIED web-1").await), ["10.1.0.3"]);
    let (kind, status) = services.event().await.unwrap();
    assert_eq!((kind.as_str(), &status["code"]), ("ERROR", &json!(410)));

    let node = node.restart_offline().await;
    assert_eq!(
        addresses(&node.send(request_from("kube-proxy", SLICES)).await.ok()["items"][0]),
        ["10.1.0.3"]
    );
    assert_eq!(
        node.send(request_from("kube-proxy", SERVICES)).await.names(),
        ["web"]
    );
    assert_eq!(node.proxy.pool(), "other");
}

#[tokio::test(start_paused = true)]
async fn the_pool_is_the_union_of_its_own_node_buckets() {
    const BUCKETS: &str = "/apis/apps.openyurt.io/v1alpha1/nodebuckets";
    let cluster = TestCluster::start().await;
    cluster
        .create_crd(
            "apps.openyurt.io",
            "v1alpha1",
            "NodeBucket",
            "nodebuckets",
            "Cluster",
        )
        .await;
    let mut endpoints = Vec::new();
    for (number, pool) in [(1, "site"), (2, "site"), (3, "other")] {
        let node = format!("edge-{number}");
        let metadata = json!({"name": node, "labels": {"openyurt.io/pool-name": pool}});
        let bucket = json!({"apiVersion": "apps.openyurt.io/v1alpha1", "kind": "NodeBucket", "metadata": metadata, "nodes": [{"name": node}]});
        cluster.create(BUCKETS, bucket).await;
        endpoints.push(json!({"addresses": [format!("10.1.0.{number}")], "nodeName": node}));
    }
    cluster
        .create_service("web", json!({"openyurt.io/topologyKeys": "openyurt.io/nodepool"}))
        .await;
    let metadata = json!({"name": "web-1", "labels": {"kubernetes.io/service-name": "web"}});
    cluster
        .create(
            SLICES,
            json!({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints}),
        )
        .await;
    let mut config = Config::for_node("edge-1", "site");
    config.node_bucket_topology = true;
    let node = cluster.start_node_with(config).await;
    let mut watch = node
        .watch(request_from("kube-proxy", format!("{SLICES}?watch=true")))
        .await;
    assert_eq!(
        addresses(&watch.expect("ADDED web-1").await),
        ["10.1.0.1", "10.1.0.2"]
    );
    cluster.delete(&format!("{BUCKETS}/edge-2")).await;
    assert_eq!(addresses(&watch.expect("MODIFIED web-1").await), ["10.1.0.1"]);
    let node = node.restart_offline().await;
    assert_eq!(
        addresses(&node.send(request_from("coredns", SLICES)).await.ok()["items"][0]),
        ["10.1.0.1"]
    );
}

#[tokio::test(start_paused = true)]
async fn yurt_hub_cfg_filters_more_user_agents_and_a_filtered_object_yields_a_deleted_event() {
    let cluster = TestCluster::start().await;
    cluster
        .create_service("a", json!({"svc.openyurt.io/discard": "true"}))
        .await;
    let node = cluster.start_node(1).await;
    let mut watch = node
        .watch(request_from("kube-proxy", format!("{SERVICES}?watch=true")))
        .await;
    watch.expect("ADDED a").await;
    cluster
        .patch(
            "/api/v1/namespaces/default/services/a",
            json!({"spec": {"type": "LoadBalancer"}}),
        )
        .await;
    watch.expect("DELETED a").await;
    assert_eq!(node.send(request_from("cilium", SERVICES)).await.names(), ["a"]);
    let metadata = json!({"name": "yurt-hub-cfg", "labels": {"openyurt.io/configmap-name": "yurt-hub-cfg"}});
    let map = json!({"metadata": metadata, "data": {"discardcloudservice": "cilium"}});
    cluster
        .create("/api/v1/namespaces/kube-system/configmaps", map)
        .await;
    eventually(async || {
        node.send(request_from("cilium", SERVICES))
            .await
            .names()
            .is_empty()
    })
    .await;
    let node = node.restart_offline().await;
    assert!(
        node.send(request_from("cilium", SERVICES))
            .await
            .names()
            .is_empty()
    );
}

#[tokio::test(start_paused = true)]
async fn pod_env_is_rewritten_to_the_proxy_address_in_kubelet_gets_and_patches() {
    let cluster = TestCluster::start().await;
    cluster.create_pod("p", "edge-1").await;
    let node = cluster.start_node(1).await;
    let host = |pod: Value| pod["spec"]["containers"][0]["env"][0]["value"].clone();
    for online in [true, false] {
        node.set_online(online).await;
        for request in [
            request_from("kubelet", format!("{PODS}/p")),
            request_from("kubelet", format!("PATCH {PODS}/p/status")).json(&json!({})),
        ] {
            assert_eq!(
                host(node.send(request.header("accept", PROTOBUF)).await.ok()),
                "169.254.2.1"
            );
        }
        assert_eq!(host(node.send(format!("{PODS}/p")).await.ok()), "x");
    }
}

#[tokio::test(start_paused = true)]
async fn cloud_mode_filters_and_shares_watches_but_has_no_offline_cache() {
    let cluster = TestCluster::start().await;
    cluster.create_service("kubernetes", json!({})).await;
    let mut config = Config::for_node("edge-1", "site");
    config.mode = Mode::Cloud;
    let node = cluster.start_node_with(config).await;
    let services = node
        .send(request_from("kubelet", format!("{SERVICES}?resourceVersion=0")))
        .await
        .ok();
    assert_eq!(services["items"][0]["spec"]["clusterIP"], "169.254.2.1");
    cluster.create_pod("p", "edge-1").await;
    let pod = node.send(request_from("kubelet", format!("{PODS}/p"))).await.ok();
    assert_eq!(
        pod["spec"]["containers"][0]["env"][0]["value"], "x",
        "edge-only filters are off in cloud mode"
    );
    node.send(CONFIG_MAPS).await.ok();
    node.link.state().is_down = true;
    for request in [
        req(CONFIG_MAPS),
        request_from("kubelet", format!("{PODS}/p")),
        request_from("kubelet", format!("PATCH {PODS}/p/status")).json(&json!({})),
        req("POST /api/v1/namespaces/default/events").json(&json!({"metadata": {"name": "e"}})),
    ] {
        assert_eq!(node.send(request).await.code, 503);
    }
}

#[tokio::test(start_paused = true)]
async fn an_unknown_pool_keeps_traffic_on_the_node_and_its_last_known_members() {
    /// Asserts the hosts of the endpoints, online and after a restart offline.
    async fn expect(node: Node, hosts: &[u8]) -> Node {
        let expected = Vec::from_iter(hosts.iter().map(|host| format!("10.1.0.{host}")));
        node.set_online(true).await;
        sleep(WAIT_TIMEOUT).await;
        let online = node.send(request_from("kube-proxy", SLICES)).await.ok();
        let node = node.restart_offline().await;
        for list in [online, node.send(request_from("kube-proxy", SLICES)).await.ok()] {
            assert_eq!(addresses(&list["items"][0]), expected);
        }
        node
    }
    let cluster = TestCluster::start().await;
    cluster
        .create_service("web", json!({"openyurt.io/topologyKeys": "openyurt.io/nodepool"}))
        .await;
    let endpoints = [1, 2, 3]
        .map(|host| json!({"addresses": [format!("10.1.0.{host}")], "nodeName": format!("edge-{host}")}));
    let metadata = json!({"name": "web-1", "labels": {"kubernetes.io/service-name": "web"}});
    cluster
        .create(
            SLICES,
            json!({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints}),
        )
        .await;
    // Neither the CRD nor the pool exists at first.
    let node = expect(cluster.start_node(1).await, &[1]).await;
    cluster
        .create_crd("apps.openyurt.io", "v1beta2", "NodePool", "nodepools", "Cluster")
        .await;
    let node = expect(node, &[1]).await;

    // The node moves from the pool of its flag, and then loses its Node and its NodePool.
    for (name, member) in [("site", "edge-2"), ("other", "edge-3")] {
        let pool = json!({"apiVersion": "apps.openyurt.io/v1beta2", "kind": "NodePool", "metadata": {"name": name}, "status": {"nodes": [member]}});
        cluster.create(POOLS, pool).await;
    }
    let metadata = json!({"name": "edge-1", "labels": {"apps.openyurt.io/nodepool": "other"}});
    cluster
        .create("/api/v1/nodes", json!({"metadata": metadata}))
        .await;
    let mut node = expect(node, &[1, 3]).await;
    for path in ["/api/v1/nodes/edge-1", &format!("{POOLS}/other")] {
        cluster.delete(path).await;
        node = expect(node, &[1, 3]).await;
    }

    let mut switched_off = Config::for_node("edge-2", "site");
    switched_off.node_pool_topology = false;
    expect(cluster.start_node_with(switched_off).await, &[1, 2, 3]).await;
}
