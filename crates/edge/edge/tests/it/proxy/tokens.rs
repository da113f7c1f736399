//! Tokens that pods request, tokens for other audiences, and reviews.

use super::*;

const APP_ACCOUNT: &str = "system:serviceaccount:default:app";
const CNI_ACCOUNT: &str = "system:serviceaccount:default:cni";

fn token_request(account: &str, spec: &Value) -> TestRequest {
    let body = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec});
    req(format!(
        "POST /api/v1/namespaces/default/serviceaccounts/{account}/token"
    ))
    .json(&body)
}

/// The kubelet's request for a pod's token.
fn projected_token_request(pod: &Value, audiences: &[&str]) -> TestRequest {
    let bound = json!({"kind": "Pod", "name": name(pod), "uid": pod["metadata"]["uid"]});
    token_request("app", &json!({"boundObjectRef": bound, "audiences": audiences}))
}

async fn request_token(node: &Node, request: TestRequest) -> String {
    node.send(request).await.ok()["status"]["token"]
        .as_str()
        .unwrap()
        .to_owned()
}

async fn start() -> (Arc<TestCluster>, Node, Value) {
    let cluster = TestCluster::start().await;
    let pod = cluster.create_pod("p", "edge-1").await;
    let node = cluster.start_node(1).await;
    eventually(async || node.proxy.node_pods().is_some()).await;
    (cluster, node, pod)
}

#[tokio::test(start_paused = true)]
async fn previously_authorized_token_requests_succeed_offline() {
    let (cluster, node, pod) = start().await;
    cluster.create_config_map("a", "web").await;
    cluster.create_user("unused", CNI_ACCOUNT, &["configmaps"]).await;
    let rule = json!({"apiGroups": [""], "resources": ["serviceaccounts/token"], "verbs": ["create"]});
    cluster.grant("User", APP_ACCOUNT, json!([rule])).await;
    // The request that Calico's install-cni sends.
    let installer_request = |account: &str, caller: &str| {
        token_request(account, &json!({"audiences": [], "expirationSeconds": 86_400})).token(caller)
    };
    let cloud_token = request_token(&node, projected_token_request(&pod, &[])).await;
    let cni = request_token(&node, installer_request("cni", &cloud_token)).await;
    node.send(req(CONFIG_MAPS).token(&cni)).await.ok();

    let node = node.restart_offline().await;
    let local_token = request_token(&node, projected_token_request(&pod, &[])).await;
    let mut issued = String::new();
    for caller in [&cloud_token, &local_token] {
        issued = request_token(&node, installer_request("cni", caller)).await;
        assert_eq!(node.send(req(CONFIG_MAPS).token(&issued)).await.names(), ["a"]);
    }
    for rejected_request in [
        installer_request("admin", &local_token),
        installer_request("cni", &issued),
        token_request("cni", &json!({"audiences": ["vault"]})).token(&local_token),
    ] {
        assert_eq!(node.send(rejected_request).await.code, 503);
    }

    node.set_online(true).await;
    cluster.create_config_map("b", "web").await;
    assert_eq!(
        node.send(req(CONFIG_MAPS).token(&issued)).await.names(),
        ["a", "b"]
    );
    cluster.grant("User", APP_ACCOUNT, json!([])).await;
    eventually(async || node.send(installer_request("cni", &cloud_token)).await.code == 403).await;
    sleep(Duration::from_secs(301)).await;
    assert_eq!(node.send(req(CONFIG_MAPS).token(&issued)).await.code, 401);
    node.set_online(false).await;
    assert_eq!(node.send(installer_request("cni", &cloud_token)).await.code, 503);
}

#[tokio::test(start_paused = true)]
async fn another_audience_gets_the_clouds_last_token_and_never_a_local_one() {
    let (cluster, node, plain_pod) = start().await;
    let mut spec = plain_pod["spec"].clone();
    let source = json!({"serviceAccountToken": {"audience": "vault", "path": "t"}});
    spec["volumes"] = json!([{"name": "v", "projected": {"sources": [source]}}]);
    spec["containers"][0]["volumeMounts"] = json!([]);
    let pod = cluster
        .create(PODS, json!({"metadata": {"name": "q"}, "spec": spec}))
        .await;
    eventually(async || node.proxy.missing_tokens().len() == 1).await;
    request_token(&node, projected_token_request(&pod, &[])).await;
    let cloud_token = request_token(&node, projected_token_request(&pod, &["vault"])).await;
    assert_eq!(node.proxy.missing_tokens(), []);

    let node = node.restart_offline().await;
    assert_eq!(
        request_token(&node, projected_token_request(&pod, &["vault"])).await,
        cloud_token
    );
    assert_eq!(
        node.send(req(PODS).token(&cloud_token)).await.code,
        503,
        "the token is not for the API server"
    );
    for rejected_request in [
        projected_token_request(&pod, &["other"]),
        projected_token_request(&pod, &["api", "vault"]),
        projected_token_request(&plain_pod, &["vault"]),
    ] {
        assert_eq!(node.send(rejected_request).await.code, 503);
    }
    request_token(&node, projected_token_request(&pod, &["api"])).await;
}

