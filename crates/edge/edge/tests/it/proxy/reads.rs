//! Gets, lists and discovery, online and offline.

use super::*;

const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";

async fn with_config_maps() -> (Arc<TestCluster>, Node) {
    let cluster = TestCluster::start().await;
    for (name, app) in [("a", "web"), ("b", "db"), ("c", "web")] {
        cluster.create_config_map(name, app).await;
    }
    let node = cluster.start_node(1).await;
    (cluster, node)
}

#[tokio::test(start_paused = true)]
async fn listed_objects_are_served_after_an_offline_restart_with_selectors_and_pages() {
    let (cluster, node) = with_config_maps().await;
    cluster
        .create(
            "/api/v1/namespaces/other/configmaps",
            json!({"metadata": {"name": "x"}}),
        )
        .await;
    let online = node.send("/api/v1/configmaps").await.ok();
    let node = node.restart_offline().await;
    let offline = node.send("/api/v1/configmaps").await.ok();
    assert_eq!(
        (version(&offline), &offline["kind"]),
        (version(&online), &online["kind"])
    );
    assert_eq!(node.send(CONFIG_MAPS).await.names(), ["a", "b", "c"]);
    assert_eq!(
        node.send(format!("{CONFIG_MAPS}?labelSelector=app%3Dweb"))
            .await
            .names(),
        ["a", "c"]
    );
    assert_eq!(
        node.send("/api/v1/configmaps?fieldSelector=metadata.name%3Dx")
            .await
            .names(),
        ["x"]
    );
    assert_eq!(
        node.send(format!("{CONFIG_MAPS}/b")).await.ok(),
        cluster.send(format!("{CONFIG_MAPS}/b")).await.ok()
    );
    assert_eq!(node.send(format!("{CONFIG_MAPS}/nothing")).await.code, 404);

    let first = node.send(format!("{CONFIG_MAPS}?limit=2")).await;
    let token = first.value["metadata"]["continue"].as_str().unwrap().to_owned();
    assert_eq!(first.names(), ["a", "b"]);
    let second = node.send(format!("{CONFIG_MAPS}?limit=2&continue={token}")).await;
    assert!(second.value["metadata"]["continue"].is_null());
    assert_eq!(second.names(), ["c"]);
    for token in ["edge.broken", "of-the-cloud"] {
        assert_eq!(
            node.send(format!("{CONFIG_MAPS}?limit=2&continue={token}"))
                .await
                .code,
            410
        );
    }
    assert_eq!(
        node.send(format!("{CONFIG_MAPS}?labelSelector=a%20b")).await.code,
        400
    );
}

