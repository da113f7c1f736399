//! Tests access control: the node's identity, users' tokens, cached decisions, offline tokens and tenants.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};

use super::*;

const APP_ACCOUNT: &str = "system:serviceaccount:default:app";

#[tokio::test(start_paused = true)]
async fn only_the_loopback_listener_grants_the_nodes_identity() {
    let cluster = TestCluster::start().await;
    let node = cluster.start_node(1).await;
    let other_cluster_peer = TestCluster::seeded(1)
        .await
        .certificate("system:node:edge-1", "system:nodes");
    for online in [true, false] {
        node.set_online(online).await;
        for path in [CONFIG_MAPS, SERVICES] {
            node.send(path).await.ok();
            let as_kubelet = req(path).header("user-agent", "kubelet/v1.34.0");
            for listener in [Listener::Plain, Listener::Secure, Listener::Pool] {
                let code = node.send(as_kubelet.clone().on(listener)).await.code;
                assert!(matches!(code, 401 | 403), "{path} {listener:?}: {code}");
                let peer = other_cluster_peer.clone();
                assert_eq!(
                    node.send(TestRequest {
                        peer,
                        ..as_kubelet.clone().on(listener)
                    })
                    .await
                    .code,
                    401
                );
            }
        }
        let peer = cluster.certificate("system:node:edge-2", "system:nodes");
        assert_eq!(
            node.send(TestRequest {
                peer,
                ..req(CONFIG_MAPS).on(Listener::Secure)
            })
            .await
            .code,
            403
        );
        let impersonating = node
            .send(req(CONFIG_MAPS).header("impersonate-user", "nobody"))
            .await;
        assert_eq!(impersonating.code, if online { 403 } else { 503 });
    }
}

#[tokio::test(start_paused = true)]
async fn joining_another_cluster_purges_old_tokens_and_user_data() {
    let (old_cluster, other) = (TestCluster::start().await, TestCluster::seeded(1).await);
    old_cluster.create_config_map("a", "web").await;
    old_cluster.create_service("s", json!({})).await;
    old_cluster
        .create_user("old", "ann", &["configmaps", "services"])
        .await;
    other.create_user("new", "ann", &["configmaps", "services"]).await;
    let paths = [CONFIG_MAPS, "/api/v1/namespaces/default/services/s"];
    let codes = async |node: &Node, token: &str| {
        let [list, get] = paths.map(|path| req(path).token(token));
        [node.send(list).await.code, node.send(get).await.code]
    };
    let node = old_cluster.start_node(1).await;
    assert_eq!(codes(&node, "old").await, [200; 2]);
    sleep(Duration::from_secs(1)).await;

    // Restart offline with another cluster's CA. No server has confirmed that CA, so the stored data must stay.
    let node = Node {
        cluster: other,
        ..node
    }
    .restart_offline()
    .await;
    sleep(Duration::from_secs(70)).await;
    assert_eq!(codes(&node, "old").await, [200; 2]);

    node.set_online(true).await;
    sleep(Duration::from_secs(5)).await;
    node.send(req("/version").token("new")).await.ok();
    let node = node.restart_offline().await;
    for token in ["old", "new"] {
        assert_eq!(codes(&node, token).await, [503; 2], "{token}");
    }
}