#[tokio::test(start_paused = true)]
async fn the_kubelet_authenticates_and_authorizes_a_scrape_after_an_offline_reboot() {
    let (cluster, node, pod) = start().await;
    cluster.create_user("ann", "ann", &[]).await;
    cluster.create_user("revoked", "bob", &[]).await;
    cluster
        .create_user("unseen", APP_ACCOUNT, &["nodes/metrics"])
        .await;
    let authenticate = |token: &str| {
        let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}});
        req("POST /apis/authentication.k8s.io/v1/tokenreviews")
            .json(&review)
            .header("accept", PROTOBUF)
    };
    // Simulates how the kubelet authorizes a metrics scrape, and returns the status code. A failed review yields 503
    // here, where a real kubelet would return 401 or 500.
    let scrape = async |node: &Node, token: &str, subresource: &str| {
        let review = node.send(authenticate(token)).await;
        let user = &review.value["status"]["user"];
        if review.code != 201 || review.value["status"]["authenticated"] != true {
            return review.code.max(401);
        }
        let attributes =
            json!({"verb": "get", "resource": "nodes", "subresource": subresource, "name": "edge-1"});
        let extra = (user["username"] == APP_ACCOUNT)
            .then(|| json!({"authentication.kubernetes.io/credential-id": [token]}));
        let spec = json!({"user": user["username"], "groups": user["groups"], "extra": extra, "resourceAttributes": attributes});
        let review = node
            .send(req("POST /apis/authorization.k8s.io/v1/subjectaccessreviews").json(&json!({"spec": spec})))
            .await;
        if review.value["status"]["allowed"] == true {
            200
        } else {
            review.code.max(403)
        }
    };
    let (used_token, unused_token) = (
        request_token(&node, projected_token_request(&pod, &[])).await,
        request_token(&node, projected_token_request(&pod, &[])).await,
    );
    assert_eq!(scrape(&node, "revoked", "metrics").await, 403);
    cluster.tokens.lock().unwrap().remove("revoked");
    for (token, subresource, code) in [
        (&*used_token, "metrics", 200),
        (&used_token, "proxy", 403),
        ("ann", "metrics", 403),
        ("revoked", "metrics", 401),
    ] {
        assert_eq!(
            scrape(&node, token, subresource).await,
            code,
            "{token} {subresource}"
        );
    }
    assert_eq!(node.send(authenticate(&used_token).token("ann")).await.code, 403);

    let node = node.restart_offline().await;
    let local_token = request_token(&node, projected_token_request(&pod, &[])).await;
    for (token, subresource, code) in [
        (&*used_token, "metrics", 200),
        (&unused_token, "metrics", 200),
        (&local_token, "metrics", 200),
        (&local_token, "proxy", 403),
        (&local_token, "log", 503),
        ("ann", "metrics", 403),
        ("revoked", "metrics", 503),
        ("unseen", "metrics", 503),
    ] {
        assert_eq!(
            scrape(&node, token, subresource).await,
            code,
            "{token} {subresource}"
        );
    }
    assert_eq!(
        node.send(authenticate(&used_token).token("ann")).await.code,
        503,
        "ann may not create reviews"
    );
    node.set_online(true).await;
    assert_eq!(scrape(&node, &local_token, "metrics").await, 200);
    cluster.delete(&format!("{PODS}/p")).await;
    eventually(async || scrape(&node, &local_token, "metrics").await == 401).await;
}

#[tokio::test(start_paused = true)]
async fn after_a_restart_a_write_is_replayed_with_a_pod_token_or_eventually_dropped() {
    const EVENTS: &str = "/api/v1/namespaces/default/events";
    let (cluster, node, pod) = start().await;
    cluster.create_user("ann", "ann", &[]).await;
    let rule = json!({"apiGroups": [""], "resources": ["events"], "verbs": ["*"]});
    let writers = [
        (
            "app",
            APP_ACCOUNT,
            request_token(&node, projected_token_request(&pod, &[])).await,
        ),
        ("ann", "ann", "ann".to_owned()),
    ];
    for (_, user, token) in &writers {
        cluster.grant("User", user, json!([rule])).await;
        node.send(req(EVENTS).token(token)).await.ok();
    }
    node.set_online(false).await;
    for (name, _, token) in &writers {
        let event =
            json!({"metadata": {"name": name}, "involvedObject": {"namespace": "default", "name": "p"}});
        node.send(req(format!("POST {EVENTS}")).json(&event).token(token))
            .await
            .ok();
    }
    let node = node.restart_offline().await;
    sleep(Duration::from_mins(20)).await;
    node.set_online(true).await;
    eventually(async || node.proxy.status().queued_writes == 1).await;
    sleep(Duration::from_mins(9)).await;
    assert_eq!(node.proxy.status().queued_writes, 1);
    sleep(Duration::from_mins(2)).await;
    assert_eq!(node.proxy.status().queued_writes, 0);
    assert_eq!(cluster.send(EVENTS).await.names(), ["app"]);
}