#[tokio::test(start_paused = true)]
async fn forwarded_and_offline_responses_match_in_every_format() {
    let (cluster, node) = with_config_maps().await;
    let metadata =
        |media: &str, list: &str| format!("{media};as=PartialObjectMetadata{list};g=meta.k8s.io;v=v1");
    let mut cases = Vec::new();
    for (path, list) in [(CONFIG_MAPS.to_owned(), "List"), (format!("{CONFIG_MAPS}/a"), "")] {
        for accept in [
            PROTOBUF.to_owned(),
            format!("{PROTOBUF},application/json"),
            metadata("application/json", list),
            metadata(PROTOBUF, list),
            TABLE.to_owned(),
        ] {
            cases.push(req(&path).header("accept", &accept));
        }
    }
    for online in [true, false] {
        node.set_online(online).await;
        for case in &cases {
            let (from_proxy, from_cloud) = (node.send(case.clone()).await, cluster.send(case.clone()).await);
            let media = |reply: &Reply| {
                reply.headers["content-type"]
                    .to_str()
                    .unwrap()
                    .split(';')
                    .next()
                    .unwrap()
                    .to_owned()
            };
            assert_eq!(media(&from_proxy), media(&from_cloud));
            assert_eq!(
                from_proxy.ok(),
                from_cloud.ok(),
                "{:?}, online: {online}",
                case.request
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn table_and_paged_reads_store_full_objects() {
    let (_world, node) = with_config_maps().await;
    let first = node
        .send(req(format!("{CONFIG_MAPS}?limit=2")).header("accept", TABLE))
        .await
        .ok();
    node.set_online(false).await;
    assert_eq!(
        node.send(CONFIG_MAPS).await.code,
        503,
        "a partial list is not stored"
    );
    node.set_online(true).await;
    let token = first["metadata"]["continue"].as_str().unwrap();
    node.send(req(format!("{CONFIG_MAPS}?limit=2&continue={token}")).header("accept", TABLE))
        .await
        .ok();
    node.set_online(false).await;
    assert_eq!(node.send(CONFIG_MAPS).await.names(), ["a", "b", "c"]);
}

#[tokio::test(start_paused = true)]
async fn narrower_and_older_lists_do_not_damage_a_stored_one() {
    let (cluster, node) = with_config_maps().await;
    let old = version(&cluster.send(CONFIG_MAPS).await.ok());
    cluster.create_config_map("d", "db").await;
    node.send(CONFIG_MAPS).await.ok();
    assert!(
        node.send(format!("{CONFIG_MAPS}?fieldSelector=metadata.name%3Dnothing"))
            .await
            .names()
            .is_empty()
    );
    assert_eq!(
        node.send(format!("{CONFIG_MAPS}?labelSelector=app%3Ddb"))
            .await
            .names(),
        ["b", "d"]
    );
    let exact = format!("{CONFIG_MAPS}?resourceVersion={old}&resourceVersionMatch=Exact");
    assert_eq!(node.send(&exact).await.names(), ["a", "b", "c"]);
    node.set_online(false).await;
    assert_eq!(node.send(CONFIG_MAPS).await.names(), ["a", "b", "c", "d"]);
    assert_eq!(node.send(&exact).await.code, 410);
}

#[tokio::test(start_paused = true)]
async fn online_only_reads_with_a_resource_version_are_served_locally() {
    let (_world, node) = with_config_maps().await;
    node.send(format!("{CONFIG_MAPS}?resourceVersion=0")).await.ok();
    let before = node.link.count_requests(&[CONFIG_MAPS]);
    assert_eq!(
        node.send(format!("{CONFIG_MAPS}?resourceVersion=0&limit=1"))
            .await
            .names(),
        ["a", "b", "c"]
    );
    node.send(format!("{CONFIG_MAPS}/a?resourceVersion=0")).await.ok();
    assert_eq!(node.link.count_requests(&[CONFIG_MAPS]), before);
    node.send(CONFIG_MAPS).await.ok();
    node.send(format!("{CONFIG_MAPS}/a")).await.ok();
    assert_eq!(node.link.count_requests(&[CONFIG_MAPS]), before + 2);
}

#[tokio::test(start_paused = true)]
async fn an_offline_get_has_the_newest_state_that_was_read() {
    let (cluster, node) = with_config_maps().await;
    node.send(CONFIG_MAPS).await.ok();
    cluster
        .patch(&format!("{CONFIG_MAPS}/a"), json!({"data": {"k": "new"}}))
        .await;
    cluster.delete(&format!("{CONFIG_MAPS}/b")).await;
    for name in ["a", "b"] {
        node.send(format!("{CONFIG_MAPS}/{name}")).await;
    }
    node.send("/api/v1/namespaces/default").await.ok();
    node.send(req(format!("POST {CONFIG_MAPS}")).json(&json!({"metadata": {"name": "written"}})))
        .await
        .ok();
    let node = node.restart_offline().await;
    assert_eq!(
        node.send(format!("{CONFIG_MAPS}/a")).await.ok()["data"]["k"],
        "new"
    );
    assert_eq!(node.send(format!("{CONFIG_MAPS}/b")).await.code, 404);
    node.send(format!("{CONFIG_MAPS}/written")).await.ok();
    let list = node.send(CONFIG_MAPS).await;
    assert_eq!(list.value["items"][0]["data"]["k"], "new");
    assert_eq!(list.names(), ["a", "c", "written"]);
    node.send("/api/v1/namespaces/default").await.ok();
}

#[tokio::test(start_paused = true)]
async fn uncached_objects_get_503_and_only_known_absent_ones_get_404() {
    let (_world, node) = with_config_maps().await;
    let absent = [
        format!("{CONFIG_MAPS}/absent"),
        "/apis/sample.k8s.io/v1".to_owned(),
    ];
    for online in [true, false] {
        node.set_online(online).await;
        for path in &absent {
            assert_eq!(node.send(path).await.code, 404, "{path}");
        }
    }
    let by_name = |name: &str| format!("{CONFIG_MAPS}?fieldSelector=metadata.name%3D{name}");
    assert!(node.send(by_name("absent")).await.names().is_empty());
    for path in [
        "/api/v1/pods?fieldSelector=spec.nodeName%3Dedge-2",
        "/apis/sample.k8s.io/v1/abcs",
        "/apis/apps/v1",
        &format!("{PODS}/a"),
        &by_name("a"),
        "/healthz",
        "/api/v1/namespaces/../secrets",
        "/api/v1/namespaces/a/secrets/..%2F..%2Fx",
        &format!("{PODS}/a/log"),
    ] {
        assert_eq!(node.send(path).await.code, 503, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cached_api_error_is_served_offline_until_a_read_succeeds() {
    let (cluster, node) = with_config_maps().await;
    let requests = [CONFIG_MAPS, &format!("{CONFIG_MAPS}/a")].map(|path| req(path).token("ann"));
    for (resources, code) in [(&[][..], 403), (&["configmaps"], 200), (&[], 403)] {
        cluster.create_user("ann", "ann", resources).await;
        for online in [true, false] {
            node.set_online(online).await;
            for request in &requests {
                assert_eq!(node.send(request.clone()).await.code, code);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn custom_resources_and_discovery_are_served_offline() {
    let (cluster, node) = with_config_maps().await;
    let path = "/apis/example.com/v1/namespaces/default/mice";
    cluster
        .create_crd("example.com", "v1", "Mouse", "mice", "Namespaced")
        .await;
    let mouse = json!({
        "apiVersion": "example.com/v1", "kind": "Mouse", "metadata": {"name": "m"}, "schedule": "daily",
    });
    cluster.create(path, mouse).await;
    let aggregated = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";
    let requests = [
        req(path).header("accept", &format!("{PROTOBUF},application/json")),
        req("/apis/example.com/v1/namespaces/other/mice"),
        req("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/mice.example.com"),
        req("/apis").header("accept", aggregated),
        req("/apis"),
        req("/apis/example.com/v1"),
        req("/openapi/v3/apis/example.com/v1"),
        req("/version"),
    ];
    let mut online = Vec::new();
    for request in &requests {
        online.push(node.send(request.clone()).await);
    }
    let node = node.restart_offline().await;
    for (request, online) in requests.into_iter().zip(online) {
        let offline = node.send(request).await;
        assert_eq!(offline.headers["content-type"], online.headers["content-type"]);
        let mut online = online.ok();
        // The cloud's list of a custom resource has an empty `continue` token. Remove it before comparing.
        if let Some(Value::Object(metadata)) = online.get_mut("metadata") {
            metadata.remove("continue");
        }
        assert_eq!(offline.ok(), online);
    }
    let table = node.send(req(path).header("accept", TABLE)).await.ok();
    assert_eq!(table["rows"][0]["cells"], json!(["m", "daily"]));
}

#[tokio::test(start_paused = true)]
async fn a_watched_custom_resource_is_stored_and_evicted_with_its_crd() {
    const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let (cluster, node) = with_config_maps().await;
    let (mice, cats) = ("/apis/example.com/v1/mice", "/apis/example.com/v1/cats");
    for (kind, plural) in [("Mouse", "mice"), ("Cat", "cats")] {
        cluster
            .create_crd("example.com", "v1", kind, plural, "Cluster")
            .await;
    }
    let mut watch = node.watch(format!("{mice}?watch=true")).await;
    for name in ["m1", "m2"] {
        cluster
            .create(
                mice,
                json!({"apiVersion": "example.com/v1", "kind": "Mouse", "metadata": {"name": name}}),
            )
            .await;
        watch.expect(&format!("ADDED {name}")).await;
    }
    cluster.delete(&format!("{mice}/m1")).await;
    let latest = cluster
        .patch(&format!("{mice}/m2"), json!({"schedule": "daily"}))
        .await;
    watch.expect("DELETED m1").await;
    watch.expect("MODIFIED m2").await;
    node.send(cats).await.ok();
    cluster.delete(&format!("{CRDS}/cats.example.com")).await;
    eventually(async || node.send(cats).await.code == 404).await;
    let metadata = req(CRDS).header(
        "accept",
        &format!("{PROTOBUF};as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"),
    );
    let online = node.send(metadata.clone()).await.ok();

    let node = node.restart_offline().await;
    assert_eq!(node.send(mice).await.ok()["items"], json!([latest]));
    assert_eq!(node.send(cats).await.code, 404);
    assert_eq!(online["kind"], "PartialObjectMetadataList");
    assert_eq!(node.send(metadata).await.ok(), online);
}

#[tokio::test(start_paused = true)]
async fn a_pool_scope_resource_that_the_cloud_lacks_is_not_found() {
    let cluster = TestCluster::start().await;
    let mut config = Config::for_node("edge-1", "site");
    config
        .pool_scope
        .push(("example.com".into(), "v1".into(), "mice".into()));
    let node = cluster.start_node_with(config).await;
    for query in ["", "?resourceVersion=0", "?watch=true"] {
        assert_eq!(
            node.respond(format!("/apis/example.com/v1/mice{query}"))
                .await
                .status(),
            404,
            "{query}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_falls_back_to_the_mirror_before_its_timeout() {
    let (_world, node) = with_config_maps().await;
    node.send(CONFIG_MAPS).await.ok();
    node.link.state().drops_traffic = true;
    for target in ["?timeoutSeconds=5", "/a?timeout=5s"] {
        let began = tokio::time::Instant::now();
        node.send(format!("{CONFIG_MAPS}{target}")).await.ok();
        assert_eq!(began.elapsed().as_secs(), 3);
    }
    let unlimited = timeout(Duration::from_secs(10), node.send(CONFIG_MAPS)).await;
    assert!(unlimited.is_err(), "a read without a timeout waits for the cloud");
}

#[tokio::test(start_paused = true)]
async fn a_list_of_secrets_is_removed_a_day_after_its_last_use() {
    let (_world, node) = with_config_maps().await;
    node.send("/api/v1/secrets").await.ok();
    node.send(CONFIG_MAPS).await.ok();
    node.set_online(false).await;
    sleep(Duration::from_hours(25)).await;
    let stored = || {
        Vec::from_iter(
            node.proxy
                .status()
                .streams
                .into_iter()
                .map(|stream| stream.resource),
        )
    };
    assert_eq!(
        stored(),
        ["configmaps", "configmaps", "nodes", "pods", "secrets"],
        "nothing expires offline"
    );
    node.set_online(true).await;
    eventually(async || !stored().contains(&"secrets".to_owned())).await;
    assert_eq!(stored()[..4], ["configmaps", "configmaps", "nodes", "pods"]);
}
