//! Writes while the cloud is unreachable, and their replay.

use super::*;

const STRATEGIC_MERGE: &str = "application/strategic-merge-patch+json";
const EVENTS: &str = "/api/v1/namespaces/default/events";

fn condition_patch(kind: &str, status: &str) -> TestRequest {
    let patch = json!({"status": {"conditions": [{"type": kind, "status": status}]}});
    req(format!("PATCH {PODS}/p/status")).body(STRATEGIC_MERGE, patch.to_string())
}

/// `TYPE=STATUS` of each condition, sorted.
fn conditions(pod: &Value) -> Vec<String> {
    let all = pod["status"]["conditions"].as_array().into_iter().flatten();
    let mut all: Vec<_> = all
        .map(|condition| format!("{}={}", condition["type"], condition["status"]).replace('"', ""))
        .collect();
    all.sort();
    all
}

async fn offline_with_pod() -> (Arc<TestCluster>, Node) {
    let cluster = TestCluster::start().await;
    cluster.create_pod("p", "edge-1").await;
    let node = cluster.start_node(1).await;
    node.send(format!("{PODS}?resourceVersion=0")).await.ok();
    node.set_online(false).await;
    (cluster, node)
}

async fn reconnect_and_replay(node: &Node) {
    node.set_online(true).await;
    eventually(async || node.proxy.status().queued_writes == 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_queued_status_shows_in_gets_survives_a_crash_and_reaches_watches_only_through_the_cloud() {
    let (cluster, node) = offline_with_pod().await;
    for (kind, status) in [("Ready", "False"), ("Initialized", "True"), ("Ready", "True")] {
        let response = node
            .send(condition_patch(kind, status).header("accept", PROTOBUF))
            .await
            .ok();
        assert!(conditions(&response).contains(&format!("{kind}={status}")));
    }
    cluster.send(condition_patch("Gate", "True")).await.ok();
    let node = node.crash_offline(1).await;
    assert_eq!(node.proxy.status().queued_writes, 1);
    assert_eq!(
        conditions(&node.send(format!("{PODS}/p")).await.ok()),
        ["Initialized=True", "Ready=True"]
    );
    let mut pods = node.send(format!("{PODS}?resourceVersion=0")).await.ok();
    node.proxy.apply_queued_statuses(&mut pods);
    assert_eq!(conditions(&pods["items"][0]), ["Initialized=True", "Ready=True"]);
    let mut watch = node.watch(format!("{PODS}?watch=true")).await;
    assert!(conditions(&watch.expect("ADDED p").await).is_empty());
    watch.expect_silence().await;
    reconnect_and_replay(&node).await;
    watch.expect("MODIFIED p").await;
    assert_eq!(
        conditions(&watch.expect("MODIFIED p").await),
        ["Gate=True", "Initialized=True", "Ready=True"]
    );
    assert_eq!(node.link.count_requests(&["PATCH"]), 1);
}

#[tokio::test(start_paused = true)]
async fn a_later_write_is_not_overtaken_by_a_queued_one() {
    let (cluster, node) = offline_with_pod().await;
    node.send(condition_patch("Ready", "False")).await.ok();
    node.cloud.set_online(true);
    node.send(condition_patch("Ready", "True")).await.ok();
    reconnect_and_replay(&node).await;
    assert_eq!(
        conditions(&cluster.send(format!("{PODS}/p")).await.ok()),
        ["Ready=True"]
    );
}

#[tokio::test(start_paused = true)]
async fn a_queued_status_never_reaches_another_pod_of_the_same_name() {
    let (cluster, node) = offline_with_pod().await;
    node.send(condition_patch("Ready", "True")).await.ok();
    cluster.delete(&format!("{PODS}/p")).await;
    cluster.create_pod("p", "edge-1").await;
    reconnect_and_replay(&node).await;
    assert!(conditions(&cluster.send(format!("{PODS}/p")).await.ok()).is_empty());
}

#[tokio::test(start_paused = true)]
async fn events_are_replayed_with_their_latest_count() {
    let cluster = TestCluster::start().await;
    let node = cluster.start_node(1).await;
    let create = |name: &str, count: u32| {
        let involved = json!({"namespace": "default", "name": "p"});
        let event = json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": name}, "involvedObject": involved, "count": count});
        req(format!("POST {EVENTS}")).body(PROTOBUF, codec::protobuf::encode(&event).unwrap())
    };
    let patch_count =
        |name: &str| req(format!("PATCH {EVENTS}/{name}")).body(STRATEGIC_MERGE, r#"{"count":2}"#);
    node.send(create("old", 1)).await.ok();
    node.set_online(false).await;
    assert_eq!(node.send(create("new", 1)).await.code, 201);
    assert_eq!(node.send(patch_count("new")).await.ok()["count"], 2);
    assert_eq!(
        node.send(patch_count("old")).await.code,
        404,
        "a 404 makes the recorder recreate the Event"
    );
    node.send(create("old", 2)).await.ok();
    reconnect_and_replay(&node).await;
    for name in ["new", "old"] {
        assert_eq!(cluster.send(format!("{EVENTS}/{name}")).await.ok()["count"], 2);
    }
}

#[tokio::test(start_paused = true)]
async fn other_offline_writes_get_the_responses_that_a_kubelet_expects() {
    let (cluster, node) = offline_with_pod().await;
    cluster
        .create("/api/v1/nodes", json!({"metadata": {"name": "edge-1"}}))
        .await;
    node.set_online(true).await;
    node.send("/api/v1/nodes/edge-1").await.ok();
    node.set_online(false).await;
    let mirror_pod = json!({"metadata": {"name": "m", "annotations": {"kubernetes.io/config.mirror": "x"}}});
    let status = |patch: &'static str| req(format!("PATCH {PODS}/p/status")).body(MERGE, patch);
    for (request, code) in [
        (
            req("POST /api/v1/nodes").json(&json!({"metadata": {"name": "edge-1"}})),
            201,
        ),
        (
            req("POST /api/v1/nodes").json(&json!({"metadata": {"name": "edge-2"}})),
            503,
        ),
        (req(format!("POST {PODS}")).json(&mirror_pod), 201),
        (
            req(format!("POST {PODS}")).json(&json!({"metadata": {"name": "q"}})),
            503,
        ),
        (req(format!("PATCH {PODS}/p")).json(&json!({})), 503),
        (
            req("POST /apis/authorization.k8s.io/v1/subjectaccessreviews").json(&json!({})),
            503,
        ),
        (req(format!("DELETE {PODS}/p")), 403),
        (req(format!("DELETE {PODS}")), 403),
        (req("DELETE /api/v1/nodes/edge-1"), 403),
        (req("/api/v1/nodes/edge-1?resourceVersion=0&timeout=10s"), 200),
        (req(format!("PATCH {PODS}/unknown/status")).json(&json!({})), 503),
        (status(r#"{"metadata":{"uid":"another"}}"#), 409),
        (status(r#"{"metadata":7}"#), 400),
        (status(r#"{"status":{"conditions":7}}"#), 400),
        (status("[1]"), 400),
        (status("{"), 400),
        (
            req(format!("POST {EVENTS}")).json(&json!({"metadata": {"name": "../x"}})),
            400,
        ),
        (req(format!("POST {EVENTS}")).json(&json!("text")), 400),
        (
            req(format!("POST {EVENTS}")).body("application/json", vec![b' '; 4 << 20]),
            413,
        ),
    ] {
        let line = format!("{} {}", request.request.method(), request.request.uri());
        let reply = node.send(request).await;
        assert_eq!(reply.code, code, "{line}: {reply:?}");
    }
    assert_eq!(
        node.proxy.status().queued_writes,
        2,
        "the Node and the mirror pod"
    );
    let phase = req("PATCH /api/v1/nodes/edge-1/status").json(&json!({"status": {"phase": "Running"}}));
    assert_eq!(node.send(phase).await.ok()["status"]["phase"], "Running");
    reconnect_and_replay(&node).await;
    assert_eq!(
        cluster.send("/api/v1/nodes/edge-1").await.ok()["status"]["phase"],
        "Running"
    );
}

#[tokio::test(start_paused = true)]
async fn creates_acknowledged_offline_are_replayed() {
    let (cluster, node) = offline_with_pod().await;
    let metadata = json!({"name": "m", "annotations": {"kubernetes.io/config.mirror": "x"}});
    let spec = json!({"nodeName": "edge-1", "containers": [{"name": "c", "image": "i"}]});
    let objects = [
        (
            "/api/v1/nodes",
            json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "edge-1"}}),
        ),
        (
            PODS,
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}),
        ),
    ];
    for (path, object) in &objects {
        let create = req(format!("POST {path}")).body(PROTOBUF, codec::protobuf::encode(object).unwrap());
        assert_eq!(node.send(create.header("accept", PROTOBUF)).await.code, 201);
    }
    reconnect_and_replay(&node.crash_offline(1).await).await;
    for (path, object) in &objects {
        cluster.send(format!("{path}/{}", name(object))).await.ok();
    }
}

#[tokio::test(start_paused = true)]
async fn offline_a_client_reads_its_own_confirmed_writes() {
    let cluster = TestCluster::start().await;
    for name in ["patched", "deleted", "dry-run", "with-finalizer", "replaced"] {
        cluster.create_config_map(name, "old").await;
    }
    cluster.create_config_map("collected", "batch").await;
    cluster
        .patch(
            &format!("{CONFIG_MAPS}/with-finalizer"),
            json!({"metadata": {"finalizers": ["example.com/hold"]}}),
        )
        .await;
    cluster.create_user("ann", "ann", &[]).await;
    cluster
        .grant(
            "User",
            "ann",
            json!([{"apiGroups": [""], "resources": ["configmaps"], "verbs": ["*"]}]),
        )
        .await;
    let node = cluster.start_node(1).await;
    let new = |name: &str| json!({"metadata": {"name": name, "labels": {"app": "new"}}});
    for request in [
        req(CONFIG_MAPS),
        req(format!("{CONFIG_MAPS}/patched")),
        req(format!("PATCH {CONFIG_MAPS}/patched")).json(&new("patched")),
        req(format!("PUT {CONFIG_MAPS}/replaced"))
            .json(&new("replaced"))
            .header("accept", PROTOBUF),
        req(format!("POST {CONFIG_MAPS}")).json(&new("created")),
        req(format!("DELETE {CONFIG_MAPS}/deleted")).header("accept", PROTOBUF),
        req(format!("DELETE {CONFIG_MAPS}/dry-run")).json(&json!({"dryRun": ["All"]})),
        req(format!("DELETE {CONFIG_MAPS}/with-finalizer")),
        req(format!("DELETE {CONFIG_MAPS}?labelSelector=app%3Dbatch")),
    ] {
        node.send(request.token("ann")).await.ok();
    }
    let node = node.restart_offline().await;
    for name in [
        "patched",
        "replaced",
        "created",
        "deleted",
        "dry-run",
        "with-finalizer",
        "collected",
    ] {
        let path = format!("{CONFIG_MAPS}/{name}");
        let (local, cloud) = (
            node.send(req(&path).token("ann")).await,
            cluster.send(&path).await,
        );
        assert_eq!(
            (local.code, &local.value["metadata"]),
            (cloud.code, &cloud.value["metadata"]),
            "{name}"
        );
    }
    assert_eq!(
        node.send(req(CONFIG_MAPS).token("ann")).await.names(),
        cluster.send(CONFIG_MAPS).await.names()
    );
}

#[tokio::test(start_paused = true)]
async fn the_own_registration_is_marked_in_either_encoding_and_across_a_reboot() {
    let cluster = TestCluster::start().await;
    let mut node = cluster.start_node(1).await;
    let name = "edge-1";
    for (is_protobuf, is_online) in [(false, true), (true, true), (false, false), (true, false)] {
        let mut annotations = json!({"own": "kept"});
        let object = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "annotations": annotations}});
        let mut request = req("POST /api/v1/nodes").json(&object);
        if is_protobuf {
            request = request
                .body(PROTOBUF, codec::protobuf::encode(&object).unwrap())
                .header("accept", PROTOBUF);
        }
        node.set_online(is_online).await;
        let reply = node.send(request).await;
        assert_eq!(
            (reply.code, reply.headers["content-type"] == PROTOBUF),
            (201, is_protobuf)
        );
        node = node.crash_offline(1).await;
        reconnect_and_replay(&node).await;
        annotations[edge_api::keys::REGISTERED_BY_PROXY_ANNOTATION] = json!("true");
        let path = format!("/api/v1/nodes/{name}");
        let metadata = &cluster.send(&path).await.ok()["metadata"];
        assert_eq!(
            (&metadata["annotations"], &metadata["labels"]),
            (&annotations, &Value::Null)
        );
        cluster.delete(&path).await;
    }
}
