//! Tokens that pods request, tokens for other audiences, and reviews.

use super::*;

const APP: &str = "system:serviceaccount:default:app";
const CNI: &str = "system:serviceaccount:default:cni";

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

async fn token(node: &Node, request: TestRequest) -> String {
    node.send(request).await.ok()["status"]["token"]
        .as_str()
        .unwrap()
        .to_owned()
}

async fn start() -> (Arc<World>, Node, Value) {
    let world = World::start().await;
    let pod = world.pod("p", "edge-1").await;
    let node = world.node(1).await;
    eventually(async || node.proxy.node_pods().is_some()).await;
    (world, node, pod)
}

#[tokio::test(start_paused = true)]
async fn previously_authorized_token_requests_succeed_offline() {
    let (world, node, pod) = start().await;
    world.config_map("a", "web").await;
    world.user("unused", CNI, &["configmaps"]).await;
    let rule = json!({"apiGroups": [""], "resources": ["serviceaccounts/token"], "verbs": ["create"]});
    world.grant("User", APP, json!([rule])).await;
    // The request that Calico's install-cni sends.
    let install = |account: &str, caller: &str| {
        token_request(account, &json!({"audiences": [], "expirationSeconds": 86_400})).token(caller)
    };
    let cloud_token = token(&node, projected_token_request(&pod, &[])).await;
    let cni = token(&node, install("cni", &cloud_token)).await;
    node.send(req(CONFIG_MAPS).token(&cni)).await.ok();

    let node = node.restart_offline().await;
    let local_token = token(&node, projected_token_request(&pod, &[])).await;
    let mut issued = String::new();
    for caller in [&cloud_token, &local_token] {
        issued = token(&node, install("cni", caller)).await;
        assert_eq!(node.send(req(CONFIG_MAPS).token(&issued)).await.names(), ["a"]);
    }
    for refused in [
        install("admin", &local_token),
        install("cni", &issued),
        token_request("cni", &json!({"audiences": ["vault"]})).token(&local_token),
    ] {
        assert_eq!(node.send(refused).await.code, 503);
    }

    node.set_online(true).await;
    world.config_map("b", "web").await;
    assert_eq!(
        node.send(req(CONFIG_MAPS).token(&issued)).await.names(),
        ["a", "b"]
    );
    world.grant("User", APP, json!([])).await;
    eventually(async || node.send(install("cni", &cloud_token)).await.code == 403).await;
    sleep(Duration::from_secs(301)).await;
    assert_eq!(node.send(req(CONFIG_MAPS).token(&issued)).await.code, 401);
    node.set_online(false).await;
    assert_eq!(node.send(install("cni", &cloud_token)).await.code, 503);
}

#[tokio::test(start_paused = true)]
async fn another_audience_gets_the_clouds_last_token_and_never_a_local_one() {
    let (world, node, plain_pod) = start().await;
    let mut spec = plain_pod["spec"].clone();
    let source = json!({"serviceAccountToken": {"audience": "vault", "path": "t"}});
    spec["volumes"] = json!([{"name": "v", "projected": {"sources": [source]}}]);
    spec["containers"][0]["volumeMounts"] = json!([]);
    let pod = world
        .create(PODS, json!({"metadata": {"name": "q"}, "spec": spec}))
        .await;
    eventually(async || node.proxy.missing_tokens().len() == 1).await;
    token(&node, projected_token_request(&pod, &[])).await;
    let cloud_token = token(&node, projected_token_request(&pod, &["vault"])).await;
    assert_eq!(node.proxy.missing_tokens(), []);

    let node = node.restart_offline().await;
    assert_eq!(
        token(&node, projected_token_request(&pod, &["vault"])).await,
        cloud_token
    );
    assert_eq!(
        node.send(req(PODS).token(&cloud_token)).await.code,
        503,
        "the token is not for the API server"
    );
    for refused in [
        projected_token_request(&pod, &["other"]),
        projected_token_request(&pod, &["api", "vault"]),
        projected_token_request(&plain_pod, &["vault"]),
    ] {
        assert_eq!(node.send(refused).await.code, 503);
    }
    token(&node, projected_token_request(&pod, &["api"])).await;
}

#[tokio::test(start_paused = true)]
async fn the_kubelet_authenticates_and_authorizes_a_scrape_after_an_offline_reboot() {
    let (world, node, pod) = start().await;
    world.user("ann", "ann", &[]).await;
    world.user("revoked", "bob", &[]).await;
    world.user("unseen", APP, &["nodes/metrics"]).await;
    let authenticate = |token: &str| {
        let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}});
        req("POST /apis/authentication.k8s.io/v1/tokenreviews")
            .json(&review)
            .header("accept", PROTOBUF)
    };
    // The status code of a scrape, with 503 for the kubelet's 401 or 500 on a failed review.
    let scrape = async |node: &Node, token: &str, subresource: &str| {
        let review = node.send(authenticate(token)).await;
        let user = &review.value["status"]["user"];
        if review.code != 201 || review.value["status"]["authenticated"] != true {
            return review.code.max(401);
        }
        let attributes =
            json!({"verb": "get", "resource": "nodes", "subresource": subresource, "name": "edge-1"});
        let extra =
            (user["username"] == APP).then(|| json!({"authentication.kubernetes.io/credential-id": [token]}));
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
    let (used, unused) = (
        token(&node, projected_token_request(&pod, &[])).await,
        token(&node, projected_token_request(&pod, &[])).await,
    );
    assert_eq!(scrape(&node, "revoked", "metrics").await, 403);
    world.tokens.lock().unwrap().remove("revoked");
    for (token, subresource, code) in [
        (&*used, "metrics", 200),
        (&used, "proxy", 403),
        ("ann", "metrics", 403),
        ("revoked", "metrics", 401),
    ] {
        assert_eq!(
            scrape(&node, token, subresource).await,
            code,
            "{token} {subresource}"
        );
    }
    assert_eq!(node.send(authenticate(&used).token("ann")).await.code, 403);

    let node = node.restart_offline().await;
    let local = token(&node, projected_token_request(&pod, &[])).await;
    for (token, subresource, code) in [
        (&*used, "metrics", 200),
        (&unused, "metrics", 200),
        (&local, "metrics", 200),
        (&local, "proxy", 403),
        (&local, "log", 503),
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
        node.send(authenticate(&used).token("ann")).await.code,
        503,
        "ann may not create reviews"
    );
    node.set_online(true).await;
    assert_eq!(scrape(&node, &local, "metrics").await, 200);
    world.delete(&format!("{PODS}/p")).await;
    eventually(async || scrape(&node, &local, "metrics").await == 401).await;
}

#[tokio::test(start_paused = true)]
async fn after_a_restart_a_write_is_replayed_with_a_pod_token_or_eventually_dropped() {
    const EVENTS: &str = "/api/v1/namespaces/default/events";
    let (world, node, pod) = start().await;
    world.user("ann", "ann", &[]).await;
    let rule = json!({"apiGroups": [""], "resources": ["events"], "verbs": ["*"]});
    let writers = [
        ("app", APP, token(&node, projected_token_request(&pod, &[])).await),
        ("ann", "ann", "ann".to_owned()),
    ];
    for (_, user, token) in &writers {
        world.grant("User", user, json!([rule])).await;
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
    assert_eq!(world.send(EVENTS).await.names(), ["app"]);
}
