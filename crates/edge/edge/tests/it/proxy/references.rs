//! Tests that the objects referenced by the node's pods stay stored and current, although no client reads them.

use super::*;

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const YEAR: i64 = 365 * 86_400;

async fn create_secret(cluster: &TestCluster, name: &str) -> Value {
    cluster
        .create(
            SECRETS,
            json!({"metadata": {"name": name}, "data": {"p": "b25l"}}),
        )
        .await
}

async fn create_pod(cluster: &TestCluster, name: &str, node: &str, secrets: &[String], volumes: Value) {
    let from = Vec::from_iter(secrets.iter().map(|name| json!({"secretRef": {"name": name}})));
    let spec = json!({"nodeName": node, "containers": [{"name": "c", "image": "i", "envFrom": from}], "volumes": volumes});
    cluster
        .create(PODS, json!({"metadata": {"name": name}, "spec": spec}))
        .await;
}

/// Returns the path with which the kubelet reads a Secret.
fn secret_list_path(name: &str) -> String {
    format!("{SECRETS}?fieldSelector=metadata.name%3D{name}&resourceVersion=0")
}

async fn advance_days(days: u64) {
    for _ in 0..days {
        tokio::time::advance(Duration::from_hours(24)).await;
        sleep(Duration::from_secs(30)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn references_are_kept_current_for_as_long_as_a_pod_needs_them_and_no_longer() {
    // With few references, the proxy watches each of them, including the cluster CA ConfigMap. With many, it polls.
    for (count, delay, connections) in [(2, 1, 3), (20, 61, 0)] {
        let cluster = TestCluster::start().await;
        let node = cluster.start_node(1).await;
        sleep(Duration::from_secs(1)).await;
        let idle_connections = node.link.open_responses();
        let names = Vec::from_iter((0..count).map(|number| format!("s{number}")));
        for name in names.iter().map(String::as_str).chain(["foreign"]) {
            create_secret(&cluster, name).await;
        }
        create_pod(&cluster, "a", "edge-1", &names[..1], json!([])).await;
        create_pod(&cluster, "b", "edge-1", &names, json!([])).await;
        create_pod(&cluster, "c", "edge-2", &["foreign".to_owned()], json!([])).await;
        advance_days(3).await;
        sleep(Duration::from_secs(150)).await;
        assert_eq!(node.link.open_responses(), idle_connections + connections);
        let changed = cluster
            .patch(&format!("{SECRETS}/s0"), json!({"data": {"p": "dHdv"}}))
            .await;
        sleep(Duration::from_secs(delay)).await;

        let node = node.restart_offline().await;
        assert_eq!(
            node.send(secret_list_path("s0")).await.ok()["items"],
            json!([changed])
        );
        node.send(format!("{SECRETS}/s1")).await.ok();
        assert_eq!(node.send(secret_list_path("foreign")).await.code, 503);

        node.set_online(true).await;
        cluster.delete(&format!("{PODS}/b")).await;
        advance_days(4).await;
        let node = node.restart_offline().await;
        assert_eq!(node.send(secret_list_path("s0")).await.names(), ["s0"]);
        assert_eq!(node.send(secret_list_path("s1")).await.code, 503);
    }
}

#[tokio::test(start_paused = true)]
async fn pvc_references_are_resolved_and_reported_missing_until_fetched() {
    let cluster = TestCluster::start().await;
    let node = cluster.start_node(1).await;
    node.link.state().failing_target = Some("/secrets/");
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
    create_pod(&cluster, "p", "edge-1", &["absent".to_owned()], volumes).await;
    let missing = || {
        let missing = node.proxy.missing_references().into_iter();
        Vec::from_iter(missing.map(|(pod, reference)| format!("{pod}: {reference}")))
    };
    eventually(async || missing() == ["default/p: secrets default/absent"]).await;
    let paths = cluster.create_bound_claim("data", "key").await;
    create_secret(&cluster, "key").await;
    eventually(async || missing().len() == 2).await;
    node.link.state().failing_target = None;
    eventually(async || missing().is_empty()).await;

    let node = node.restart_offline().await;
    for path in paths {
        assert_eq!(node.send(&path).await.ok(), cluster.send(&path).await.ok());
    }
    assert!(node.send(secret_list_path("absent")).await.names().is_empty());
    assert_eq!(node.send(format!("{SECRETS}/absent")).await.code, 404);
    assert_eq!(node.proxy.missing_references(), []);
    let absent = ("default/p".to_owned(), "secrets default/absent".to_owned());
    assert!(node.proxy.nonexistent_references().contains(&absent));
}

#[tokio::test(start_paused = true)]
async fn objects_recreated_with_a_pod_are_fetched_at_once() {
    for is_online in [true, false] {
        let cluster = TestCluster::start().await;
        let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
        let paths = cluster.create_bound_claim("data", "old").await;
        create_pod(&cluster, "p", "edge-1", &[], volumes.clone()).await;
        let node = cluster.start_node(1).await;
        sleep(Duration::from_secs(5)).await;
        node.set_online(is_online).await;
        for path in paths[..2].iter().chain([&format!("{PODS}/p")]) {
            cluster
                .patch(path, json!({"metadata": {"finalizers": null}}))
                .await;
            cluster.delete(path).await;
        }
        let paths = cluster.create_bound_claim("data", "new").await;
        create_secret(&cluster, "new").await;
        create_pod(&cluster, "p", "edge-1", &[], volumes).await;
        node.set_online(true).await;
        sleep(Duration::from_secs(10)).await;

        let node = node.restart_offline().await;
        for path in &paths {
            assert_eq!(node.send(path).await.ok(), cluster.send(path).await.ok());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_csi_node_is_stored_although_the_kubelet_has_not_read_it() {
    const CSI_NODES: &str = "/apis/storage.k8s.io/v1/csinodes";
    let cluster = TestCluster::start().await;
    let created = cluster
        .create(
            CSI_NODES,
            json!({"metadata": {"name": "edge-1"}, "spec": {"drivers": []}}),
        )
        .await;
    let node = cluster.start_node(1).await;
    advance_days(40).await;
    let node = node.restart_offline().await;
    assert_eq!(node.send(format!("{CSI_NODES}/edge-1")).await.ok(), created);
}

#[tokio::test(start_paused = true)]
async fn an_api_rejection_does_not_evict_referenced_objects() {
    let cluster = TestCluster::start().await;
    create_secret(&cluster, "s").await;
    create_pod(&cluster, "p", "edge-1", &["s".to_owned()], json!([])).await;
    let node = cluster.start_node(1).await;
    sleep(Duration::from_secs(5)).await;
    let rule = json!({"apiGroups": [""], "resources": ["pods", "configmaps"], "verbs": ["*"]});
    cluster.grant("Group", "system:nodes", json!([rule])).await;
    node.link.reset();
    sleep(Duration::from_secs(70)).await;
    assert_eq!(node.send(format!("{SECRETS}/s")).await.code, 403);
    assert_eq!(
        node.restart_offline()
            .await
            .send(secret_list_path("s"))
            .await
            .names(),
        ["s"]
    );
}

#[tokio::test(start_paused = true)]
async fn clock_jumps_do_not_expire_stored_lists() {
    for (skew_at_boot, later_skew) in [(-54 * YEAR, 0), (0, 54 * YEAR), (54 * YEAR, 0)] {
        let cluster = TestCluster::start().await;
        create_secret(&cluster, "s").await;
        cluster.set_skew("edge-1", skew_at_boot);
        let node = cluster.start_node(1).await;
        node.send(SECRETS).await.ok();
        let node = node.restart_offline().await;
        node.set_online(true).await;
        cluster.set_skew("edge-1", later_skew);
        tokio::time::advance(Duration::from_hours(3)).await;
        sleep(Duration::from_secs(30)).await;
        let node = node.restart_offline().await;
        assert_eq!(node.send(SECRETS).await.names(), ["s"]);
        node.set_online(true).await;
        advance_days(3).await;
        node.set_online(false).await;
        assert_eq!(
            node.send(SECRETS).await.code,
            503,
            "the stored list still expires"
        );
    }
}

impl TestCluster {
    /// Creates a PVC that is bound to a CSI volume with a Secret. Returns the paths of all three.
    pub(super) async fn create_bound_claim(&self, name: &str, secret: &str) -> [String; 3] {
        let (claims, volumes) = (
            "/api/v1/namespaces/default/persistentvolumeclaims",
            "/api/v1/persistentvolumes",
        );
        let (modes, size) = (json!(["ReadWriteOnce"]), json!({"storage": "1Gi"}));
        let csi = json!({"driver": "d", "volumeHandle": name, "nodeStageSecretRef": {"namespace": "default", "name": secret}});
        for (path, spec) in [
            (
                volumes,
                json!({"accessModes": modes, "capacity": size, "csi": csi}),
            ),
            (
                claims,
                json!({"accessModes": modes, "resources": {"requests": size}, "volumeName": name}),
            ),
        ] {
            self.create(path, json!({"metadata": {"name": name}, "spec": spec}))
                .await;
        }
        [
            format!("{claims}/{name}"),
            format!("{volumes}/{name}"),
            format!("{SECRETS}/{secret}"),
        ]
    }
}