#[tokio::test(start_paused = true)]
async fn offline_reads_are_limited_to_each_users_authorized_data() {
    let cluster = TestCluster::start().await;
    cluster.create_config_map("a", "web").await;
    cluster.create_service("s", json!({})).await;
    cluster
        .create_user("ann", "ann", &["configmaps", "services"])
        .await;
    cluster.create_user("bob", "bob", &[]).await;
    cluster
        .create_user("unseen", "ann", &["configmaps", "services"])
        .await;
    let node = cluster.start_node(1).await;
    for path in [CONFIG_MAPS, SERVICES] {
        for query in ["", "?resourceVersion=0"] {
            node.send(format!("{path}{query}")).await.ok();
            node.send(req(format!("{path}{query}")).token("ann")).await.ok();
            assert_eq!(
                node.send(req(format!("{path}{query}")).token("bob")).await.code,
                403
            );
        }
        assert_eq!(
            node.send(req(format!("{path}?watch=true")).token("bob"))
                .await
                .code,
            403
        );
        assert_eq!(node.send(req(path).token("forged")).await.code, 401);
    }
    let node = node.restart_offline().await;
    let (map, service) = (
        format!("{CONFIG_MAPS}/a"),
        "/api/v1/namespaces/default/services/s",
    );
    for path in [CONFIG_MAPS, &map, SERVICES, service] {
        let denied = if path == CONFIG_MAPS || path == SERVICES {
            403
        } else {
            503
        };
        for (token, code) in [("ann", 200), ("bob", denied), ("unseen", 503), ("forged", 503)] {
            assert_eq!(
                node.send(req(path).token(token)).await.code,
                code,
                "{token} {path}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn without_self_subject_reviews_the_node_uses_a_token_review() {
    let cluster = TestCluster::start().await;
    // kube-apiserver's default role, which allows self-reviews to everybody.
    cluster
        .send("DELETE /apis/rbac.authorization.k8s.io/v1/clusterrolebindings/system:basic-user")
        .await;
    cluster.grant("Group", "system:authenticated", json!([])).await;
    cluster.create_config_map("a", "web").await;
    for (token, user) in [("ann", "ann"), ("ann-2", "ann"), ("bob", "bob")] {
        cluster.create_user(token, user, &["configmaps", "pods"]).await;
    }
    let node = cluster.start_node(1).await;
    for (token, path, code) in [
        ("ann", CONFIG_MAPS, 200),
        ("ann-2", PODS, 200),
        ("bob", PODS, 200),
        ("forged", PODS, 401),
    ] {
        assert_eq!(node.send(req(path).token(token)).await.code, code, "{token}");
    }
    assert_eq!(node.link.count_requests(&["/tokenreviews"]), 3);
    let node = node.restart_offline().await;
    for (token, code) in [("ann", 200), ("ann-2", 200), ("bob", 503), ("forged", 503)] {
        assert_eq!(
            node.send(req(CONFIG_MAPS).token(token)).await.code,
            code,
            "{token}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn revoked_permissions_stay_revoked_offline() {
    let cluster = TestCluster::start().await;
    cluster
        .create_user("ann", "ann", &["configmaps", "services"])
        .await;
    cluster.create_user("bob", "bob", &["configmaps"]).await;
    let node = cluster.start_node(1).await;
    let mut watch = node
        .watch(req(format!("{CONFIG_MAPS}?watch=true")).token("ann"))
        .await;
    node.send(req(SERVICES).token("ann")).await.ok();
    node.send(req(CONFIG_MAPS).token("bob")).await.ok();
    cluster.create_user("ann", "ann", &[]).await;
    cluster.tokens.lock().unwrap().remove("bob");
    node.link.reset();
    assert_eq!(watch.expect("ERROR").await["code"], 403);
    sleep(Duration::from_secs(61)).await;
    assert_eq!(
        node.send(req(format!("{SERVICES}?resourceVersion=0")).token("ann"))
            .await
            .code,
        403
    );
    assert_eq!(
        node.send(req(format!("{CONFIG_MAPS}?resourceVersion=0")).token("bob"))
            .await
            .code,
        401
    );
    let node = node.restart_offline().await;
    for (path, token, code) in [
        (CONFIG_MAPS, "ann", 503),
        (SERVICES, "ann", 403),
        (CONFIG_MAPS, "bob", 503),
    ] {
        assert_eq!(node.send(req(path).token(token)).await.code, code);
    }
}

#[tokio::test(start_paused = true)]
async fn a_running_stream_rejects_new_requests_a_minute_after_revocation() {
    for target in ["?resourceVersion=0", "?watch=true", "/a?resourceVersion=0"] {
        let cluster = TestCluster::start().await;
        cluster.create_config_map("a", "web").await;
        cluster.create_user("ann", "ann", &["configmaps"]).await;
        let node = cluster.start_node(1).await;
        let _running = node
            .watch(req(format!("{CONFIG_MAPS}?watch=true")).token("ann"))
            .await;
        cluster.create_user("ann", "ann", &[]).await;
        sleep(Duration::from_secs(60)).await;
        assert_eq!(
            node.respond(req(format!("{CONFIG_MAPS}{target}")).token("ann"))
                .await
                .status(),
            403
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_switches_to_another_token_of_the_same_user() {
    let cluster = TestCluster::start().await;
    cluster.create_user("first", APP_ACCOUNT, &["configmaps"]).await;
    cluster.create_user("second", APP_ACCOUNT, &["configmaps"]).await;
    let node = cluster.start_node(1).await;
    let request = req(format!("{CONFIG_MAPS}?watch=true"));
    let mut watch = node.watch(request.clone().token("first")).await;
    drop(node.watch(request.token("second")).await);
    assert_eq!(node.link.count_requests(&[CONFIG_MAPS, "watch"]), 1);
    cluster.tokens.lock().unwrap().remove("second");
    node.link.reset();
    cluster.create_config_map("a", "web").await;
    watch.expect("ADDED a").await;
    cluster.tokens.lock().unwrap().clear();
    node.link.reset();
    assert_eq!(
        watch.event().await,
        None,
        "the client must reconnect with a new token"
    );
}

#[tokio::test(start_paused = true)]
async fn a_pool_scope_resource_forbidden_to_the_node_uses_a_per_user_stream() {
    let cluster = TestCluster::start().await;
    cluster.grant("Group", "system:nodes", json!([])).await;
    cluster.create_user("ann", "ann", &["services"]).await;
    cluster.create_service("s", json!({})).await;
    let node = cluster.start_node(1).await;
    node.watch(req(format!("{SERVICES}?watch=true")).token("ann"))
        .await
        .expect("ADDED s")
        .await;
    let node = node.restart_offline().await;
    assert_eq!(node.send(req(SERVICES).token("ann")).await.names(), ["s"]);
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_starts_offline_gets_a_local_token_that_also_works_online() {
    let cluster = TestCluster::start().await;
    cluster.create_config_map("a", "web").await;
    cluster.create_user("unused", APP_ACCOUNT, &["configmaps"]).await;
    let pod = cluster.create_pod("p", "edge-1").await;
    cluster.create_pod("elsewhere", "edge-2").await;
    let request = |account: &str, pod: &str| {
        let spec = json!({"boundObjectRef": {"kind": "Pod", "name": pod}});
        let body = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec});
        let request = req(format!(
            "POST /api/v1/namespaces/default/serviceaccounts/{account}/token"
        ));
        request
            .body(PROTOBUF, codec::protobuf::encode(&body).unwrap())
            .header("accept", PROTOBUF)
    };
    let token = async |node: &Node| {
        let response = node.send(request("app", &name(&pod))).await.ok();
        response["status"]["token"].as_str().unwrap().to_owned()
    };
    let (node, other) = (cluster.start_node(1).await, cluster.start_node(2).await);
    node.send(PODS).await.ok();
    node.send(req(CONFIG_MAPS).token(&token(&node).await)).await.ok();
    let never_used = token(&node).await;
    let node = node.restart_offline().await;
    let local_token = token(&node).await;
    let claims: Value = serde_json::from_slice(
        &URL_SAFE_NO_PAD
            .decode(local_token.split('.').nth(1).unwrap())
            .unwrap(),
    )
    .unwrap();
    assert_eq!(
        (&claims["iss"], &claims["sub"]),
        (&json!("openyurt"), &json!(APP_ACCOUNT))
    );
    for token in [&never_used, &local_token] {
        assert_eq!(node.send(req(CONFIG_MAPS).token(token)).await.names(), ["a"]);
        assert_eq!(
            node.send(req(PODS).token(token)).await.code,
            503,
            "a pod cannot read the node's cached data"
        );
    }
    for rejected_request in [
        request("admin", "p"),
        request("app", "elsewhere"),
        request("app", "p").token(&local_token),
    ] {
        assert_eq!(node.send(rejected_request).await.code, 503);
    }
    assert_eq!(
        other
            .send(req(CONFIG_MAPS).token(&format!("{local_token}A")))
            .await
            .code,
        401
    );

    let mut watch = node
        .watch(req(format!("{CONFIG_MAPS}?watch=true")).token(&local_token))
        .await;
    watch.expect("ADDED a").await;
    cluster.create_config_map("b", "web").await;
    node.set_online(true).await;
    watch.expect("ADDED b").await;
    assert_eq!(node.send(req(PODS).token(&local_token)).await.code, 403);
    node.set_online(false).await;
    for seconds in [3_601, 400 * 86_400] {
        cluster.set_skew("edge-1", seconds);
        node.send(req(CONFIG_MAPS).token(&local_token)).await.ok();
    }
    cluster.set_skew("edge-1", 0);
    node.set_online(true).await;
    cluster.delete(&format!("{PODS}/p")).await;
    cluster.create_pod("p", "edge-1").await;
    eventually(async || node.send(req(CONFIG_MAPS).token(&local_token)).await.code == 401).await;
    let node = node.restart_offline().await;
    assert_eq!(
        node.send(req(CONFIG_MAPS).token(&local_token)).await.code,
        401,
        "the token of a deleted pod is rejected"
    );
}

#[tokio::test(start_paused = true)]
async fn a_client_ca_takes_the_place_of_the_cluster_ca_for_followers() {
    let (cluster, other) = (TestCluster::start().await, TestCluster::seeded(1).await);
    let mut config = Config::for_node("edge-1", "site");
    config.client_ca_pem = Some(other.ca.certificate_pem().to_owned());
    let node = cluster.start_node_with(config).await;
    for (issuer, code) in [(&other, 200), (&cluster, 401)] {
        let peer = issuer.certificate("system:node:edge-2", "system:nodes");
        assert_eq!(
            node.send(TestRequest {
                peer,
                ..req(SERVICES).on(Listener::Pool)
            })
            .await
            .code,
            code
        );
    }
}

#[tokio::test(start_paused = true)]
async fn with_a_tenant_only_tokens_of_kube_system_are_replaced() {
    let cluster = TestCluster::start().await;
    cluster
        .create_user("tenant", "system:serviceaccount:other:default", &["configmaps"])
        .await;
    cluster
        .create_user("system", "system:serviceaccount:kube-system:coredns", &["pods"])
        .await;
    cluster.create_user("app", APP_ACCOUNT, &["pods"]).await;
    let metadata = json!({"name": "t", "annotations": {"kubernetes.io/service-account.name": "default"}});
    let secret = json!({"metadata": metadata, "type": "kubernetes.io/service-account-token", "data": {"token": STANDARD.encode("tenant")}});
    cluster.create("/api/v1/namespaces/other/secrets", secret).await;
    let mut config = Config::for_node("edge-1", "site");
    config.organizations.push("openyurt:tenant:other".to_owned());
    let node = cluster.start_node_with(config).await;
    for (token, codes) in [
        ("system", [200, 403]),
        ("app", [403, 200]),
        ("forged", [401, 401]),
    ] {
        for (path, code) in [CONFIG_MAPS, PODS].into_iter().zip(codes) {
            assert_eq!(
                node.send(req(path).token(token)).await.code,
                code,
                "{token} {path}"
            );
        }
    }
}
